//! Pod specs and pod templates, which all workloads share: defaults, validation, table cells.
//!
//! Field paths and messages follow upstream's `pkg/apis/core/v1/defaults.go` and
//! `pkg/apis/core/validation`. What only Pods have (status, immutability, QoS class) is in
//! `core::pod`.

pub(crate) mod annotations;
pub(crate) mod default_volumes;
pub(crate) mod defaults;
pub(crate) mod handlers;
pub(crate) mod placement;
pub(crate) mod pod_resources;
pub(crate) mod print;
pub(crate) mod security;
pub(crate) mod sources;
pub(crate) mod validate;
pub(crate) mod volumes;
pub(crate) mod warnings;
pub(crate) mod workload;

mod certificates;
mod containers;
mod env;
mod mounts;
mod os;
mod projected;

pub(crate) use self::containers::validate_image_whitespace;
