//! Recent events for watches: one ring for each resource.
//!
//! Events leave a ring when they are old and no list or starting watch holds them (`hold`), and at
//! once when the ring has too many or all rings together exceed their budget (`set`). This crate
//! has no clock, so the owner of the rings passes the time in.
//!
//! Replicas that have applied the same entries have made the same events, so a watch can resume on
//! another replica. How far back they keep them may differ. If the events after a watch's position
//! are gone, it gets `TooOld` and has to list again.

mod hold;
mod set;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

pub use self::hold::Hold;
pub(crate) use self::hold::Holds;
pub(crate) use self::set::Rings;
use crate::{Object, Revision};

/// Events are kept at least this long, unless the limits of size are reached. kube-apiserver's
/// watch cache aims at the same.
pub const WATCH_HISTORY: Duration = Duration::from_secs(75);
/// How often the owner of rings should trim them.
pub const TRIM_INTERVAL: Duration = Duration::from_secs(1);

/// The most events of one resource.
const MAX_EVENTS: usize = 1 << 18;
/// Holds have no effect on older events, so that a client that has stopped reading does not keep a
/// ring full.
const MAX_HELD_AGE: Duration = Duration::from_secs(1800);
/// The newest events are kept regardless of age, up to this number and this size. That costs
/// little, and lets the watches of a resource that seldom changes resume after hours.
const RESERVE_EVENTS: usize = 4096;
const RESERVE_BYTES: usize = 4 << 20;
/// The most events that one trim takes from a ring, which limits how long it holds the lock.
const TRIM_EVENTS: usize = 1 << 14;
/// By this age, controllers have usually read an event, so its objects need not stay decoded.
const DECODED_AGE: Duration = Duration::from_secs(5);
/// A smaller ring is not expected to lose events to the budget, which evicts from the largest ring
/// first.
const LARGE_RING_BYTES: usize = 1 << 20;
/// The memory of an event without its objects: its entry, and its allocation with the reference
/// counts.
pub(crate) const EVENT_BYTES: usize = size_of::<Entry>() + size_of::<(usize, usize, Event)>();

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
    /// The object after the change; for a deletion, its last content with the revision of the
    /// deletion.
    pub object: Arc<Object>,
    /// The previous state of the object. Watches need it to notice when an object enters or leaves
    /// their selection.
    pub previous: Option<Arc<Object>>,
}

impl Event {
    /// Drops the typed values of the objects that are no longer stored. They can take many times
    /// the memory of a delta.
    pub(crate) fn drop_decoded(&self) {
        if let Some(previous) = &self.previous {
            previous.drop_decoded();
        }
        if self.kind == EventKind::Deleted {
            self.object.drop_decoded();
        }
    }
}

/// Events after the requested revision have been deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("history up to revision {oldest} is gone")]
pub struct TooOld {
    /// The oldest revision that a watch may start after.
    pub oldest: Revision,
}

#[derive(Debug)]
struct Entry {
    /// A copy of the event's revision, so that searching and trimming follow no pointers.
    revision: Revision,
    /// The memory that is freed with this entry.
    size_bytes: usize,
    event: Arc<Event>,
}

/// Events of one resource, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Ring {
    entries: VecDeque<Entry>,
    size_bytes: usize,
    /// Events up to this revision are not available.
    floor: Revision,
    /// The times of past trims, each with the newest revision at that time. They tell the age of
    /// events.
    marks: VecDeque<(Duration, Revision)>,
    /// `collect_read` has passed the events up to this revision.
    collected: Revision,
}

impl Ring {
    /// An empty ring whose history begins after `floor`.
    pub(crate) fn starting_at(floor: Revision) -> Self {
        Self { floor, ..Self::default() }
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    fn newest(&self) -> Revision {
        self.entries.back().map_or(self.floor, |last| last.revision)
    }

    /// The index of the first event after a revision.
    fn index_after(&self, after: Revision) -> usize {
        self.entries.partition_point(|it| it.revision <= after)
    }

    /// Appends an event that keeps `size_bytes` of memory in use.
    pub(crate) fn push(&mut self, event: Event, size_bytes: usize) {
        let revision = event.revision;
        let newest = self.newest();
        assert!(revision > newest, "event at revision {revision} is not after {newest}");
        if self.entries.len() >= MAX_EVENTS {
            self.pop();
        }
        self.size_bytes += size_bytes;
        self.entries.push_back(Entry { revision, size_bytes, event: Arc::new(event) });
    }

    fn pop(&mut self) -> Option<Arc<Event>> {
        let entry = self.entries.pop_front()?;
        self.size_bytes -= entry.size_bytes;
        self.floor = entry.revision;
        Some(entry.event)
    }

    /// Finds the ring's own copy of an object, so that a newer event can share it. The object's
    /// size is subtracted from the older event, whose size must have included it.
    pub(crate) fn take_over(&mut self, object: &Object) -> Option<Arc<Object>> {
        let idx = self.index_after(object.revision).checked_sub(1)?;
        let entry = &mut self.entries[idx];
        let own = &entry.event.object;
        if own.revision != object.revision || own.key != object.key {
            return None;
        }
        let n_bytes = own.memory_bytes().min(entry.size_bytes);
        entry.size_bytes -= n_bytes;
        self.size_bytes -= n_bytes;
        Some(Arc::clone(own))
    }

    /// Removes the oldest events until `n_bytes` are freed or the ring is empty. Returns the bytes
    /// that were freed.
    pub(crate) fn free(&mut self, n_bytes: usize) -> usize {
        let before = self.size_bytes;
        while before - self.size_bytes < n_bytes && self.pop().is_some() {}
        before - self.size_bytes
    }

    fn compact(&mut self, compacted: Revision) {
        for _ in 0..self.index_after(compacted) {
            self.pop();
        }
        self.floor = self.floor.max(compacted);
    }

    /// Moves the events that are older than `max_age` to `removed`, except for those after `held`
    /// and the reserve. An event's age counts from the first trim that sees it.
    pub(crate) fn trim(
        &mut self,
        now: Duration,
        max_age: Duration,
        held: Option<Revision>,
        removed: &mut Vec<Arc<Event>>,
    ) {
        let newest = self.newest();
        if self.marks.back().is_none_or(|(_, last)| *last < newest) {
            self.marks.push_back((now, newest));
        }
        let unheld = held.map_or(newest, |held| held.max(self.aged(now, MAX_HELD_AGE)));
        let n_expired = self.index_after(self.aged(now, max_age).min(unheld));
        for _ in 0..n_expired.min(TRIM_EVENTS) {
            if self.entries.len() <= RESERVE_EVENTS && self.size_bytes <= RESERVE_BYTES {
                break;
            }
            removed.extend(self.pop());
        }
        let n_unused = self.marks.partition_point(|(_, it)| *it <= self.floor);
        self.marks.drain(..n_unused);
        if self.entries.capacity() > 4 * self.entries.len().max(RESERVE_EVENTS) {
            self.entries.shrink_to(2 * self.entries.len());
        }
    }

    /// Adds the events that have reached `DECODED_AGE` since the last call to `read`.
    fn collect_read(&mut self, now: Duration, read: &mut Vec<Arc<Event>>) {
        let start = self.index_after(self.collected);
        let end = self.index_after(self.aged(now, DECODED_AGE));
        let entries = self.entries.range(start.min(end)..end);
        for entry in entries.take(TRIM_EVENTS) {
            self.collected = entry.revision;
            read.push(Arc::clone(&entry.event));
        }
    }

    /// The revision up to which all events are at least this old.
    fn aged(&self, now: Duration, age: Duration) -> Revision {
        let is_aged = |(time, _): &(Duration, Revision)| now.saturating_sub(*time) >= age;
        let last = self.marks.partition_point(is_aged).checked_sub(1);
        last.map_or(0, |idx| self.marks[idx].1)
    }

    pub(crate) fn since(&self, after: Revision, max: usize) -> Result<Vec<Arc<Event>>, TooOld> {
        if after < self.floor {
            return Err(TooOld { oldest: self.floor });
        }
        let entries = self.entries.range(self.index_after(after)..).take(max);
        Ok(entries.map(|entry| Arc::clone(&entry.event)).collect())
    }

    /// See `History::is_far_behind`.
    pub(crate) fn is_far_behind(&self, revision: Revision) -> bool {
        let n_newer = self.entries.len() - self.index_after(revision);
        self.size_bytes >= LARGE_RING_BYTES && 4 * n_newer >= self.entries.len()
    }

    /// See `Store::replay_start`.
    fn replay_start(&self, max: usize) -> Revision {
        let mut n_skipped = self.entries.len().saturating_sub(max);
        if self.size_bytes >= LARGE_RING_BYTES {
            n_skipped = n_skipped.max(self.entries.len() / 4);
        }
        let last = n_skipped.checked_sub(1);
        last.map_or(self.floor, |idx| self.entries[idx].revision)
    }

    fn validate(&self, revision: Revision) -> Result<(), String> {
        let revisions = self.entries.iter().map(|entry| entry.revision);
        if !revisions.clone().is_sorted_by(|a, b| a < b) {
            return Err("events are out of order".into());
        }
        if revisions.clone().any(|event| event <= self.floor || event > revision) {
            return Err(format!("events outside ({}, {revision}]", self.floor));
        }
        let size_bytes: usize = self.entries.iter().map(|entry| entry.size_bytes).sum();
        if size_bytes != self.size_bytes {
            return Err(format!("{size_bytes} bytes, counted {}", self.size_bytes));
        }
        Ok(())
    }
}
