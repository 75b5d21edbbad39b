//! The facts about the node that the agent sends to the traffic process, which serves DNS, the
//! proxy and health checks.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NodeState {
    /// Whether the kernel has the node's rules for Services.
    pub has_rules: bool,
    /// Whether the node is being deleted or is shutting down.
    pub is_leaving: bool,
    /// The addresses that the hosting provider may route to this machine.
    pub floating_ips: BTreeSet<IpAddr>,
}
