//! Connects a replica to the service through which `kontiki upgrade` reaches it and the processes
//! that are connected to it.

use futures::FutureExt as _;
use kontiki_consensus::Consensus;
use kontiki_grpc::upgrades::OwnHandler;
use kontiki_upgrade::Upgrader;

/// Returns the handler of upgrade requests for this replica, or `None` if the replica is embedded
/// in another program.
pub fn own_handler(consensus: Consensus) -> Option<OwnHandler> {
    let upgrader = Upgrader::current()?;
    Some(Box::new(move |request, is_ready| {
        let upgrader = upgrader.clone();
        let consensus = consensus.clone();
        async move {
            let mut response = upgrader.handle(request, is_ready).await;
            // Report the format of the data on disk, not the newest that this binary can read,
            // because the data decides whether another binary can take over.
            if let Some(status) = &mut response.status {
                status.store_format = consensus.disk_format();
            }
            response
        }
        .boxed()
    }))
}
