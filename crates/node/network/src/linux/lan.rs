//! The nftables table that keeps other machines away from a node's sockets and pods
//! (`lan-access = false`). The table of Services does not translate their packets either.
//!
//! The rules name the sockets that the node really has, so that a port which another program has
//! taken stays open. The table is of the family `inet`, because the proxy also listens at the
//! machine's IPv6 addresses in a cluster without IPv6.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::firewall::{INET, NftTables};
use super::{Linux, listeners, programs};
use crate::services::ownership::Socket;
use crate::{Error, NodeNetwork, PodNetwork as _, Protocol, Result};

#[derive(Default)]
pub struct Filter {
    /// The transaction that was applied last. Held while `nft` runs.
    applied: tokio::sync::Mutex<String>,
}

impl Filter {
    /// Makes the next update apply the table even if it has not changed.
    pub async fn forget(&self) {
        self.applied.lock().await.clear();
    }
}

impl Linux {
    pub(super) async fn update_lan_filter(&self) -> Result<()> {
        let Some(filter) = &self.lan_filter else {
            return Ok(());
        };
        let mut applied = filter.applied.lock().await;
        let Some(network) = self.network.lock().clone() else {
            return Ok(());
        };
        let mut sockets = listeners::of_this_process().map_err(|error| Error::Kernel {
            what: "list the node's sockets".into(),
            reason: error.to_string(),
        })?;
        sockets.extend(self.api_sockets());
        let text = text(&table_name(&self.names.table), &network, self.is_built_in(), &sockets);
        if *applied != text {
            programs::nft(&text).await?;
            *applied = text;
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
    network: &NodeNetwork,
    is_built_in: bool,
    sockets: &BTreeSet<Socket<IpAddr>>,
) -> String {
    let cluster_cidr = network.cluster_cidr;
    let mut rules =
        ["ct direction reply accept", "iifname \"lo\" accept", "iifname \"ktk*\" accept"]
            .map(String::from)
            .to_vec();
    if !is_built_in {
        // Links that CNI plugins create can have any name.
        rules.push(format!("ip saddr {cluster_cidr} accept"));
    }
    // A neighbour can route packets for pods and for the bridge's address through this machine.
    rules.push(format!("ip daddr {cluster_cidr} drop"));
    rules.extend(network.ipv6.iter().map(|it| format!("ip6 daddr {} drop", it.cluster_cidr)));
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
