//! The built-in Kubernetes kinds: their names, defaults, validation and table columns, and the
//! discovery and OpenAPI documents derived from them.
//!
//! Each kind is one file in the module of its API group and one line in [`KINDS`]. [`Kinds`] adds
//! the custom resources that a cluster serves. `pod_spec` holds what all workloads share.
//!
//! This crate does no I/O and reads neither a clock nor the store. Objects are
//! `serde_json::Value`s; the `k8s_openapi` types are only used internally. Validation messages and
//! warnings match upstream's exactly.

mod addresses;
pub mod admissionregistration;
pub mod apps;
pub mod auth;
pub mod autoscaling;
pub mod batch;
pub mod built_in;
pub mod cluster;
pub mod core;
mod deprecated_labels;
mod disabled;
pub mod discovery;
pub mod extensions;
pub mod flow_control;
pub mod metrics;
pub mod networking;
pub mod openapi;
mod pod_spec;
pub mod rbac;
pub mod resource;
mod served;
pub mod storage;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

mod validation;

pub use built_in::{KINDS, by_gvk, by_path, by_resource};
pub use served::Kinds;
