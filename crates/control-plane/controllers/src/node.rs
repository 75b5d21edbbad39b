//! Controllers of nodes: their health, their pod CIDRs, taint-based eviction, and claims on their
//! devices.

pub(crate) mod device_taints;
pub(crate) mod ipam;
pub(crate) mod lifecycle;
pub(crate) mod resource_claims;
pub(crate) mod taint_eviction;
