//! Pod specs and pod templates, which all workloads share: defaults, validation, table cells.
//!
//! Rules, paths and texts are upstream's (`pkg/apis/core/v1/defaults.go`, `pkg/apis/core/validation`). What only
//! pods have (status, immutability, quality of service) is in `kinds/pod`.

pub mod image;
pub mod json;
pub mod path;
pub mod selectors;
pub mod totals;

pub(crate) mod annotations;
pub(crate) mod default_volumes;
pub(crate) mod defaults;
pub(crate) mod handlers;
pub(crate) mod names;
pub(crate) mod of_pod;
pub(crate) mod placement;
pub(crate) mod print;
pub(crate) mod resources;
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
mod sidecars;

pub(crate) use self::containers::image_padding;
pub use self::placement::node_selector;
pub use self::sidecars::{is_sidecar, lasting_containers, lasting_ports};
