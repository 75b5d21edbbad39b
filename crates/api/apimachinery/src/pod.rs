//! Helpers for pods that the API server, the scheduler, the controllers and the agent share.
//!
//! `requests` and `totals` both sum up a pod's resources. `requests` uses saturating integers and
//! accounts for resizes, for placing pods. `totals` keeps exact quantities and their formats, for
//! values that appear in the API.

pub mod constraint_fields;
pub mod host_ports;
pub mod image;
mod phase;
pub mod qos;
pub mod requests;
pub mod resources;
pub mod restart;
pub mod sidecars;
pub mod totals;

use k8s_openapi::api::core::v1::Pod;
pub use phase::{HasPhase, PodPhase};

/// The node that a pod is assigned to.
pub fn node_name(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref().filter(|name| !name.is_empty())
}
