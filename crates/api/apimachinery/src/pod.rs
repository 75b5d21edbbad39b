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

pub use phase::{HasPhase, PodPhase};
