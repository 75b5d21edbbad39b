//! The nftables table that keeps other machines away from a node's sockets and pods
//! (`lan-access = false`). The table of Services does not translate their packets either.
//!
//! The rules name the sockets that the node really has, so that a port which another program has
//! taken stays open. The table is of the family `inet`, because the proxy also listens at the
//! machine's IPv6 addresses in a cluster without IPv6.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use super::firewall::{INET, NftTables};
use super::{Linux, listeners, programs};
use crate::services::ownership::Socket;
use crate::{Cidr, Error, NodeNetwork, PodNetwork as _, Protocol, Result};

#[derive(Default)]
pub struct Filter {
    /// Held while `nft` runs.
    state: tokio::sync::Mutex<State>,
}

#[derive(Default)]
struct State {
    /// `None` until the network is configured.
    pods: Option<PodRanges>,
    /// The transaction that was applied last.
    applied: String,
}

/// The addresses of all pods of the cluster.
#[derive(Clone, Copy)]
pub struct PodRanges {
    ipv4: Cidr,
    ipv6: Option<Cidr<Ipv6Addr>>,
}

impl PodRanges {
    pub fn of(network: &NodeNetwork) -> Self {
        Self { ipv4: network.cluster_cidr, ipv6: network.ipv6.as_ref().map(|it| it.cluster_cidr) }
    }
}

impl Filter {
    /// Makes the next update apply the table even if it has not changed.
    pub async fn reset(&self, pods: PodRanges) {
        *self.state.lock().await = State { pods: Some(pods), applied: String::new() };
    }
}

impl Linux {
    pub(super) async fn update_lan_filter(&self) -> Result<()> {
        let Some(filter) = &self.lan_filter else {
            return Ok(());
        };
        let mut state = filter.state.lock().await;
        let Some(pods) = state.pods else {
            return Ok(());
        };
        if self.network.lock().is_none() {
            return Ok(());
        }
        let mut sockets = listeners::of_this_process().map_err(|error| Error::Kernel {
            what: "list the node's sockets".into(),
            reason: error.to_string(),
        })?;
        sockets.extend(self.api_sockets());
        let text = text(&table_name(&self.names.table), pods, self.is_built_in(), &sockets);
        if state.applied != text {
            programs::nft(&text).await?;
            state.applied = text;
        }
        Ok(())
    }

    /// The addresses at which the replicas listen for pods.
    fn api_sockets(&self) -> Vec<Socket<IpAddr>> {
        let catalog = self.ipv4.catalog.read();
        let ports = catalog.get("default", "kubernetes").into_iter().flat_map(|it| &it.ports);
        let endpoints = ports.flat_map(|port| &port.endpoints);
        endpoints.map(|it| (IpAddr::from(it.ip), Protocol::Tcp, it.port)).collect()
    }
}

/// Removes the filter that belongs to the node's table of this name, if there is one.
pub async fn remove(node_table: &str) -> Result<()> {
    let table = table_name(node_table);
    if NftTables::list().handle(INET, &table).is_none() {
        return Ok(());
    }
    programs::remove_table("inet", &table).await
}

fn table_name(node_table: &str) -> String {
    format!("{node_table}_lan")
}

fn text(
    table: &str,
    pods: PodRanges,
    is_built_in: bool,
    sockets: &BTreeSet<Socket<IpAddr>>,
) -> String {
    let PodRanges { ipv4, ipv6 } = pods;
    let mut rules =
        ["ct direction reply accept", "iifname \"lo\" accept", "iifname \"ktk*\" accept"]
            .map(String::from)
            .to_vec();
    if !is_built_in {
        // Links that CNI plugins create can have any name.
        rules.push(format!("ip saddr {ipv4} accept"));
        rules.extend(ipv6.map(|cidr| format!("ip6 saddr {cidr} accept")));
        // Pods may look for their gateway from a link-local address.
        rules.push("icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept".into());
    }
    // A neighbour can route packets for pods and for the bridge's address through this machine.
    rules.push(format!("ip daddr {ipv4} drop"));
    rules.extend(ipv6.map(|cidr| format!("ip6 daddr {cidr} drop")));
    let forward = rules.join("\n    ");
    rules.extend(sockets.iter().filter(|(ip, ..)| !ip.is_loopback()).map(
        |(ip, protocol, port)| {
            let address = match ip {
                _ if ip.is_unspecified() => String::new(),
                IpAddr::V4(ip) => format!("ip daddr {ip} "),
                IpAddr::V6(ip) => format!("ip6 daddr {ip} "),
            };
            format!("{address}{} dport {port} drop", protocol.as_str())
        },
    ));
    let input = rules.join("\n    ");
    format!(
        "add table inet {table}
delete table inet {table}
table inet {table} {{
  chain input {{
    type filter hook input priority filter - 1; policy accept;
    {input}
  }}
  chain forward {{
    type filter hook forward priority filter - 1; policy accept;
    {forward}
  }}
}}
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pods_and_sockets_are_closed_in_both_families() {
        let pods = PodRanges {
            ipv4: "10.244.0.0/16".parse().unwrap(),
            ipv6: Some("fd00::/56".parse().unwrap()),
        };
        let socket = |ip: &str, port: u16| (ip.parse::<IpAddr>().unwrap(), Protocol::Tcp, port);
        let sockets = BTreeSet::from([socket("::", 80), socket("fd99::1", 81), socket("::1", 82)]);
        for is_built_in in [true, false] {
            let rules = text("t", pods, is_built_in, &sockets);
            let count = |rule: &str| rules.lines().filter(|line| line.trim() == rule).count();
            assert_eq!(count("ip daddr 10.244.0.0/16 drop"), 2, "{rules}");
            assert_eq!(count("ip6 daddr fd00::/56 drop"), 2, "{rules}");
            assert_eq!(count("ip6 saddr fd00::/56 accept"), if is_built_in { 0 } else { 2 });
            assert_eq!(count("tcp dport 80 drop"), 1, "{rules}");
            assert_eq!(count("ip6 daddr fd99::1 tcp dport 81 drop"), 1, "{rules}");
            assert!(!rules.contains("dport 82"), "{rules}");
        }
    }
}
