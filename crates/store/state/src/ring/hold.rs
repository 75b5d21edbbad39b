//! Holds keep the events after a revision from expiring, for clients that will watch from there
//! once they have read all objects.
//!
//! They have their own lock, so that taking one never waits for `apply`, nor the other way round.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::resources::ResourceId;
use parking_lot::Mutex;

use super::WATCH_HISTORY;
use crate::Revision;

/// How long a hold stays in effect after it is dropped: the client still has to process its list
/// and to start its watch.
const LINGER: Duration = WATCH_HISTORY;

/// Keeps the events of a resource after a revision from expiring, until a while after it is
/// dropped. The limits of size still apply.
#[must_use]
pub struct Hold {
    holds: Arc<Holds>,
    resource: ResourceId,
    revision: Revision,
}

/// The holds on a set of rings.
#[derive(Default)]
pub(crate) struct Holds(Mutex<BTreeMap<ResourceId, Held>>);

/// The holds on one ring.
#[derive(Default)]
struct Held {
    /// The number of holds at each revision.
    active: BTreeMap<Revision, usize>,
    /// The lowest revision of the holds that were dropped since the last trim.
    dropped: Option<Revision>,
    /// The values of `dropped` at recent trims, with their times.
    lingering: VecDeque<(Duration, Revision)>,
}

impl Holds {
    pub(crate) fn add(self: &Arc<Self>, resource: &ResourceId, revision: Revision) -> Hold {
        let mut all = self.0.lock();
        let held = all.entry(resource.clone()).or_default();
        *held.active.entry(revision).or_default() += 1;
        Hold { holds: Arc::clone(self), resource: resource.clone(), revision }
    }

    /// Forgets the holds that have run out, and returns the lowest revision of the others for each
    /// resource.
    pub(crate) fn lowest(&self, now: Duration) -> BTreeMap<ResourceId, Revision> {
        let mut lowest = BTreeMap::new();
        self.0.lock().retain(|resource, held| {
            let revision = held.lowest(now);
            lowest.extend(revision.map(|revision| (resource.clone(), revision)));
            revision.is_some()
        });
        lowest
    }
}

impl Held {
    fn lowest(&mut self, now: Duration) -> Option<Revision> {
        let dropped = self.dropped.take().map(|revision| (now, revision));
        self.lingering.extend(dropped);
        self.lingering.retain(|(time, _)| now.saturating_sub(*time) < LINGER);
        let lingering = self.lingering.iter().map(|(_, revision)| *revision);
        lingering.chain(self.active.keys().next().copied()).min()
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut all = self.holds.0.lock();
        let Some(held) = all.get_mut(&self.resource) else {
            return;
        };
        match held.active.get_mut(&self.revision) {
            Some(count) if *count > 1 => *count -= 1,
            _ => {
                held.active.remove(&self.revision);
            }
        }
        held.dropped = Some(held.dropped.unwrap_or(Revision::MAX).min(self.revision));
    }
}

impl fmt::Debug for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Hold({}@{})", self.resource, self.revision)
    }
}
