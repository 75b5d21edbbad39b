//! Holds addresses of the pool. The agent says which, and whether the node can serve their
//! Services. Whether the proxy listens is known here, also while the agent is away.

use std::collections::BTreeMap;
use std::net::IpAddr;

use kontiki_announcer::{Announcer, Config, Wanted};
use serde::{Deserialize, Serialize};

use crate::protocol::PortStatus;
use crate::socket::Protocol;
use crate::{IngressPorts, Options};

/// The ports at which clients expect the proxy.
const STANDARD_PORTS: IngressPorts = IngressPorts { http: 80, https: 443 };

/// The pool's addresses that are in use.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PoolAddresses {
    /// The id with its generation.
    pub cluster_id: String,
    pub addresses: BTreeMap<IpAddr, PoolAddress>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct PoolAddress {
    /// Whether the node may hold the address, as far as the agent can tell.
    pub is_eligible: bool,
    pub needs_proxy: bool,
}

/// Dropping it leaves the addresses to the next process of this node.
#[derive(Default)]
pub(crate) struct AddressHolder {
    wanted: PoolAddresses,
    /// The proxy's ports in the announcer's config. `None` if that is outdated.
    ports: Option<Vec<PortStatus>>,
    /// Starts with the first address.
    announcer: Option<Announcer>,
}

impl AddressHolder {
    pub fn set(&mut self, wanted: PoolAddresses) {
        (self.wanted, self.ports) = (wanted, None);
    }

    /// Call this only once the proxy has tried to open its ports. Otherwise a new process would
    /// hand the addresses of its predecessor to another node.
    pub fn reconcile(&mut self, options: &Options, ports: &[PortStatus]) {
        if self.ports.as_deref() == Some(ports) {
            return;
        }
        self.ports = Some(ports.to_vec());
        let config = config(&self.wanted, options, ports);
        match &self.announcer {
            Some(announcer) => announcer.update(config),
            None if config.addresses.is_empty() => {}
            None => self.announcer = Some(Announcer::start(config)),
        }
    }

    pub fn problems(&self) -> BTreeMap<IpAddr, String> {
        let status = self.announcer.as_ref().map(Announcer::status);
        status.map(|it| it.borrow().problems.clone()).unwrap_or_default()
    }

    /// Passes the addresses to other nodes.
    pub async fn hand_over(self) {
        if let Some(announcer) = self.announcer {
            announcer.stop().await;
        }
    }
}

fn config(wanted: &PoolAddresses, options: &Options, ports: &[PortStatus]) -> Config {
    let has_standard_ports = options.ingress.as_ref().is_some_and(|it| it.ports == STANDARD_PORTS);
    let addresses = wanted.addresses.iter().map(|(ip, address)| {
        let is_served = !address.needs_proxy || (has_standard_ports && listens_at(*ip, ports));
        (*ip, Wanted { is_eligible: address.is_eligible && is_served })
    });
    let known = Some(&wanted.cluster_id).filter(|id| !id.is_empty());
    Config {
        cluster_id: known.unwrap_or(&options.cluster_id).clone(),
        node_name: options.node_name.clone(),
        addresses: addresses.collect(),
    }
}

/// Whether the proxy serves an address. A listener's other port may be in use on every machine,
/// which must not take the whole address away.
fn listens_at(ip: IpAddr, ports: &[PortStatus]) -> bool {
    let is_there = |port: &&PortStatus| {
        let bound = port.socket.address.ip();
        bound.is_unspecified() || bound == ip
    };
    let is_standard = |port: &PortStatus| {
        let numbers = [STANDARD_PORTS.http, STANDARD_PORTS.https];
        port.socket.protocol == Protocol::Tcp && numbers.contains(&port.socket.address.port())
    };
    let there = || ports.iter().filter(is_there);
    there().any(|it| it.error.is_none()) && there().all(|it| it.error.is_none() || !is_standard(it))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SocketKey;
    use crate::tests::TestNode;

    #[test]
    fn address_of_the_proxy_needs_its_standard_ports() {
        let addresses = [(1, true, true), (2, true, false), (3, false, false)].map(
            |(host, is_eligible, needs_proxy)| {
                (IpAddr::from([192, 0, 2, host]), PoolAddress { is_eligible, needs_proxy })
            },
        );
        let wanted = PoolAddresses { cluster_id: "c+2".into(), addresses: addresses.into() };
        let eligible = |http: u16, ports: &[(u16, bool)]| {
            let node = TestNode::new("n1");
            let mut options = node.options.clone();
            options.ingress.as_mut().unwrap().ports.http = http;
            let status = |&(port, is_open): &(u16, bool)| PortStatus {
                socket: SocketKey::wildcard(Protocol::Tcp, port),
                error: (!is_open).then(|| "in use".to_owned()),
            };
            let config = config(&wanted, &options, &Vec::from_iter(ports.iter().map(status)));
            assert_eq!(config.cluster_id, "c+2");
            Vec::from_iter(config.addresses.values().map(|it| it.is_eligible))
        };
        assert_eq!(eligible(80, &[(80, true), (443, true), (5432, false)]), [true, true, false]);
        assert_eq!(eligible(80, &[(80, true), (443, false)]), [false, true, false]);
        assert_eq!(eligible(8080, &[(8080, true), (443, true)]), [false, true, false]);
        assert_eq!(eligible(80, &[]), [false, true, false]);
    }
}
