//! Fences a pod: installs firewall rules that cut the pod off from the network at a deadline, even
//! if the node's agent has died by then.
//!
//! The rules are in the pod's own network namespace, so that a reload of the machine's firewall
//! does not remove them. They check both the timeout of an nftables set and the wall clock, because
//! neither is enough alone. The timeout ends too late if the machine was suspended, or if the agent
//! was paused before it installed the rules. The wall clock can be set back.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use super::{namespace, programs};
use crate::Result;

fn table(id: &str) -> String {
    format!("kontiki_fence_{}", id.replace(|it: char| !it.is_ascii_alphanumeric(), "_"))
}

/// Lets the pod's packets pass for `remaining`, but not after the Unix time `unix_s`. Replaces an
/// earlier fence with the same `id`.
pub async fn set(namespace: &Path, id: &str, remaining: Duration, unix_s: u64) -> Result<()> {
    // nftables treats a timeout of zero as no timeout.
    let table = table(id);
    let ms = remaining.as_millis().max(10);
    let mut rules = format!(
        "add table inet {table}\n\
         add set inet {table} lease {{ type nf_proto; flags timeout; }}\n\
         flush table inet {table}\n\
         flush set inet {table} lease\n\
         add element inet {table} lease {{ ipv4 timeout {ms}ms, ipv6 timeout {ms}ms }}\n"
    );
    for hook in ["prerouting", "postrouting"] {
        let _ = write!(
            rules,
            "add chain inet {table} {hook} {{ type filter hook {hook} priority 0; policy drop; }}\n\
             add rule inet {table} {hook} meta nfproto @lease meta time < {unix_s} accept\n"
        );
    }
    namespace::within(namespace, move |_, _| async move { programs::nft(&rules).await }).await
}

pub async fn remove(namespace: &Path, id: &str) -> Result<()> {
    let table = table(id);
    namespace::within(
        namespace,
        move |_, _| async move { programs::remove_table("inet", &table).await },
    )
    .await
}
