//! Runs a Compose project as ordinary objects of the cluster, which kubectl can manage too.
//!
//! ```text
//! files ─▶ load (variables, merge, extends) ─▶ convert (services, ports, mounts, ...) ─▶ objects ─▶ server-side apply
//! ```
//! Every key that a cluster cannot honour produces a warning; none is dropped silently.

// Replaces the printing macros of `std`.
#[macro_use]
extern crate kontiki_io;

pub mod apply;
pub mod build;
mod container;
pub mod load;
mod mapping;
mod mounts;
mod names;
mod ports;
mod progress;
mod project;
mod service;
#[cfg(test)]
mod tests;
mod units;

pub use load::{Loaded, Options, load};
pub use mapping::Warnings;
pub use project::{Project, convert};
