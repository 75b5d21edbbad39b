//! Runs a Compose project as ordinary objects of the cluster, which kubectl can manage too.
//!
//! ```text
//! files ─▶ load (variables, merge, extends) ─▶ convert (services, ports, mounts, ...) ─▶ objects ─▶ server-side apply
//! ```
//! Every key that a cluster cannot honour produces a note that names the consequence; none is
//! dropped silently.

// Replaces the printing macros of `std`.
#[macro_use]
extern crate kontiki_io;

mod allowed_clusters;
pub mod apply;
pub mod build;
pub mod cluster;
pub mod command;
mod config;
mod container;
pub mod cp;
mod data_loss;
mod deploy;
mod domains;
mod down;
pub mod exec;
mod extensions;
mod fields;
mod git;
mod images;
mod isolation;
pub mod lifecycle;
pub mod load;
pub mod logs;
mod ls;
mod mapping;
mod mounts;
mod names;
mod networks;
mod origin;
mod pod;
mod ports;
mod progress;
mod project;
pub mod ps;
mod published;
mod pull;
pub mod releases;
pub mod rm;
mod run;
mod scale;
mod schedule;
mod secrets;
mod security;
mod service;
mod shared;
mod signals;
mod storage;
#[cfg(test)]
mod tests;
mod units;
mod unsupported;
mod up;
mod watch;
mod workload;

pub use load::{Loaded, NoFile, Options, load};
pub use mapping::Warnings;
pub use project::{Project, convert};
