//! How long the other replicas take to respond.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_replication::ReplicaId;
use parking_lot::Mutex;

/// The duration of the last heartbeat or vote that each replica has answered. Only the last one
/// counts, so that a replica that was paused does not look slow afterwards.
#[derive(Default)]
pub(crate) struct RoundTrips(Mutex<BTreeMap<ReplicaId, Duration>>);

impl RoundTrips {
    pub(super) fn record(&self, peer: ReplicaId, duration: Duration) {
        self.0.lock().insert(peer, duration);
    }

    /// Zero for a replica that has not responded yet.
    pub(crate) fn last(&self, peer: ReplicaId) -> Duration {
        self.0.lock().get(&peer).copied().unwrap_or_default()
    }
}
