//! The evaluation of RBAC rules, Pod Security Standards, ResourceQuotas, LimitRanges and audit
//! policies, as pure functions.
//!
//! `kontiki-apiserver` looks the policy objects up and enforces the results. This crate does no I/O
//! and reads neither a clock nor the store. A new object that a policy cannot decode is denied.

pub mod audit;
pub mod limit_ranger;
pub mod network_policy;
pub mod node_restriction;
pub mod pod_security;
pub mod quota;
pub mod rbac;
