//! Policies as pure functions: RBAC, Pod Security, ResourceQuotas, LimitRanges and audit policies.
//!
//! Not here: where the API server applies them (`kontiki-apiserver`), I/O, clocks, the store.

pub mod audit;
pub mod limit_ranger;
pub mod node_restriction;
pub mod pod_security;
pub mod quota;
pub mod rbac;
