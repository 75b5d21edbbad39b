//! Defaults and validation shared by the kinds of `resource.k8s.io`: device requests, their
//! configuration, and names.
//!
//! Field paths and messages follow upstream's `pkg/apis/resource/validation`. As upstream does,
//! fields of features that are disabled are dropped: all alpha features, and here also shared
//! counters, consumable capacity and binding conditions. CEL selectors are compiled, and one that
//! does not compile is a validation error.

pub(crate) mod claim;
pub(crate) mod config;
pub(crate) mod device;
pub(crate) mod names;
pub(crate) mod status;
