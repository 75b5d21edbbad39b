//! The kinds that Kontiki serves, and everything that depends on the kind: names, schema, defaulting, validation, printer
//! columns, discovery, OpenAPI. A kind is one file in `kinds/` and one line in `kinds::KINDS`.
//!
//! Deliberately absent: I/O, clocks, the store. Objects are `serde_json::Value`s here; typed structs
//! (`k8s_openapi`) live only inside defaulting and validation.

pub mod admissionregistration;
pub mod apps;
pub mod auth;
pub mod autoscaling;
pub mod batch;
pub mod built_in;
pub mod cluster;
pub mod core;
mod deprecated_labels;
pub mod discovery;
pub mod extensions;
pub mod flow_control;
pub mod metrics;
pub mod networking;
pub mod openapi;
pub mod pod_spec;
pub mod rbac;
pub mod resource;
mod served;
pub mod storage;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

pub use built_in::{KINDS, by_gvk, by_path, by_resource};
pub use served::Kinds;
