//! Prevents the pods of a node from sending frames directly to one another. They are connected to
//! the same bridge, which would deliver such frames without applying any IP rules, such as those of
//! NetworkPolicies. Pods normally only send frames to the node, and only the node needs to send
//! broadcasts to all pods: a pod that did could impersonate the gateway.

use rtnetlink::Handle;
use rtnetlink::packet_route::link::LinkAttribute;

use super::{Names, kernel, links, programs};
use crate::Result;

const FAMILY: &str = "bridge";

/// The link group of a node's pods. Rules match on it instead of the bridge's name, which needs a
/// module that not all kernels have.
pub fn group(hash: &str) -> u32 {
    // `ip` shows groups of 31 bits.
    u32::from_str_radix(hash, 16).unwrap_or_default() >> 1
}

/// Creates or replaces the filter table.
pub async fn ensure(handle: &Handle, names: &Names) -> Result<()> {
    let Names { table, bridge, .. } = names;
    let found = links::find(handle, bridge).await?;
    let mut attributes = found.iter().flat_map(|link| &link.attributes);
    // Use the bridge's actual address, because the node may have got another pod CIDR since the
    // bridge was created.
    let address = attributes
        .find_map(|attribute| match attribute {
            LinkAttribute::Address(bytes) => Some(colons(bytes)),
            _ => None,
        })
        .ok_or_else(|| kernel(format!("inspect {bridge}"), &"no address"))?;
    let group = group(&names.hash);
    let many = "ether daddr & 01:00:00:00:00:00 != 00:00:00:00:00:00";
    let one = "ether daddr & 01:00:00:00:00:00 == 00:00:00:00:00:00";
    // Unicast frames are checked in prerouting: bridge netfilter, if loaded, may later redirect a
    // frame for the node to a neighbouring pod, which is allowed.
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

pub async fn remove(table: &str) -> Result<()> {
    programs::remove_table(FAMILY, table).await
}

fn colons(bytes: &[u8]) -> String {
    let bytes: Vec<String> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    bytes.join(":")
}
