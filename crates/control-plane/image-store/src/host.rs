//! What the image store needs to know about the backups of its cluster.

use anyhow::Result;
use async_trait::async_trait;
use serde::{Deserialize, Serialize};

use crate::Destination;

/// Identifies a scheduled snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotId {
    /// A random name that distinguishes this cluster's backups from those of other clusters. It is
    /// empty until the cluster has begun its first snapshot.
    pub series: String,
    pub number: u64,
}

#[async_trait]
pub trait Backups: Send + Sync {
    /// The last snapshot that the cluster has begun.
    fn last_snapshot(&self) -> Result<SnapshotId>;

    /// Whether this is the replica that backs up images.
    fn is_uploader(&self) -> bool;

    /// `None` if this replica has no destination, or if backups are paused.
    async fn destination(&self) -> Result<Option<Destination>>;

    /// Fails if the destination has lost the cluster's snapshots, for example because its file
    /// system is not mounted.
    async fn ensure_writable(&self) -> Result<()>;

    /// The number of the cluster's oldest snapshot at the destination. `None` if there is none, or
    /// if the cluster must delete nothing there.
    async fn oldest_snapshot(&self) -> Result<Option<u64>>;
}
