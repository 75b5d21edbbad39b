//! Scheduled backups: snapshots that the cluster takes by itself and stores in a folder or in S3,
//! and reading them back.
//!
//! ```text
//! schedule (claims the period in the replicated `record`) ─▶ snapshot ─▶ encryption ─▶ store ─▶ catalog ─▶ retention
//! ```
//!
//! A backup is an ordinary snapshot file, or that file in the age format. It is streamed and never
//! held in memory. `volumes` backs up local volumes to the same destination.

mod catalog;
mod encryption;
mod fetch;
mod holder;
mod name;
mod policy;
mod record;
mod schedule;
mod settings;
mod store;
#[cfg(test)]
mod tests;
mod timer;
mod volumes;

pub use fetch::{LocalSnapshot, Source, list};
pub use policy::{Policy, validate};
pub use record::status_of;
pub use schedule::run;
pub use settings::Settings;
pub use volumes::VolumeBackups;
