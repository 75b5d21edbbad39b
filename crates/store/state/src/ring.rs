//! Recent events for watches: one ring for each resource, limited in bytes and in number.
//!
//! Replicas that have applied the same entries have the same events, so a watch can resume on another replica. If the events
//! after a watch's position are gone, it gets `TooOld` and has to list again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use kontiki_base::limits;
use kontiki_base::resources::ResourceId;

use crate::{Object, Revision};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    Added,
    Modified,
    Deleted,
}

/// A change of one object.
#[derive(Debug, Clone)]
pub struct Event {
    pub revision: Revision,
    pub kind: EventKind,
    /// The object after the change; for a deletion, its last content with the revision of the deletion.
    pub object: Arc<Object>,
    /// The previous state of the object. Watches need it to notice when an object enters or leaves their selection.
    pub previous: Option<Arc<Object>>,
}

impl Event {
    /// The size that counts against the ring's limit. `previous` usually shares its bytes with an older event, and is left out.
    fn size_bytes(&self) -> usize {
        self.object.size_bytes() + 256
    }
}

/// Events after the requested revision have been deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("history up to revision {oldest} is gone")]
pub struct TooOld {
    /// The oldest revision that a watch may start after.
    pub oldest: Revision,
}

/// Events of one resource, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Ring {
    events: VecDeque<Arc<Event>>,
    size_bytes: usize,
    /// Events up to this revision are not available.
    floor: Revision,
}

impl Ring {
    /// An empty ring whose history begins after `floor`.
    pub(crate) fn starting_at(floor: Revision) -> Self {
        Self {
            floor,
            ..Self::default()
        }
    }

    fn newest(&self) -> Revision {
        self.events.back().map_or(self.floor, |last| last.revision)
    }

    pub(crate) fn push(&mut self, event: Arc<Event>) {
        let newest = self.newest();
        assert!(
            event.revision > newest,
            "event at revision {} is not after {newest}",
            event.revision
        );
        self.size_bytes += event.size_bytes();
        self.events.push_back(event);
        while self.events.len() > limits::RING_EVENTS || self.size_bytes > limits::RING_BYTES {
            self.pop();
        }
    }

    fn pop(&mut self) {
        if let Some(event) = self.events.pop_front() {
            self.size_bytes -= event.size_bytes();
            self.floor = event.revision;
        }
    }

    fn compact(&mut self, compacted: Revision) {
        while self
            .events
            .front()
            .is_some_and(|event| event.revision <= compacted)
        {
            self.pop();
        }
        self.floor = self.floor.max(compacted);
    }

    pub(crate) fn since(&self, after: Revision, max: usize) -> Result<Vec<Arc<Event>>, TooOld> {
        if after < self.floor {
            return Err(TooOld { oldest: self.floor });
        }
        let start = self.events.partition_point(|event| event.revision <= after);
        Ok(self.events.range(start..).take(max).cloned().collect())
    }

    fn validate(&self, revision: Revision) -> Result<(), String> {
        let revisions = self.events.iter().map(|event| event.revision);
        if !revisions.clone().is_sorted_by(|a, b| a < b) {
            return Err("events are out of order".into());
        }
        if revisions
            .clone()
            .any(|event| event <= self.floor || event > revision)
        {
            return Err(format!("events outside ({}, {revision}]", self.floor));
        }
        let size_bytes: usize = self.events.iter().map(|event| event.size_bytes()).sum();
        if size_bytes != self.size_bytes || size_bytes > limits::RING_BYTES {
            return Err(format!("{size_bytes} bytes, counted {}", self.size_bytes));
        }
        Ok(())
    }
}

/// The rings of all resources.
#[derive(Debug, Default)]
pub(crate) struct Rings {
    rings: BTreeMap<ResourceId, Ring>,
    /// The `floor` of resources that have no ring.
    floor: Revision,
}

impl Rings {
    /// Empty rings whose history begins after `floor`.
    pub(crate) fn starting_at(floor: Revision) -> Self {
        Self {
            rings: BTreeMap::new(),
            floor,
        }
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
        let ring = self
            .rings
            .get_mut(resource)
            .expect("the ring was inserted above");
        ring.push(Arc::new(event));
    }

    /// Removes the ring with the oldest last event, to make room for another resource. `floor` rises accordingly, so that no
    /// watch misses an event unnoticed.
    fn evict_least_recent(&mut self) {
        let least_recent = self.rings.iter().min_by_key(|(_, ring)| ring.newest());
        let least_recent = least_recent.map(|(resource, _)| resource.clone());
        if let Some(evicted) = least_recent.and_then(|resource| self.rings.remove(&resource)) {
            self.floor = self.floor.max(evicted.newest());
        }
    }

    pub(crate) fn compact(&mut self, compacted: Revision) {
        self.floor = self.floor.max(compacted);
        self.rings
            .values_mut()
            .for_each(|ring| ring.compact(compacted));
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

    pub(crate) fn validate(&self, revision: Revision) -> Result<(), String> {
        self.rings.iter().try_for_each(|(resource, ring)| {
            ring.validate(revision)
                .map_err(|reason| format!("ring of {resource}: {reason}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kontiki_base::resources::{NODES, PODS};

    use super::*;
    use crate::{Header, Key};

    fn event(revision: Revision, n_bytes: usize) -> Event {
        resource_event("pods", revision, n_bytes)
    }

    fn resource_event(resource: &str, revision: Revision, n_bytes: usize) -> Event {
        let bytes = Bytes::from(vec![b' '; n_bytes]);
        let key = Key::new(ResourceId::new(resource), "default", "web");
        let object = Arc::new(Object::new(key, revision, 1, Header::default(), bytes));
        Event {
            revision,
            kind: EventKind::Modified,
            object,
            previous: None,
        }
    }

    #[test]
    fn ring_keeps_the_newest_events_within_both_limits() {
        let mut rings = Rings::starting_at(10);
        for revision in 11..=(limits::RING_EVENTS as u64 + 20) {
            rings.push(event(revision, 1));
        }
        assert_eq!(rings.since(PODS, 10, 1).unwrap_err(), TooOld { oldest: 20 });
        assert_eq!(rings.since(PODS, 20, 3).unwrap()[0].revision, 21);
        let newest = limits::RING_EVENTS as u64 + 20;
        for n in 1..=20 {
            rings.push(event(newest + n, limits::OBJECT_BYTES));
        }
        rings.validate(newest + 20).unwrap();
        let kept = limits::RING_BYTES / (limits::OBJECT_BYTES + 256);
        assert_eq!(
            rings
                .since(PODS, newest + 20 - kept as u64, 99)
                .unwrap()
                .len(),
            kept
        );
    }

    #[test]
    fn least_recently_changed_ring_is_evicted_without_losing_events_silently() {
        let mut rings = Rings::default();
        rings.push(event(1, 1));
        rings.push(resource_event("gone", 2, 1));
        rings.push(event(3, 1));
        let n_rings = limits::RINGS as u64;
        for n in 0..n_rings - 1 {
            rings.push(resource_event(&format!("{n}.example.com"), 4 + n, 1));
        }
        assert_eq!(rings.rings.len(), limits::RINGS);
        assert_eq!(
            rings.since(&ResourceId::new("gone"), 1, 9).unwrap_err(),
            TooOld { oldest: 2 }
        );
        assert!(
            rings
                .since(&ResourceId::new("gone"), 2, 9)
                .unwrap()
                .is_empty()
        );
        assert_eq!(rings.since(PODS, 0, 9).unwrap().len(), 2);
        rings.push(resource_event("gone", 4 + n_rings, 1));
        assert_eq!(
            rings.since(&ResourceId::new("gone"), 3, 9).unwrap().len(),
            1
        );
        rings.validate(4 + n_rings).unwrap();
    }

    #[test]
    fn compaction_and_unknown_resources_share_the_floor() {
        let mut rings = Rings::starting_at(5);
        (6..=9).for_each(|revision| rings.push(event(revision, 1)));
        assert!(rings.since(NODES, 5, 9).unwrap().is_empty());
        rings.compact(7);
        assert_eq!(rings.since(NODES, 6, 9).unwrap_err(), TooOld { oldest: 7 });
        assert_eq!(rings.since(PODS, 6, 9).unwrap_err(), TooOld { oldest: 7 });
        assert_eq!(rings.since(PODS, 7, 9).unwrap().len(), 2);
        assert!(rings.since(PODS, 99, 9).unwrap().is_empty());
    }
}
