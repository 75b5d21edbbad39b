//! Everything that the API server gets from nodes:
//!
//! - streams to agents and kubelets
//! - heartbeat times, and the Leases that show them
//! - resource metrics and their history
//! - the logs of deleted pods

mod client;
pub(crate) mod heartbeats;
pub(crate) mod kept_logs;
pub(crate) mod kubelets;
pub(crate) mod leases;
pub(crate) mod metrics;
pub(crate) mod tunnel;
mod usage_history;
