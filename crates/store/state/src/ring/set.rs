//! The rings of a store, which share one budget. If they exceed it, the largest ring loses its
//! oldest events, so a flood of changes to one resource never evicts events from a smaller ring.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::limits::{self, WATCH_HISTORY_BYTES};
use kontiki_base::resources::ResourceId;

use super::{EVENT_BYTES, Event, EventKind, Ring, TooOld, WATCH_HISTORY};
use crate::{Revision, Snapshot};

/// A hold only exists on the replica that serves the list, but the watch may go to another. So
/// every replica keeps events longer by the time that a slow client needs for a list: this much for
/// each object, up to `MAX_LIST_TIME`.
const LIST_TIME_PER_OBJECT: Duration = Duration::from_micros(500);
const MAX_LIST_TIME: Duration = Duration::from_secs(75);

/// The rings of all resources.
#[derive(Debug)]
pub(crate) struct Rings {
    rings: BTreeMap<ResourceId, Ring>,
    /// The `floor` of resources that have no ring.
    floor: Revision,
    size_bytes: usize,
    budget_bytes: usize,
}

impl Default for Rings {
    fn default() -> Self {
        Self::starting_at(0)
    }
}

impl Rings {
    /// Empty rings whose history begins after `floor`.
    pub(crate) fn starting_at(floor: Revision) -> Self {
        Self { rings: BTreeMap::new(), floor, size_bytes: 0, budget_bytes: WATCH_HISTORY_BYTES }
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    pub(crate) fn budget_bytes(&self) -> usize {
        self.budget_bytes
    }

    pub(crate) fn set_budget(&mut self, budget_bytes: usize) {
        self.budget_bytes = budget_bytes;
        self.fit_budget();
    }

    pub(crate) fn push(&mut self, event: Event) {
        let resource = &event.object.key.resource;
        if !self.rings.contains_key(resource) {
            if self.rings.len() >= limits::RINGS {
                self.evict_least_recent();
            }
            let ring = Ring::starting_at(self.floor);
            self.rings.insert(resource.clone(), ring);
        }
        let ring = self.rings.get_mut(resource).expect("the ring was inserted above");
        let size_bytes = retained_bytes(&event);
        self.size_bytes -= ring.size_bytes();
        ring.push(event, size_bytes);
        self.size_bytes += ring.size_bytes();
        self.fit_budget();
    }

    fn fit_budget(&mut self) {
        while self.size_bytes > self.budget_bytes
            && let Some(largest) = self.rings.values_mut().max_by_key(|ring| ring.size_bytes())
        {
            self.size_bytes -= largest.free(self.size_bytes - self.budget_bytes);
        }
    }

    /// Removes the ring with the oldest last event, to make room for another resource. `floor`
    /// rises accordingly, so that no watch misses an event unnoticed.
    fn evict_least_recent(&mut self) {
        let least_recent = self
            .rings
            .iter()
            .min_by_key(|(_, ring)| ring.newest())
            .map(|(resource, _)| resource.clone());
        if let Some(evicted) = least_recent.and_then(|resource| self.rings.remove(&resource)) {
            self.floor = self.floor.max(evicted.newest());
            self.size_bytes -= evicted.size_bytes();
        }
    }

    pub(crate) fn compact(&mut self, compacted: Revision) {
        self.floor = self.floor.max(compacted);
        self.rings.values_mut().for_each(|ring| ring.compact(compacted));
        self.size_bytes = self.count_bytes();
    }

    /// Removes and returns the events that have expired. `held` has the lowest revision that is
    /// held of each resource.
    pub(crate) fn trim(
        &mut self,
        now: Duration,
        objects: &Snapshot,
        held: &BTreeMap<ResourceId, Revision>,
    ) -> Vec<Arc<Event>> {
        let mut removed = Vec::new();
        for (resource, ring) in &mut self.rings {
            let max_age = max_age(objects.count(resource));
            ring.trim(now, max_age, held.get(resource).copied(), &mut removed);
        }
        self.size_bytes = self.count_bytes();
        removed
    }

    /// Returns the events whose objects need not stay decoded, each of them once.
    pub(crate) fn collect_read(&mut self, now: Duration) -> Vec<Arc<Event>> {
        let mut read = Vec::new();
        for ring in self.rings.values_mut() {
            ring.collect_read(now, &mut read);
        }
        read
    }

    fn count_bytes(&self) -> usize {
        self.rings.values().map(Ring::size_bytes).sum()
    }

    pub(crate) fn since(
        &self,
        resource: &ResourceId,
        after: Revision,
        max: usize,
    ) -> Result<Vec<Arc<Event>>, TooOld> {
        match self.rings.get(resource) {
            Some(ring) => ring.since(after, max),
            None if after < self.floor => Err(TooOld { oldest: self.floor }),
            None => Ok(Vec::new()),
        }
    }

    pub(crate) fn is_far_behind(&self, resource: &ResourceId, revision: Revision) -> bool {
        let ring = self.rings.get(resource);
        ring.is_some_and(|ring| ring.is_far_behind(revision))
    }

    pub(crate) fn replay_start(&self, resource: &ResourceId, max: usize) -> Revision {
        let ring = self.rings.get(resource);
        ring.map_or(self.floor, |ring| ring.replay_start(max))
    }

    pub(crate) fn validate(&self, revision: Revision) -> Result<(), String> {
        let size_bytes = self.count_bytes();
        if size_bytes != self.size_bytes || size_bytes > self.budget_bytes {
            return Err(format!(
                "the rings have {size_bytes} bytes, counted {}, with a budget of {}",
                self.size_bytes, self.budget_bytes
            ));
        }
        self.rings.iter().try_for_each(|(resource, ring)| {
            ring.validate(revision).map_err(|reason| format!("ring of {resource}: {reason}"))
        })
    }
}

/// The age at which the events of a resource with this many objects expire.
pub(super) fn max_age(n_objects: usize) -> Duration {
    let n_objects = u32::try_from(n_objects).unwrap_or(u32::MAX);
    WATCH_HISTORY + (LIST_TIME_PER_OBJECT * n_objects).min(MAX_LIST_TIME)
}

/// The memory that only this event keeps in use. The written object does not count: it is either
/// still stored, or is the previous state in a later event. A deleted or a packed object does
/// count, because the event has its own copy.
fn retained_bytes(event: &Event) -> usize {
    let is_copy = event.kind == EventKind::Deleted || event.object.is_packable();
    let copy = is_copy.then(|| event.object.unshared_bytes());
    let previous = event.previous.as_ref().map(|it| it.memory_bytes() + it.decoded_bytes());
    EVENT_BYTES + previous.unwrap_or(0) + copy.unwrap_or(0)
}
