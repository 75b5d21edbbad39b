//! Tracks the addresses of open connections. A replica that takes over the virtual IP uses its
//! predecessor's list to reset them.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Open connections as pairs of local and remote address. Clones share the set.
#[derive(Debug, Clone, Default)]
pub struct OpenConnections(Arc<Mutex<BTreeSet<(SocketAddr, SocketAddr)>>>);

/// Removes a connection from the set when it is dropped.
pub(super) struct Registration(OpenConnections, (SocketAddr, SocketAddr));

impl OpenConnections {
    pub(super) fn register(&self, local: SocketAddr, peer: SocketAddr) -> Registration {
        // A listener on `[::]` reports IPv4 addresses as mapped ones.
        let canonical =
            |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
        let pair = (canonical(local), canonical(peer));
        self.lock().insert(pair);
        Registration(self.clone(), pair)
    }

    /// The clients that are connected to a local address, at most `limit` of them.
    pub fn clients_of(&self, local: SocketAddr, limit: usize) -> Vec<SocketAddr> {
        let lowest = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        self.lock()
            .range((local, lowest)..)
            .take_while(|(address, _)| *address == local)
            .take(limit)
            .map(|(_, peer)| *peer)
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<(SocketAddr, SocketAddr)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_listed_by_local_address_while_they_are_connected() {
        let addr = |text: &str| text.parse::<SocketAddr>().unwrap();
        let open = OpenConnections::default();
        let _other = open.register(addr("10.0.0.101:6443"), addr("10.0.0.7:1000"));
        let mapped =
            open.register(addr("[::ffff:10.0.0.100]:6443"), addr("[::ffff:10.0.0.8]:2000"));
        let clients = || open.clients_of(addr("10.0.0.100:6443"), 10);
        assert_eq!(clients(), [addr("10.0.0.8:2000")]);
        drop(mapped);
        assert_eq!(clients(), []);
    }
}
