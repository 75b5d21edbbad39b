//! Facts about pods that the API server, the scheduler, the controllers and the agent all need.

pub mod host_ports;
pub mod image;
mod phase;
pub mod requests;
pub mod resources;
pub mod sidecars;
pub mod totals;

pub use phase::{HasPhase, PodPhase};
