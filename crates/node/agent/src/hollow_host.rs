//! The state that the hollow (simulated) nodes of one process share: connections to the servers,
//! and ranges of addresses.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use kontiki_network::Cidr;
use parking_lot::Mutex;
use tonic::transport::Channel;

/// How many sessions share one connection. A session is the long-lived stream between a node and a
/// server. A server accepts 256 streams per connection, and the remaining streams are needed for
/// token requests.
pub const SESSIONS_PER_CONNECTION: usize = 200;

/// Each hollow node has a number, from which its address and pod CIDR are derived. The number has
/// this many bits, because there are no more pod CIDRs available.
const NODE_BITS: u32 = 20;
const NODES_MASK: u32 = (1 << NODE_BITS) - 1;

/// State shared by the hollow nodes of one process.
#[derive(Default)]
pub struct Host {
    cluster_id: String,
    pub(crate) name: String,
    pub(crate) step: Duration,
    connections: Mutex<BTreeMap<String, Vec<SharedConnection>>>,
}

struct SharedConnection {
    channel: Channel,
    n_sessions: usize,
}

/// A session's slot on a shared connection. Dropping it frees the slot.
pub struct SessionSlot {
    host: Arc<Host>,
    server: String,
    idx: usize,
}

impl Host {
    /// Creates the shared state for nodes that are named `NAME-INDEX`. `step` is the average time
    /// that their containers take to start or stop.
    pub fn new(cluster_id: String, name: String, step: Duration) -> Arc<Self> {
        Arc::new(Self { cluster_id, name, step, ..Self::default() })
    }

    pub fn cluster_id(&self) -> &str {
        &self.cluster_id
    }

    /// Returns a connection to `server` that has room for another session. Calls `connect` if all
    /// existing connections are full. The new connection must reconnect automatically.
    pub(crate) fn join<E>(
        self: &Arc<Self>,
        server: &str,
        connect: impl FnOnce() -> Result<Channel, E>,
    ) -> Result<(Channel, SessionSlot), E> {
        let mut connections = self.connections.lock();
        let open = connections.entry(server.to_owned()).or_default();
        let has_room = |shared: &SharedConnection| shared.n_sessions < SESSIONS_PER_CONNECTION;
        let idx = match open.iter().position(has_room) {
            Some(idx) => idx,
            None => {
                open.push(SharedConnection { channel: connect()?, n_sessions: 0 });
                open.len() - 1
            }
        };
        open[idx].n_sessions += 1;
        let slot = SessionSlot { host: Arc::clone(self), server: server.to_owned(), idx };
        Ok((open[idx].channel.clone(), slot))
    }
}

impl Drop for SessionSlot {
    fn drop(&mut self) {
        let mut connections = self.host.connections.lock();
        let open = connections.get_mut(&self.server);
        if let Some(shared) = open.and_then(|open| open.get_mut(self.idx)) {
            shared.n_sessions -= 1;
        }
    }
}

/// The address of a hollow node, in 100.64.0.0/10. The nodes of one process get consecutive
/// addresses, starting at a hash of `host_name`. Host names that differ only in their last digit
/// start tens of thousands of addresses apart.
pub fn address(host_name: &str, idx: u32) -> Ipv4Addr {
    // Multiplying by 2^32 divided by the golden ratio spreads neighbouring values evenly over the
    // upper bits.
    let mix =
        |hash: u32, byte: u8| (hash.rotate_left(5) ^ u32::from(byte)).wrapping_mul(0x9e37_79b9);
    let first = host_name.bytes().fold(0, mix) >> (32 - NODE_BITS);
    let number = first.wrapping_add(idx) & NODES_MASK;
    Ipv4Addr::from(0x6440_0000 | number)
}

/// The IPv6 address that corresponds to a node's IPv4 address.
pub fn ipv6_address(address: Ipv4Addr) -> Ipv6Addr {
    let [a, b, c, d] = address.octets().map(u16::from);
    Ipv6Addr::new(0xfd00, 0x6440, 0, 0, 0, 0, a << 8 | b, c << 8 | d)
}

/// The pod CIDR of a hollow node: a /24 in the unused range 240.0.0.0/4. The cluster CIDR is left
/// to real nodes, because the usual 10.244.0.0/16 has room for only 256 nodes.
pub fn pods(node_ip: Ipv4Addr) -> Cidr {
    let network = 0xf000_0000 | (u32::from(node_ip) & NODES_MASK) << 8;
    Cidr::new(Ipv4Addr::from(network), 24)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn hollow_node_addresses_are_unique_across_processes() {
        let nodes = |host: u32| (0..20_000).map(move |idx| address(&format!("hollow-{host}"), idx));
        let all: BTreeSet<Ipv4Addr> = (0..10).flat_map(nodes).collect();
        assert_eq!(all.len(), 200_000);
        let networks: BTreeSet<Cidr> = all.iter().copied().map(pods).collect();
        assert_eq!(networks.len(), all.len());
    }
}
