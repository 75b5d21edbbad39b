//! Applies log entries to the state, as a pure function of both.
//!
//! All operations of a transaction are checked before the first is applied, so a failed transaction has changed nothing, and
//! there is nothing to roll back. Each write gets the next revision.

mod judge;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use self::judge::Verdict;
use crate::command::CONFIGURATION;
use crate::ring::Rings;
use crate::{
    Command, Event, EventKind, Header, Key, LogIndex, Object, Op, OpResult, Precondition, Proposal,
    Revision, Snapshot, Term, TooOld,
};

/// The replicated state machine.
#[derive(Debug, Default)]
pub struct State {
    pub(crate) view: Snapshot,
    rings: Rings,
}

/// The position of a state, which storage saves together with the objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Origin {
    /// Revision of the last operation.
    pub revision: Revision,
    /// Events up to this revision were deleted by a `Compact` command.
    pub compacted: Revision,
    /// Last log index applied.
    pub index: LogIndex,
    /// Term of that log entry.
    pub term: Term,
}

/// The effects of an entry.
#[derive(Debug, Default)]
pub struct Applied {
    /// The results of each proposal, by operation. Empty for `Compact`; a single one for `Configure`.
    pub results: Vec<Vec<OpResult>>,
    /// Objects to store: the latest revision of each object that was written and still exists.
    pub puts: Vec<Arc<Object>>,
    /// Keys to delete: objects that no longer exist.
    pub deletes: Vec<Key>,
    /// The position after this entry, which storage must save atomically with the objects.
    pub origin: Origin,
    /// The events of this entry, in order.
    pub(crate) events: Vec<Event>,
}

/// Stored objects that contradict each other.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("stored objects make no state: {0}")]
pub struct LoadError(pub String);

impl State {
    /// An empty state.
    pub fn new() -> Self {
        Self::default()
    }

    /// Builds a state from stored objects. There are no events before its revision.
    pub fn load(
        origin: Origin,
        objects: impl IntoIterator<Item = Object>,
    ) -> Result<Self, LoadError> {
        let mut state = Self {
            rings: Rings::starting_at(origin.revision),
            ..Self::default()
        };
        let Origin {
            revision,
            compacted,
            index,
            term,
        } = origin;
        if compacted > revision {
            return Err(LoadError(format!(
                "compacted {compacted} beyond revision {revision}"
            )));
        }
        for object in objects {
            if object.revision > revision {
                let found = object.revision;
                return Err(LoadError(format!(
                    "{} is of {found}, after {revision}",
                    object.key
                )));
            }
            if state.view.get(&object.key).is_some() {
                return Err(LoadError(format!("{} is stored twice", object.key)));
            }
            state.view.put(&Arc::new(object), None);
        }
        let view = &mut state.view;
        (view.revision, view.compacted, view.index, view.term) = (revision, compacted, index, term);
        Ok(state)
    }

    /// Applies the entry at `index` of `term`. Entries must arrive in order, but indexes may be skipped: Raft's own entries do
    /// not get here.
    pub fn apply(&mut self, index: LogIndex, term: Term, command: impl Into<Command>) -> Applied {
        assert!(
            index > self.view.index,
            "entry {index} again: {} is applied",
            self.view.index
        );
        assert!(
            term >= self.view.term,
            "term {term} after {}",
            self.view.term
        );
        (self.view.index, self.view.term) = (index, term);
        let before = self.view.revision;
        let mut events = Vec::new();
        let command: Command = command.into();
        let results = match command {
            Command::Batch { proposals } => proposals
                .into_iter()
                .map(|proposal| self.proposal(proposal, &mut events))
                .collect(),
            Command::Compact { below } => {
                self.compact(below);
                Vec::new()
            }
            Command::Configure { name, value } => {
                vec![vec![self.configure(name, value, &mut events)]]
            }
        };
        assert_eq!(
            self.view.revision,
            before + events.len() as u64,
            "one revision a write"
        );
        events
            .iter()
            .for_each(|event| self.rings.push(event.clone()));
        let (puts, deletes) = changes(&events);
        Applied {
            results,
            puts,
            deletes,
            origin: self.origin(),
            events,
        }
    }

    /// Where the state stands.
    pub fn origin(&self) -> Origin {
        let Snapshot {
            revision,
            compacted,
            index,
            term,
            ..
        } = self.view;
        Origin {
            revision,
            compacted,
            index,
            term,
        }
    }

    /// All objects as they are now.
    pub fn snapshot(&self) -> Snapshot {
        self.view.clone()
    }

    /// Events of a resource after a revision, oldest first, at most `max`.
    pub fn events_since(
        &self,
        resource: &str,
        after: Revision,
        max: usize,
    ) -> Result<Vec<Arc<Event>>, TooOld> {
        self.rings.since(resource, after, max)
    }

    /// A hash of the state. Replicas that have applied the same entries have the same hash.
    pub fn hash(&self) -> u64 {
        self.view.hash()
    }

    /// Checks all invariants of a state. This reads every object, so it is meant for tests and the simulation.
    pub fn validate(&self) -> Result<(), String> {
        self.view.validate()?;
        self.rings.validate(self.view.revision)
    }

    fn proposal(&mut self, proposal: Proposal, events: &mut Vec<Event>) -> Vec<OpResult> {
        let Proposal {
            ops, atomic, fence, ..
        } = proposal;
        let term = self.view.term;
        if fence.is_some_and(|fence| fence != term) {
            return vec![OpResult::Fenced { term }; ops.len()];
        }
        if atomic {
            return self.transaction(ops, events);
        }
        let apply = |op| {
            let verdict = self.judge(op);
            self.write(verdict, events)
        };
        ops.into_iter().map(apply).collect()
    }

    fn transaction(&mut self, ops: Vec<Op>, events: &mut Vec<Event>) -> Vec<OpResult> {
        let mut written = BTreeSet::new();
        let judge = |op: Op| {
            if op.writes() && !written.insert(op.key().clone()) {
                let current = self.view.get(op.key());
                return Verdict::Refuse(judge::conflict_with(current.as_deref()));
            }
            self.judge(op)
        };
        let verdicts: Vec<Verdict> = ops.into_iter().map(judge).collect();
        if verdicts
            .iter()
            .any(|verdict| matches!(verdict, Verdict::Refuse(_)))
        {
            let refuse = |verdict| match verdict {
                Verdict::Refuse(result) => result,
                _ => OpResult::Aborted,
            };
            return verdicts.into_iter().map(refuse).collect();
        }
        verdicts
            .into_iter()
            .map(|verdict| self.write(verdict, events))
            .collect()
    }

    fn write(&mut self, verdict: Verdict, events: &mut Vec<Event>) -> OpResult {
        let revision = self.view.revision + 1;
        let (kind, object, previous) = match verdict {
            Verdict::Keep(result) | Verdict::Refuse(result) => return result,
            Verdict::Create(draft) => (EventKind::Added, draft.at(revision, revision), None),
            Verdict::Update(draft, previous) => (
                EventKind::Modified,
                draft.at(revision, previous.created),
                Some(previous),
            ),
            Verdict::Delete(previous) => {
                (EventKind::Deleted, previous.at(revision), Some(previous))
            }
        };
        let object = Arc::new(object);
        match (kind, &previous) {
            (EventKind::Deleted, Some(previous)) => self.view.remove(previous),
            (_, previous) => self.view.put(&object, previous.as_deref()),
        }
        self.view.revision = revision;
        events.push(Event {
            revision,
            kind,
            object: Arc::clone(&object),
            previous,
        });
        OpResult::Done {
            revision,
            object: Some(object),
        }
    }

    fn compact(&mut self, below: Revision) {
        let compacted = below.saturating_sub(1).min(self.view.revision);
        if compacted > self.view.compacted {
            self.view.compacted = compacted;
            self.rings.compact(compacted);
        }
    }

    fn configure(&mut self, name: Arc<str>, bytes: Bytes, events: &mut Vec<Event>) -> OpResult {
        let key = Key::new(CONFIGURATION, "", name);
        let header = Header::default();
        let op = match self.view.get(&key) {
            None => Op::Create { key, header, bytes },
            Some(_) => Op::Update {
                key,
                pre: Precondition::NONE,
                header,
                bytes,
            },
        };
        let verdict = self.judge(op);
        self.write(verdict, events)
    }
}

/// The net effect of events: only the last event of each key counts.
fn changes(events: &[Event]) -> (Vec<Arc<Object>>, Vec<Key>) {
    let (mut puts, mut deletes) = (Vec::new(), Vec::new());
    let mut seen = BTreeSet::new();
    for event in events.iter().rev() {
        if seen.insert(&event.object.key) {
            match event.kind {
                EventKind::Deleted => deletes.push(event.object.key.clone()),
                EventKind::Added | EventKind::Modified => puts.push(Arc::clone(&event.object)),
            }
        }
    }
    (puts, deletes)
}

#[cfg(test)]
mod tests;
