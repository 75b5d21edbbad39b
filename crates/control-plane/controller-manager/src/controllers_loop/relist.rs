//! Maps all stored objects to keys, for a new leader or after events were missed.
//!
//! In a large cluster, a new leader's relist takes seconds of CPU time and finds little to do, just
//! when the old leader's nodes reconnect. So the leader replays the latest changes first, and its
//! relist pauses between slices. Later relists do not pause, because they are likely to find work.

use std::collections::HashSet;
use std::time::Duration;

use kontiki_base::limits;
use kontiki_base::resources::{EVENTS, ResourceId};
use kontiki_controllers::map_object;
use kontiki_replication::ReplicatedStore;
use kontiki_state::Snapshot;

use super::{Loop, WorkItem};
use crate::sweep::{SLICE_SIZE, Sweep};

/// The number of objects that are listed before the first pause.
const UNPACED_OBJECTS: usize = 32 * SLICE_SIZE;
/// After each further slice, the relist pauses this many times as long as the slice and its
/// reconciles took, up to `MAX_PAUSE`.
const PAUSE_FACTOR: u32 = 4;
const MAX_PAUSE: Duration = Duration::from_millis(50);
/// The number of events of each resource that a new leader replays.
const REPLAYED_EVENTS: usize = 4096;

#[derive(Default)]
pub(super) struct Relist {
    sweep: Sweep,
    /// The keys that were queued so far. Without this, a ReplicaSet would be reconciled again for
    /// every slice of its pods.
    queued: HashSet<WorkItem>,
    is_paced: bool,
    n_listed: usize,
    /// The end of the pause, on the monotonic clock.
    pub(super) resumes_at: Duration,
}

impl Relist {
    /// The first relist of a leader.
    pub(super) fn paced() -> Self {
        Self { is_paced: true, ..Self::default() }
    }

    pub(super) fn add(&mut self, resources: Vec<ResourceId>) {
        self.sweep.add(resources);
        self.queued.clear();
    }

    pub(super) fn is_done(&self) -> bool {
        self.sweep.is_done()
    }

    /// Starts the pause after a slice that was processed from `start` until `now`.
    pub(super) fn pause(&mut self, start: Duration, now: Duration) {
        if self.is_paced && self.n_listed > UNPACED_OBJECTS {
            self.resumes_at = now + (now.saturating_sub(start) * PAUSE_FACTOR).min(MAX_PAUSE);
        }
    }
}

impl<B: ReplicatedStore + Clone> Loop<B> {
    /// Queues the keys of the latest changes, which the previous leader may not have processed,
    /// unless the relist is short.
    pub(super) fn replay_recent_events(&mut self) {
        let store = self.backend.store().clone();
        let snapshot = store.snapshot();
        if snapshot.len() <= UNPACED_OBJECTS {
            return;
        }
        for resource in self.watched_resources(&snapshot).into_iter().filter(|it| it != EVENTS) {
            let after = store.replay_start(&resource, REPLAYED_EVENTS);
            // The relist finds whatever is missing here.
            if let Ok(events) = store.events_since(&resource, after, REPLAYED_EVENTS) {
                self.enqueue_events(&events);
            }
        }
    }

    fn watched_resources(&self, snapshot: &Snapshot) -> Vec<ResourceId> {
        snapshot.resources().filter(|resource| self.role.watches(resource)).cloned().collect()
    }

    /// Starts a relist of all objects. Large resources come last, so that the others don't have to
    /// wait for a million pods.
    pub(super) fn relist_all(&mut self) {
        let snapshot = self.backend.store().snapshot();
        let mut resources = self.watched_resources(&snapshot);
        resources.sort_by_key(|resource| snapshot.count(resource) / SLICE_SIZE);
        self.relist.add(resources);
    }

    /// Whether the next slice may be listed. The relist leaves half of the queue free for events.
    pub(super) fn can_relist(&self, now: Duration) -> bool {
        !self.relist.is_done()
            && self.relist.resumes_at <= now
            && self.pipeline.queue.len() < limits::WORK_QUEUE_KEYS / 2
    }

    pub(super) fn relist_slice(&mut self) {
        let snapshot = self.backend.store().snapshot();
        let slice = self.relist.sweep.next_slice(&snapshot);
        self.relist.n_listed += slice.len();
        let items = self.with_view(&snapshot, |view| {
            let items = slice.iter().flat_map(|object| map_object(self.role, view, object));
            items.collect::<Vec<_>>()
        });
        for item in items {
            if self.relist.queued.insert(item.clone()) {
                self.enqueue(item);
            }
        }
        if self.relist.is_done() {
            self.relist = Relist::default();
        } else if self.relist.queued.len() >= limits::WORK_QUEUE_KEYS {
            self.relist.queued = HashSet::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn only_a_long_relist_pauses() {
        let resumes_at = |n_listed: usize, now: Duration| {
            let mut relist = Relist { n_listed, ..Relist::paced() };
            relist.pause(Duration::ZERO, now);
            relist.resumes_at
        };
        assert_eq!(resumes_at(UNPACED_OBJECTS, MS), Duration::ZERO);
        assert_eq!(resumes_at(UNPACED_OBJECTS + 1, MS), (1 + PAUSE_FACTOR) * MS);
        assert_eq!(resumes_at(UNPACED_OBJECTS + 1, MAX_PAUSE), 2 * MAX_PAUSE);
    }

    #[test]
    fn relist_after_missed_events_does_not_pause() {
        let mut relist = Relist { n_listed: UNPACED_OBJECTS + 1, ..Relist::default() };
        relist.pause(Duration::ZERO, MS);
        assert_eq!(relist.resumes_at, Duration::ZERO);
    }
}
