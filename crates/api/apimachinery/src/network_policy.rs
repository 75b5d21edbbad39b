//! The wire form of NetworkPolicies, in which peer selectors are resolved to addresses. The
//! dispatcher creates them, and agents enforce them.

use std::net::Ipv4Addr;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kontiki_base::resources::ResourceId;
use serde::{Deserialize, Serialize};

/// The resource id under which the dispatcher sends them.
pub const RESOURCE: &ResourceId = kontiki_base::resources::NETWORK_POLICIES;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Policy {
    /// Selects the pods in the policy's namespace that it isolates.
    pub pods: LabelSelector,
    /// Allowed incoming traffic; `None` if the policy does not restrict it.
    pub ingress: Option<Vec<Rule>>,
    /// Allowed outgoing traffic; `None` if the policy does not restrict it.
    pub egress: Option<Vec<Rule>>,
}

/// Allows traffic that matches one of the peers and one of the ports.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Rule {
    /// Peers; `None` means all.
    pub peers: Option<Peers>,
    /// Ports; `None` means all.
    pub ports: Option<Vec<Port>>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Peers {
    /// Addresses of pods, sorted.
    pub pods: Vec<Ipv4Addr>,
    /// CIDR blocks, each with its exceptions.
    pub blocks: Vec<(String, Vec<String>)>,
}

/// The ports of one protocol that a rule matches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Port {
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
    pub to: PortNumbers,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum PortNumbers {
    /// All ports of the protocol.
    Any,
    /// An inclusive range.
    Range(u16, u16),
    /// A named port of the isolated pod.
    Named(String),
    /// A named port of the peers, resolved to a number for each peer address. Sorted.
    At(Vec<(Ipv4Addr, u16)>),
}
