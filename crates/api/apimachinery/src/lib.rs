//! The building blocks of the Kubernetes API, named after upstream's `k8s.io/apimachinery`.
//!
//! - Values: [`quantity`], [`time`], [`ip`], [`cluster_network`], [`semver`], [`pattern`],
//!   [`selector`], [`label_selector`], [`pem_blocks`], [`duration`].
//! - Objects of any kind: [`meta`], [`json`], [`schema`], [`protobuf`], [`size`].
//! - Validation: [`field_error`], [`field_path`], [`names`], [`conditions`], [`messages`].
//! - Rules that several components share: [`pod`], [`scheduling`], [`volumes`], [`network_policy`],
//!   [`request_info`], [`devices`], [`certificates`], [`version`].
//!
//! Not here: defaulting and validation of individual kinds (`kontiki-kinds`), I/O, clocks, the
//! store.

pub mod accessors;
pub mod certificates;
pub mod cluster_network;
pub mod conditions;
pub mod decoders;
pub mod devices;
pub mod duration;
pub mod field_error;
pub mod field_path;
pub mod ip;
pub mod json;
pub mod label_selector;
pub mod messages;
pub mod meta;
pub mod names;
pub mod network_policy;
pub mod pattern;
pub mod pem_blocks;
pub mod pod;
pub mod port_check;
pub mod protobuf;
pub mod quantity;
pub mod request_info;
pub mod scheduling;
pub mod schema;
pub mod selector;
pub mod semver;
pub mod size;
pub mod time;
pub mod version;
pub mod volumes;
