//! What clients were told and what replicas applied, gathered for `invariants`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use kontiki_state::{EventKind, Key, Revision};
use parking_lot::Mutex;

use crate::invariants::agreement;
use crate::machine::RESOURCE;
use crate::world::Id;

/// Who wrote what, when it was asked, and what came back. `asked` and `told` count on the history's own clock.
#[derive(Debug, Clone)]
pub struct Write {
    pub key: Key,
    /// Content that no other write has; none for a delete.
    pub content: Option<String>,
    /// What it was to replace.
    pub over: Over,
    pub asked: u64,
    pub told: Told,
}

/// What must be there for a write to take effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Over {
    Nothing,
    Revision(Revision),
    Uid(String),
}

/// What a client was told of its write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Told {
    /// At this moment: it has this revision.
    Done(u64, Revision),
    /// Surely not done, nor will it be.
    Refused,
    /// Nothing: it may have been done, or will be.
    Nothing,
}

/// A linearizable read of one key.
#[derive(Debug, Clone)]
pub struct Read {
    pub replica: Id,
    pub key: Key,
    pub asked: u64,
    /// Revision of the store that answered.
    pub store: Revision,
    /// Content found, with its revision.
    pub found: Option<(String, Revision)>,
}

/// A refused precondition, and the revision said to be current.
#[derive(Debug, Clone)]
pub struct Conflict {
    pub key: Key,
    pub asked: u64,
    pub current: Revision,
}

/// A piece of a watch: all events after one revision up to another.
#[derive(Debug, Clone)]
pub struct Watched {
    pub after: Revision,
    pub to: Revision,
    pub events: Vec<Revision>,
}

/// A list in pages: what each page showed, by name, with the revision that the first one named.
#[derive(Debug, Clone)]
pub struct Listed {
    pub revision: Revision,
    pub found: BTreeMap<Key, Revision>,
}

/// A leader's own write: the term that it was computed in, and that of the entry in which it took effect.
#[derive(Debug, Clone, Copy)]
pub struct Governed {
    pub computed: u64,
    pub applied: u64,
}

/// What ran on a machine, and when; `ended` is none while it runs.
#[derive(Debug, Clone)]
pub struct Container {
    pub pod: Key,
    /// Of the pod.
    pub uid: String,
    pub begun: u64,
    pub ended: Option<u64>,
    /// It ended because its machine did.
    pub by_machine: bool,
}

/// When nobody heard a node, since the simulation began.
#[derive(Debug, Clone)]
pub struct Away {
    pub node: &'static str,
    pub from: Duration,
    pub to: Duration,
}

/// One committed change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub kind: EventKind,
    pub key: Key,
    pub uid: String,
    pub content: String,
}

impl Change {
    /// Whether it is a pod that has ended, or that its node refused: it takes no room.
    pub fn is_over(&self) -> bool {
        let phase = |phase: &str| self.content.contains(&format!("\"phase\":\"{phase}\""));
        phase("Failed") || phase("Succeeded")
    }
}

/// All that was seen.
#[derive(Debug, Default)]
pub struct Seen {
    clock: u64,
    pub writes: Vec<Write>,
    pub reads: Vec<Read>,
    pub conflicts: Vec<Conflict>,
    pub watched: Vec<Watched>,
    pub listed: Vec<Listed>,
    pub governed: Vec<Governed>,
    pub containers: Vec<Container>,
    /// State hash by log index, from whoever applied it first.
    pub hashes: HashMap<u64, (Id, u64)>,
    /// The committed order, gathered from the rings as replicas apply.
    pub order: BTreeMap<Revision, Change>,
    /// When each revision was applied first, since the simulation began.
    pub applied_at: BTreeMap<Revision, Duration>,
    pub away: Vec<Away>,
    pub snapshots: u64,
    /// The highest term in which each replica has granted a vote.
    pub granted: BTreeMap<Id, u64>,
    /// Lives of replicas in which a write failed.
    pub failed: BTreeSet<(Id, u64)>,
}

/// Sees everything.
#[derive(Default)]
pub struct History(Mutex<Seen>);

impl History {
    /// A moment, later than all before.
    pub fn now(&self) -> u64 {
        let mut seen = self.0.lock();
        seen.clock += 1;
        seen.clock
    }

    /// Notes something.
    pub fn note(&self, note: impl FnOnce(&mut Seen)) {
        note(&mut self.0.lock());
    }

    /// A replica applied an entry, with these changes.
    pub fn applied(
        &self,
        (id, index): (Id, u64),
        now: Duration,
        hash: u64,
        changes: Vec<(Revision, Change)>,
    ) {
        let mut seen = self.0.lock();
        agreement::same_hash(&mut seen, id, index, hash);
        for (revision, change) in changes {
            seen.applied_at.entry(revision).or_insert(now);
            agreement::same_change(&mut seen, id, revision, change);
        }
    }

    /// Looks at all of it.
    pub fn look<T>(&self, look: impl FnOnce(&Seen) -> T) -> T {
        look(&self.0.lock())
    }
}

impl Seen {
    /// The highest revision that anybody was told of before a moment.
    pub fn floor(&self, moment: u64) -> Revision {
        let told = self.writes.iter().filter_map(|write| match write.told {
            Told::Done(at, revision) => Some((at, revision)),
            _ => None,
        });
        told.filter(|(at, _)| *at < moment)
            .map(|(_, revision)| revision)
            .max()
            .unwrap_or(0)
    }

    /// Where a write's content stands in the order.
    pub fn committed(&self, write: &Write) -> Vec<Revision> {
        let Some(written) = &write.content else {
            return Vec::new();
        };
        let same = |change: &Change| {
            change.key == write.key
                && change.content == *written
                && change.kind != EventKind::Deleted
        };
        let found = self.order.iter().filter(|(_, change)| same(change));
        found.map(|(revision, _)| *revision).collect()
    }

    /// Each change of a pod, with the node that it is bound to; an empty name for none.
    pub fn placements(&self) -> impl Iterator<Item = (Revision, &Change, String)> {
        let changes = self.order.iter();
        let pods = changes.filter(|(_, change)| &*change.key.resource == "pods");
        pods.map(|(revision, pod)| {
            let value: serde_json::Value = serde_json::from_str(&pod.content).unwrap();
            let node = value["spec"]["nodeName"].as_str().unwrap_or_default();
            (*revision, pod, node.to_owned())
        })
    }

    /// The last change of a key up to a revision, unless that removed it.
    pub fn at(&self, key: &Key, revision: Revision) -> Option<(Revision, &Change)> {
        let mut up_to = self.order.range(..=revision).rev();
        let (revision, last) = up_to.find(|(_, change)| change.key == *key)?;
        (last.kind != EventKind::Deleted).then_some((*revision, last))
    }

    /// All that is there at a revision.
    pub fn all_at(&self, revision: Revision) -> BTreeMap<Key, Revision> {
        let mut all = BTreeMap::new();
        for (revision, change) in self.order.range(..=revision) {
            match change.kind {
                EventKind::Deleted => all.remove(&change.key),
                _ => all.insert(change.key.clone(), *revision),
            };
        }
        all
    }
}

/// What a write of the clients put into its object; the whole of any other.
pub fn content(key: &Key, bytes: &[u8]) -> String {
    if &*key.resource != RESOURCE {
        return String::from_utf8_lossy(bytes).into_owned();
    }
    let value: serde_json::Value = serde_json::from_slice(bytes).unwrap();
    value["content"].as_str().unwrap().to_owned()
}
