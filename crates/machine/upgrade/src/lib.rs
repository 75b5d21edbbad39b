//! The side of `kontiki upgrade` that runs in every replica, agent and gateway: it receives a
//! binary, tries it, and keeps it or goes back.
//!
//! ```text
//!  old binary ──exec──▶ old binary as supervisor ──────────────exec──▶ new binary, if the trial was confirmed
//!                          └─▶ new binary on trial, as its child       old binary otherwise
//! ```
//!
//! The process keeps its id, its command line and a node's listening sockets throughout, so no
//! service manager has to help. A rollback only needs the old binary. New binaries live in the data
//! directory, and the installed one starts them ([`launch`]), so processes that share an installed
//! binary are upgraded one by one, and a package's files are never changed.
//!
//! Not here: the order of machines and the checks of the cluster (the command), and authorization
//! (`kontiki-grpc`).

#[macro_use]
extern crate kontiki_io;

pub mod archive;
mod binary;
mod connection;
mod error;
mod folder;
mod launch;
mod record;
mod supervisor;
mod upgrader;

pub use binary::{Binary, Build, Digest, is_older};
pub use connection::serve_requests;
pub use error::Error;
pub use launch::{is_rehearsal, launch};
pub use upgrader::Upgrader;

/// The size limit of a binary. A debug build has a quarter of this.
pub const MAX_BINARY_BYTES: u64 = 1 << 30;
/// The size limit of the part of a binary that one request carries.
pub const PART_BYTES: usize = 1 << 20;
/// The disk space that must be left after a binary has been received. With less, a replica would
/// soon refuse writes.
pub const RESERVED_BYTES: u64 = 256 << 20;
/// The maximum duration of a trial, in seconds.
pub const MAX_TRIAL_S: u32 = 2 * 3600;
