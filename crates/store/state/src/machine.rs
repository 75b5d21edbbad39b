//! Applies log entries to the state, as a pure function of both.
//!
//! All operations of a transaction are checked before the first is applied, so a failed transaction
//! has changed nothing, and there is nothing to roll back. Each write gets the next revision.

mod evaluate;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_base::resources::ResourceId;

use self::evaluate::Effect;
use crate::command::CONFIGURATION;
use crate::history::{Attributions, Change, Ledger};
use crate::ring::Rings;
use crate::{
    Command, Event, EventKind, Header, Key, LogIndex, Object, Op, OpResult, Precondition, Proposal,
    Revision, Snapshot, Term, TooOld,
};

/// The replicated state machine.
#[derive(Debug, Default)]
pub struct State {
    pub(crate) current: Snapshot,
    pub(crate) rings: Rings,
    ledger: Ledger,
}

/// The position of a state, which storage saves together with the objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StatePosition {
    /// The revision of the last write.
    pub revision: Revision,
    /// Events up to this revision were deleted by a `Compact` command.
    pub compacted: Revision,
    /// The last applied log index.
    pub index: LogIndex,
    /// The term of that entry.
    pub term: Term,
}

/// The effects of an entry.
#[derive(Debug, Default)]
pub struct Applied {
    /// The results of each proposal, by operation. Empty for `Compact`; a single one for
    /// `Configure`.
    pub results: Vec<Vec<OpResult>>,
    /// Objects to store: the latest revision of each object that was written and still exists, and
    /// new records of the history.
    pub puts: Vec<Arc<Object>>,
    /// Keys to delete: objects and records that no longer exist.
    pub deletes: Vec<Key>,
    /// The position after this entry, which storage must save atomically with the objects.
    pub position: StatePosition,
    /// The events of this entry, in order.
    pub(crate) events: Vec<Event>,
    /// The keys that transactions failed to write because a precondition did not hold.
    pub(crate) conflicts: Vec<Key>,
}

/// Stored objects that contradict each other.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("stored objects are inconsistent: {0}")]
pub struct LoadError(pub String);

impl State {
    pub fn new() -> Self {
        Self::default()
    }

    /// Builds a state from stored objects, including the records of the history. There are no
    /// events before its revision.
    pub fn load(
        position: StatePosition,
        objects: impl IntoIterator<Item = Object>,
    ) -> Result<Self, LoadError> {
        let mut state = Self { rings: Rings::starting_at(position.revision), ..Self::default() };
        let StatePosition { revision, compacted, index, term } = position;
        if compacted > revision {
            return Err(LoadError(format!(
                "compacted revision {compacted} is after the current revision {revision}"
            )));
        }
        for object in objects {
            if object.revision > revision {
                let found = object.revision;
                return Err(LoadError(format!(
                    "{} has revision {found}, which is after {revision}",
                    object.key
                )));
            }
            if Change::is_record(&object) {
                let change =
                    Change::from_record(object).map_err(|error| LoadError(error.to_string()))?;
                state.ledger.insert(&mut state.current, change);
                continue;
            }
            if state.current.get(&object.key).is_some() {
                return Err(LoadError(format!("{} is stored twice", object.key)));
            }
            state.current.put(&Arc::new(object), None);
        }
        let current = &mut state.current;
        (current.revision, current.compacted, current.index, current.term) =
            (revision, compacted, index, term);
        Ok(state)
    }

    /// Applies the entry at `index` of `term`. Entries must arrive in order, but indexes may be
    /// skipped: Raft's own entries do not get here.
    pub fn apply(&mut self, index: LogIndex, term: Term, command: impl Into<Command>) -> Applied {
        assert!(
            index > self.current.index,
            "entry {index} is applied again: the state is at {}",
            self.current.index
        );
        assert!(term >= self.current.term, "term went back to {term} from {}", self.current.term);
        (self.current.index, self.current.term) = (index, term);
        let before = self.current.revision;
        let mut events = Vec::new();
        let mut conflicts = Vec::new();
        let command: Command = command.into();
        let results = match command {
            Command::Batch { proposals } => {
                let apply = |proposal| self.proposal(proposal, &mut events, &mut conflicts);
                proposals.into_iter().map(apply).collect()
            }
            Command::Compact { below } => {
                self.compact(below);
                Vec::new()
            }
            Command::Configure { name, value } => {
                vec![vec![self.configure(name, value, &mut events)]]
            }
        };
        assert_eq!(
            self.current.revision,
            before + events.len() as u64,
            "each write must take exactly one revision"
        );
        events.iter().for_each(|event| self.rings.push(event.clone()));
        let (mut puts, mut deletes) = changes(&events);
        for (key, record) in self.ledger.take_unsaved() {
            match record {
                Some(record) => puts.push(record),
                None => deletes.push(key),
            }
        }
        Applied { results, puts, deletes, position: self.position(), events, conflicts }
    }

    pub fn position(&self) -> StatePosition {
        let Snapshot { revision, compacted, index, term, .. } = self.current;
        StatePosition { revision, compacted, index, term }
    }

    /// A snapshot of all objects; cheap.
    pub fn snapshot(&self) -> Snapshot {
        self.current.clone()
    }

    /// Events of a resource after a revision, oldest first, at most `max`.
    pub fn events_since(
        &self,
        resource: &ResourceId,
        after: Revision,
        max: usize,
    ) -> Result<Vec<Arc<Event>>, TooOld> {
        self.rings.since(resource, after, max)
    }

    /// A hash of the state. Replicas that have applied the same entries have the same hash.
    pub fn hash(&self) -> u64 {
        self.current.hash()
    }

    /// Checks all invariants of a state. This reads every object, so it is meant for tests and the
    /// simulation.
    pub fn validate(&self) -> Result<(), String> {
        self.current.validate()?;
        self.rings.validate(self.current.revision)
    }

    fn proposal(
        &mut self,
        proposal: Proposal,
        events: &mut Vec<Event>,
        conflicts: &mut Vec<Key>,
    ) -> Vec<OpResult> {
        let Proposal { ops, atomic, fence, .. } = proposal;
        let term = self.current.term;
        if fence.is_some_and(|fence| fence != term) {
            return vec![OpResult::Fenced { term }; ops.len()];
        }
        let attributions = Attributions::of(&ops);
        if atomic {
            return self.transaction(ops, &attributions, events, conflicts);
        }
        let apply = |op| {
            let effect = self.evaluate(op);
            self.write(effect, &attributions, events)
        };
        ops.into_iter().map(apply).collect()
    }

    fn transaction(
        &mut self,
        ops: Vec<Op>,
        attributions: &Attributions,
        events: &mut Vec<Event>,
        conflicts: &mut Vec<Key>,
    ) -> Vec<OpResult> {
        let mut written = BTreeSet::new();
        let evaluate = |op: Op| {
            if op.writes() && !written.insert(op.key().clone()) {
                let current = self.current.get(op.key());
                return Effect::Fail(evaluate::duplicate_write(current.as_deref()));
            }
            self.evaluate(op)
        };
        let effects: Vec<Effect> = ops.into_iter().map(evaluate).collect();
        if effects.iter().any(|effect| matches!(effect, Effect::Fail(_))) {
            if effects.iter().any(|it| matches!(it, Effect::Fail(OpResult::Conflict { .. }))) {
                conflicts.extend(written);
            }
            let to_result = |effect| match effect {
                Effect::Fail(result) => result,
                _ => OpResult::Aborted,
            };
            return effects.into_iter().map(to_result).collect();
        }
        effects.into_iter().map(|effect| self.write(effect, attributions, events)).collect()
    }

    fn write(
        &mut self,
        effect: Effect,
        attributions: &Attributions,
        events: &mut Vec<Event>,
    ) -> OpResult {
        let revision = self.current.revision + 1;
        let (kind, object, previous) = match effect {
            Effect::Keep(result) | Effect::Fail(result) => return result,
            Effect::Expire(before_unix_ms) => {
                self.ledger.expire(&mut self.current, before_unix_ms);
                return self.done_without_object();
            }
            Effect::Create(draft) => {
                (EventKind::Added, draft.into_object(revision, revision), None)
            }
            Effect::Update(draft, previous) => {
                (EventKind::Modified, draft.into_object(revision, previous.created), Some(previous))
            }
            Effect::Delete(previous) => {
                (EventKind::Deleted, previous.with_revision(revision), Some(previous))
            }
        };
        let attribution = attributions.find(&object.key);
        let creator = match (&previous, attribution) {
            (None, attribution) => attribution.map(|it| Arc::clone(&it.user)),
            (Some(previous), None) => previous.creator.clone(),
            (Some(_), Some(_)) => None,
        };
        let object = Arc::new(object.with_creator(creator));
        match (kind, &previous) {
            (EventKind::Deleted, Some(previous)) => self.current.remove(previous),
            (_, previous) => self.current.put(&object, previous.as_deref()),
        }
        self.current.revision = revision;
        let event = Event { revision, kind, object: Arc::clone(&object), previous };
        if let Some(attribution) = attribution {
            self.ledger.record(&mut self.current, attribution, &event);
        }
        events.push(event);
        OpResult::Done { revision, object: Some(object) }
    }

    fn compact(&mut self, below: Revision) {
        let compacted = below.saturating_sub(1).min(self.current.revision);
        if compacted > self.current.compacted {
            self.current.compacted = compacted;
            self.rings.compact(compacted);
        }
    }

    fn configure(&mut self, name: Arc<str>, bytes: Bytes, events: &mut Vec<Event>) -> OpResult {
        let key = Key::new(CONFIGURATION, "", name);
        let header = Header::default();
        let op = match self.current.get(&key) {
            None => Op::Create { key, header, bytes },
            Some(_) => Op::Update { key, pre: Precondition::NONE, header, bytes },
        };
        let effect = self.evaluate(op);
        self.write(effect, &Attributions::default(), events)
    }
}

/// The net effect of events: only the last event of each key counts.
fn changes(events: &[Event]) -> (Vec<Arc<Object>>, Vec<Key>) {
    let mut puts = Vec::new();
    let mut deletes = Vec::new();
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
