//! Coordinates the volumes of the storage class `standby`. The coordinator runs on the leader of
//! the control plane. It gives each volume a standby copy on another node, and keeps that copy up
//! to date. After a drain or a failure, it makes the standby the owner, which is the copy that pods
//! use. `docs/design/standby-volumes.md` explains the design.
//!
//! The crate reaches the store and the nodes only through the [`Cluster`] trait, so it contains no
//! consensus or HTTP code. The rules by which a node protects its copy are in
//! `kontiki-standby-volumes`.

mod coordinator;
pub mod situation;

use std::time::Duration;

use anyhow::Result;
use async_trait::async_trait;
use kontiki_volume_copies::Location;
use kontiki_volume_copies::standby::protocol::{Order, Report, Snapshot};
use kontiki_volume_copies::standby::{Record, ReplacedCopy};

pub use self::coordinator::coordinate;
use self::situation::{PodRef, Situation};

#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    #[error("the volume's node cannot send a snapshot: {0:#}")]
    Send(anyhow::Error),
    #[error("the standby has not received a snapshot: {0:#}")]
    Receive(anyhow::Error),
}

/// The reason of an Event about a volume's claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventReason {
    /// The owner has failed and the standby has replaced it, so recent writes may be lost.
    StandbyPromoted,
    /// The volume has moved to the standby's node with all its writes.
    VolumeMoved,
}

/// Everything that the coordinator of one volume needs from the cluster.
#[async_trait]
pub trait Cluster: Send + Sync + 'static {
    fn unix_ms(&self) -> u64;
    fn new_handle(&self) -> String;
    /// The current state of the volume, or `None` while the volume must be left alone.
    fn situation(&self) -> Option<Situation>;
    /// The nodes that could take a new standby, the best first.
    fn candidates(&self) -> Vec<String>;
    /// Returns after `limit`, or earlier if the situation may have changed.
    async fn wait(&self, limit: Duration);

    /// Stores the record of the volume's copies, and points the PersistentVolume at the owner. Both
    /// happen in one write, which fails unless the volume is still at `revision`.
    async fn store(&self, revision: u64, record: &Record) -> Result<()>;
    async fn delete_pod(&self, pod: &PodRef, is_forced: bool) -> Result<()>;
    /// Records an Event about the claim.
    async fn record_event(&self, reason: EventReason, message: &str);

    /// Checks that a node could create a copy of this size.
    async fn probe(&self, node: &str, size_bytes: u64) -> Result<()>;
    async fn order(&self, copy: &Location, order: Order) -> Result<Report>;
    async fn transfer(
        &self,
        from: &Location,
        to: &Location,
        parent: Option<Snapshot>,
    ) -> Result<(), TransferError>;
    /// Deletes a former standby. Also succeeds if the copy is already gone, or if the node keeps
    /// the copy because it may have data that the owner lacks.
    async fn discard(&self, copy: &ReplacedCopy) -> Result<()>;
}
