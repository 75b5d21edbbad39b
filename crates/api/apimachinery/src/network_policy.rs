//! NetworkPolicies in the form that nodes get: with addresses in place of the selectors of peers. The dispatcher creates them,
//! agents enforce them.

use std::net::Ipv4Addr;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde::{Deserialize, Serialize};

/// Resource id by which they travel.
pub const RESOURCE: &str = "networkpolicies.networking.k8s.io";

/// One policy.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Policy {
    /// Pods of its namespace that it isolates.
    pub pods: LabelSelector,
    /// Allowed incoming traffic; `None` if the policy does not restrict it.
    pub ingress: Option<Vec<Rule>>,
    /// Where they may go.
    pub egress: Option<Vec<Rule>>,
}

/// One rule: a peer and a port that it names may meet.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Rule {
    /// Peers; `None` means all.
    pub peers: Option<Peers>,
    /// Ports; `None` means all.
    pub ports: Option<Vec<Port>>,
}

/// Who a rule speaks of.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Peers {
    /// Addresses of pods, sorted.
    pub pods: Vec<Ipv4Addr>,
    /// Prefixes, each with its exceptions.
    pub blocks: Vec<(String, Vec<String>)>,
}

/// Ports that a rule speaks of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Port {
    /// `TCP`, `UDP` or `SCTP`.
    pub protocol: String,
    /// The numbers.
    pub to: To,
}

/// Numbers of ports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum To {
    /// All of the protocol.
    Any,
    /// From the first to the last.
    Range(u16, u16),
    /// What the isolated pod itself calls so.
    Named(String),
    /// What each peer calls so, sorted.
    At(Vec<(Ipv4Addr, u16)>),
}
