//! Filters the frames that pods send to the node's bridge.
//!
//! Pods may only send frames to the node: the bridge would deliver others without applying any IP
//! rules, such as those of NetworkPolicies. And each pod may only use its own addresses, because
//! NetworkPolicies and Services identify pods by them.
//!
//! The link group of a pod's port says which address of the pod CIDR the pod has. So the rules are
//! the same whichever pods run, and connecting a pod does not change them.

use std::net::{Ipv4Addr, Ipv6Addr};

use rtnetlink::Handle;
use rtnetlink::packet_route::link::LinkAttribute;

use super::{Names, kernel, links, programs};
use crate::{Cidr, NodeNetwork, Result};

const FAMILY: &str = "bridge";

/// The first of the node's link groups. Rules match on groups, because matching the bridge's name
/// needs a module that not all kernels have.
///
/// A port in this group may use any address. Such a port was either connected by an earlier release
/// and is not adopted yet, or has an address outside of the pod CIDR.
fn first_group(hash: &str) -> u32 {
    // `ip` shows groups of 31 bits.
    u32::from_str_radix(hash, 16).unwrap_or_default() >> 1
}

/// The link group of the port of the pod with this address.
pub fn group(hash: &str, pod_cidr: Cidr, address: Ipv4Addr) -> u32 {
    let offset = pod_cidr.offset(address).and_then(|it| u32::try_from(it).ok());
    first_group(hash).wrapping_add(offset.unwrap_or(0))
}

/// The addresses that the pod in a link group may use.
struct Port {
    group: u32,
    hardware: Vec<u8>,
    ipv4: Ipv4Addr,
    ipv6: Option<Ipv6Addr>,
}

impl Port {
    fn all(hash: &str, network: &NodeNetwork) -> Vec<Self> {
        let port = |offset| {
            let ipv4 = network.pod_cidr.nth(offset)?;
            Some(Self {
                group: group(hash, network.pod_cidr, ipv4),
                hardware: links::hardware_address(ipv4),
                ipv4,
                ipv6: network.ipv6.as_ref().and_then(|it| it.pod_cidr.nth(offset)),
            })
        };
        (1..network.pod_cidr.size()).filter_map(port).collect()
    }

    /// The address that the pod's kernel derives from the hardware address (RFC 4291, appendix A).
    fn link_local(&self) -> Ipv6Addr {
        let (first, last) = self.hardware.split_at(3);
        let id = [first, &[0xff, 0xfe], last].concat();
        let id = id.into_iter().fold(0, |id, byte| (id << 8) | u128::from(byte));
        Ipv6Addr::from((0xfe80 << 112) | (id ^ (0x02 << 56)))
    }
}

/// Creates or replaces the filter table. Adds to `problems` what the kernel does not support.
pub async fn ensure(
    handle: &Handle,
    names: &Names,
    network: &NodeNetwork,
    problems: &mut Vec<String>,
) -> Result<()> {
    let bridge = &names.bridge;
    // Use the bridge's actual address, because the node may have got another pod CIDR since the
    // bridge was created.
    let address = (links::get(handle, bridge).await?.attributes.iter())
        .find_map(|attribute| match attribute {
            LinkAttribute::Address(bytes) => Some(colons(bytes)),
            _ => None,
        })
        .ok_or_else(|| kernel(format!("inspect {bridge}"), &"no address"))?;
    let ports = Port::all(&names.hash, network);
    let destinations = destinations(names, &address, &ports);
    let complete = format!("{destinations}{}", sources(names, &ports));
    let Err(error) = programs::nft(&complete).await else {
        return Ok(());
    };
    let consequence = match programs::nft(&destinations).await {
        Ok(()) => "Pods can spoof the addresses of other pods. Upgrade nftables and the kernel.",
        Err(_) => "Pods can bypass NetworkPolicies. Use a kernel with CONFIG_NF_TABLES_BRIDGE.",
    };
    problems.push(format!("failed to install the bridge filter: {error}. {consequence}"));
    Ok(())
}

/// Replaces the table with one that keeps pods from sending frames to one another.
fn destinations(names: &Names, bridge_address: &str, ports: &[Port]) -> String {
    let table = &names.table;
    let groups = ports.iter().map(|port| port.group).chain([first_group(&names.hash)]);
    let groups = elements(groups.map(|group| group.to_string()));
    let many = "ether daddr & 01:00:00:00:00:00 != 00:00:00:00:00:00";
    let one = "ether daddr & 01:00:00:00:00:00 == 00:00:00:00:00:00";
    // Unicast frames are checked in prerouting: bridge netfilter, if loaded, may later redirect a
    // frame for the node to a neighbouring pod, which is allowed.
    format!(
        "add table {FAMILY} {table}
delete table {FAMILY} {table}
table {FAMILY} {table} {{
  set groups {{ type devgroup; {groups} }}
  chain prerouting {{
    type filter hook prerouting priority -300; policy accept;
    iifgroup @groups {one} ether daddr != {bridge_address} drop
  }}
  chain forward {{
    type filter hook forward priority -300; policy accept;
    {many} iifgroup @groups drop
  }}
}}
"
    )
}

/// Adds the rules that drop every frame but IP and ARP with the pod's own addresses. They run
/// before the bridge learns a frame's source.
fn sources(names: &Names, ports: &[Port]) -> String {
    let table = &names.table;
    let first = first_group(&names.hash);
    let hardware =
        elements(ports.iter().map(|it| format!("{} . {}", it.group, colons(&it.hardware))));
    let ipv4 = elements(ports.iter().map(|it| format!("{} . {}", it.group, it.ipv4)));
    let ipv6 = ipv6_sources(ports);
    format!(
        "table {FAMILY} {table} {{
  set hardware {{ type devgroup . ether_addr; {hardware} }}
  set own_ipv4 {{ type devgroup . ipv4_addr; {ipv4} }}
{ipv6}  chain from_pod {{
    iifgroup . ether saddr != @hardware drop
    ether type ip iifgroup . ip saddr @own_ipv4 accept
    ether type ip6 goto from_pod_ipv6
    ether type arp iifgroup . arp saddr ether @hardware iifgroup . arp saddr ip @own_ipv4 accept
    drop
  }}
  chain sources {{
    type filter hook prerouting priority -299; policy accept;
    iifgroup != {first} iifgroup @groups goto from_pod
  }}
}}
"
    )
}

/// A pod's link-local address may only be used to find neighbours and to join their multicast
/// groups. That also rules out router advertisements and redirects, which are only valid from such
/// an address.
fn ipv6_sources(ports: &[Port]) -> String {
    let mut own = Vec::new();
    let mut link_local = Vec::new();
    let mut jumps = Vec::new();
    let mut chains = String::new();
    for port in ports {
        let Some(address) = port.ipv6 else { continue };
        let group = port.group;
        let local = port.link_local();
        own.push(format!("{group} . {address}"));
        link_local.push(format!("{group} . {local}"));
        jumps.push(format!("{group} : jump target_{group}"));
        // The address that an advertisement is about follows eight bytes of header. Before version
        // 1.0.9 `nft` has no name for it, and older ones cannot look it up in a set with the group.
        let [address, local] =
            [address, local].map(|it| format!("@th,64,128 != {:#x}", it.to_bits()));
        chains += &format!("  chain target_{group} {{ {address} {local} drop; }}\n");
    }
    let [own, link_local, jumps] = [own, link_local, jumps].map(elements);
    let discovery =
        "nd-neighbor-solicit, nd-neighbor-advert, mld-listener-report, mld2-listener-report";
    format!(
        "{chains}  set own_ipv6 {{ type devgroup . ipv6_addr; {own} }}
  set link_local {{ type devgroup . ipv6_addr; {link_local} }}
  map targets {{ type devgroup : verdict; {jumps} }}
  chain from_pod_ipv6 {{
    icmpv6 type nd-neighbor-advert iifgroup vmap @targets
    iifgroup . ip6 saddr @own_ipv6 accept
    icmpv6 type {{ {discovery} }} iifgroup . ip6 saddr @link_local accept
    drop
  }}
"
    )
}

pub async fn remove(table: &str) -> Result<()> {
    programs::remove_table(FAMILY, table).await
}

/// The part of a set's declaration that lists its elements; `nft` rejects an empty list.
fn elements(items: impl IntoIterator<Item = String>) -> String {
    let items: Vec<String> = items.into_iter().collect();
    if items.is_empty() {
        return String::new();
    }
    format!("elements = {{ {} }}", items.join(", "))
}

fn colons(bytes: &[u8]) -> String {
    let bytes: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    bytes.join(":")
}
