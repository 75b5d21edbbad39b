//! Manages the images that a cluster stores. The blobs of an image are in the container runtimes of
//! some nodes (its holders) and in the backups. A replica keeps only a small record of each image,
//! and relays transfers without decoding them.
//!
//! ```text
//! requests (any replica) ─┐
//! upkeep (the leader) ────┼─▶ records, placement ─▶ copy ─▶ agents
//! backup (one replica) ───┘                          └────▶ directory or S3
//! ```
//!
//! This crate does not authorize users. It does not schedule backups either: the replica provides
//! them through [`Backups`].

mod agent;
mod backup;
mod copy;
mod host;
mod nodes;
mod placement;
mod record;
mod requests;
mod retention;
mod slots;
mod summary;
mod survey;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod upkeep;
mod usage;

use std::sync::Arc;
use std::time::Duration;

use kontiki_base::clock::SharedClock;
use kontiki_node_client::NodeClient;
use kontiki_replication::ReplicatedStore;
use kontiki_state::Snapshot;

pub use self::backup::{Destination, Verification};
pub use self::host::{Backups, SnapshotId};
use self::nodes::Nodes;
use self::slots::Slots;
pub use self::summary::{Summary, Unavailable};

/// How often the periodic tasks (upkeep and backups) run.
const PERIOD: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub struct ImageStore {
    store: Arc<dyn ReplicatedStore>,
    agents: NodeClient,
    /// Whether all nodes run on one machine, as those of `kontiki up` do.
    is_local: bool,
    backups: Arc<dyn Backups>,
    clock: SharedClock,
    slots: Arc<Slots>,
}

impl ImageStore {
    pub fn new(
        store: Arc<dyn ReplicatedStore>,
        agents: NodeClient,
        is_local: bool,
        backups: Arc<dyn Backups>,
        clock: SharedClock,
    ) -> Self {
        Self { store, agents, is_local, backups, clock, slots: Arc::default() }
    }

    /// This replica's state, which may lag behind the leader's.
    fn snapshot(&self) -> Snapshot {
        self.store.store().snapshot()
    }

    fn nodes<'a>(&self, snapshot: &'a Snapshot) -> Nodes<'a> {
        Nodes::new(snapshot, self.is_local)
    }
}
