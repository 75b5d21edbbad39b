//! Pod specs and pod templates, which all workloads share: defaults, validation, table cells.
//!
//! Rules, paths and texts are upstream's (`pkg/apis/core/v1/defaults.go`, `pkg/apis/core/validation`). What only
//! pods have (status, immutability, quality of service) is in `kinds/pod`.

pub(crate) mod annotations;
pub(crate) mod default_volumes;
pub(crate) mod defaults;
pub(crate) mod handlers;
pub(crate) mod of_pod;
pub(crate) mod placement;
pub(crate) mod print;
pub(crate) mod scaled;
pub(crate) mod sources;
pub(crate) mod validate;
pub(crate) mod volumes;
pub(crate) mod warnings;

mod containers;
mod env;
mod mounts;
mod os;
mod projected;
mod security;

pub(crate) use self::containers::image_padding;
pub use self::placement::node_selector;
