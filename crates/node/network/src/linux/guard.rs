//! The nftables table for the traffic between nodes. It drops tunnel packets from unknown senders
//! or from pods, and pod traffic that should have been encrypted. It also clamps the TCP MSS to the
//! route's MTU.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::{Ipv4Addr, Ipv6Addr};

use super::{Names, programs};
use crate::paths::VXLAN_PORT;
use crate::{Address, Cidr, NodeNetwork, Result, VxlanEnd};

const FAMILY: &str = "inet";

#[derive(Debug, Default)]
pub struct Guard {
    /// The node's VXLAN end, and the only addresses that may send to it. VXLAN has no
    /// authentication, and its port is open in the machine's firewall.
    pub vxlan_senders: Option<(VxlanEnd, BTreeSet<Ipv4Addr>)>,
    /// Sources whose packets must have come through WireGuard.
    pub encrypted: Vec<Cidr>,
    pub encrypted_ipv6: Vec<Cidr<Ipv6Addr>>,
}

impl Guard {
    /// Creates or replaces the table.
    pub async fn ensure(&self, names: &Names, network: &NodeNetwork) -> Result<()> {
        programs::nft(&self.text(names, network)).await
    }

    fn text(&self, names: &Names, network: &NodeNetwork) -> String {
        let Names { table, bridge, .. } = names;
        let senders = match &self.vxlan_senders {
            None => String::new(),
            // The rule matches the VXLAN ID, because other nodes on the machine share the port. The
            // ID follows the UDP header and four bytes of flags.
            Some((VxlanEnd { id }, nodes)) => {
                let other_senders =
                    list(nodes).map(|nodes| format!("ip saddr != {nodes} ")).unwrap_or_default();
                format!("udp dport {VXLAN_PORT} @th,96,24 {id} {other_senders}drop")
            }
        };
        let mut clear_text = refuse_clear_text(&self.encrypted, network.pod_cidr);
        let mut own_sources = masquerade_own(names, network.cluster_cidr);
        if let Some(ipv6) = &network.ipv6 {
            clear_text += &refuse_clear_text(&self.encrypted_ipv6, ipv6.pod_cidr);
            own_sources += &masquerade_own(names, ipv6.cluster_cidr);
        }
        // Keep pods from sending VXLAN packets to other machines. Masquerading would make such a
        // packet look like this node's, and the frame inside could have any source. Other machines
        // listen for VXLAN at all of their addresses.
        let cluster_cidr = network.cluster_cidr;
        let forged = format!("udp dport {VXLAN_PORT} ip daddr != {cluster_cidr}");
        // Clamping helps where ICMP is lost: on a link with a smaller MTU than the pods', and
        // before pods have been resized.
        let clamp = "tcp flags & (syn | rst) == syn tcp option maxseg size set rt mtu";
        format!(
            "add table {FAMILY} {table}
delete table {FAMILY} {table}
table {FAMILY} {table} {{
  chain clear_text {{
    type filter hook prerouting priority raw; policy accept;
    iifname \"ktw*\" accept
    iifname \"ktk*\" accept
    iifname \"lo\" accept
{clear_text}  }}
  chain vxlan_senders {{
    type filter hook input priority filter - 1; policy accept;
    {senders}
  }}
  chain vxlan_from_pods {{
    type filter hook forward priority filter - 1; policy accept;
    iifname \"{bridge}\" {forged} ct direction original drop
  }}
  chain segment_size {{
    type filter hook forward priority mangle; policy accept;
    iifname \"{bridge}\" {clamp}
    oifname \"{bridge}\" {clamp}
  }}
  chain own_sources {{
    type nat hook postrouting priority srcnat + 1; policy accept;
{own_sources}  }}
}}
"
        )
    }
}

pub async fn remove(table: &str) -> Result<()> {
    programs::remove_table(FAMILY, table).await
}

/// An anonymous nftables set; `None` without items, because such a set cannot be empty.
fn list<T: Display>(items: impl IntoIterator<Item = T>) -> Option<String> {
    let items: Vec<String> = items.into_iter().map(|it| it.to_string()).collect();
    (!items.is_empty()).then(|| format!("{{ {} }}", items.join(", ")))
}

fn refuse_clear_text<A: Address>(sources: &[Cidr<A>], pod_cidr: Cidr<A>) -> String {
    let ip = A::NFT_FAMILY;
    let rule = |sources| format!("    {ip} daddr {pod_cidr} {ip} saddr {sources} drop\n");
    list(sources).map(rule).unwrap_or_default()
}

/// Masquerades packets from the node's own address to the tunnel's address. Otherwise, replies
/// would bypass the tunnel.
fn masquerade_own<A: Address>(names: &Names, cluster_cidr: Cidr<A>) -> String {
    let ip = A::NFT_FAMILY;
    let vxlan = &names.vxlan;
    let wireguard = &names.wireguard;
    let tunnels = format!("oifname {{ \"{vxlan}\", \"{wireguard}\" }}");
    format!("    {tunnels} {ip} saddr != {cluster_cidr} fib saddr type local masquerade\n")
}
