//! What the API server gets from nodes: streams to their agents, heartbeat times, and resource metrics.

pub(crate) mod heartbeats;
pub(crate) mod metrics;
pub(crate) mod tunnel;
