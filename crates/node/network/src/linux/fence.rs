//! Prevents the pods of a node from sending frames directly to one another. They are connected to the same bridge, which would
//! deliver such frames without applying any IP rules, such as those of NetworkPolicies. Pods normally only send frames to the
//! node, and only the node needs to send broadcasts to all pods: a pod that did could impersonate the gateway.

use rtnetlink::Handle;
use rtnetlink::packet_route::link::LinkAttribute;

use super::{Names, kernel, links, programs};
use crate::Result;

/// The family of the table.
const FAMILY: &str = "bridge";

/// The group of links that a node's pods are in. Rules know a frame's origin by it: the bridge's name takes a module that not
/// all kernels have.
pub fn group(hash: &str) -> u32 {
    // `ip` shows groups of 31 bits.
    u32::from_str_radix(hash, 16).unwrap_or_default() >> 1
}

/// Puts the fence up, or up again.
pub async fn ensure(handle: &Handle, names: &Names) -> Result<()> {
    let Names { table, bridge, .. } = names;
    let found = links::find(handle, bridge).await?;
    let mut attributes = found.iter().flat_map(|link| &link.attributes);
    // As it is, not as it would be made now: the node may have got another prefix since.
    let address = attributes.find_map(|attribute| match attribute {
        LinkAttribute::Address(bytes) => Some(colons(bytes)),
        _ => None,
    });
    let address = address.ok_or_else(|| kernel(format!("look at {bridge}"), &"no address"))?;
    let group = group(&names.hash);
    let many = "ether daddr & 01:00:00:00:00:00 != 00:00:00:00:00:00";
    let one = "ether daddr & 01:00:00:00:00:00 == 00:00:00:00:00:00";
    // What bridge netfilter, where it is loaded, translates to a neighbour was addressed to the node before: unlike those to
    // many, frames to one are looked at when they come.
    let text = format!(
        "add table {FAMILY} {table}
delete table {FAMILY} {table}
table {FAMILY} {table} {{
  chain prerouting {{
    type filter hook prerouting priority -300; policy accept;
    iifgroup {group} {one} ether daddr != {address} drop
  }}
  chain forward {{
    type filter hook forward priority -300; policy accept;
    iifgroup {group} {many} drop
  }}
}}
"
    );
    programs::nft(&text).await
}

/// Takes it away.
pub async fn remove(table: &str) -> Result<()> {
    programs::remove_table(FAMILY, table).await
}

fn colons(bytes: &[u8]) -> String {
    let bytes: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    bytes.join(":")
}
