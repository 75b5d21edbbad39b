//! Scheduled backups. The cluster takes snapshots of itself and stores them in a directory or in
//! S3. This crate also reads them back.
//!
//! ```text
//! schedule ─▶ snapshot ─▶ encryption ─▶ store ─▶ catalog ─▶ retention
//! ```
//!
//! When a backup is due, one replica marks itself in a replicated `record` and takes the backup.
//! The `catalog` lists the stored backups with their checksums, and retention deletes the oldest.
//!
//! A backup is an ordinary snapshot file, optionally encrypted in the age format. It is streamed
//! and never held in memory. The module `volumes` backs up local volumes to the same destination.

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
