//! The leader's side of the class `standby`: it gives each volume a standby copy, keeps that up to
//! date, and makes it the owner after a drain or a failure. `docs/design/standby-volumes.md`
//! explains the design.
//!
//! Not here: consensus, HTTP, and the rules by which a node protects its copy.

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

/// The cluster, as the coordinator of one volume uses it.
#[async_trait]
pub trait Cluster: Send + Sync + 'static {
    fn unix_ms(&self) -> u64;
    fn new_handle(&self) -> String;
    /// `None` while the volume has to be left alone.
    fn situation(&self) -> Option<Situation>;
    /// The nodes that could take a new standby, the best first.
    fn candidates(&self) -> Vec<String>;
    /// Returns after `limit`, or earlier if the situation may have changed.
    async fn wait(&self, limit: Duration);

    /// Stores the record and points the volume at its owner, in one write that fails unless the
    /// volume is still at `revision`.
    async fn store(&self, revision: u64, record: &Record) -> Result<()>;
    async fn delete_pod(&self, pod: &PodRef, is_forced: bool) -> Result<()>;
    /// Records an Event about the claim.
    async fn event(&self, is_warning: bool, reason: &str, message: &str);

    /// Fails unless a node could create a copy.
    async fn probe(&self, node: &str, size_bytes: u64) -> Result<()>;
    async fn order(&self, copy: &Location, order: Order) -> Result<Report>;
    async fn transfer(
        &self,
        from: &Location,
        to: &Location,
        parent: Option<Snapshot>,
    ) -> Result<(), TransferError>;
    /// Succeeds if the copy is gone, or has to be kept as an orphan.
    async fn discard(&self, copy: &ReplacedCopy) -> Result<()>;
}
