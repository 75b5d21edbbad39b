//! Connects a replica to the service through which `kontiki upgrade` reaches it and the processes that are connected to it.

use futures::FutureExt as _;
use kontiki_grpc::upgrades::OwnHandler;
use kontiki_upgrade::Upgrader;

/// The handler of requests to this replica, unless it runs within another program.
pub fn own_handler() -> Option<OwnHandler> {
    let upgrader = Upgrader::current()?;
    Some(Box::new(move |request, is_ready| {
        upgrader.clone().handle(request, is_ready).boxed()
    }))
}
