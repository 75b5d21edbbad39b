//! Decides the effect of each operation before anything is written.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::State;
use crate::{Header, Key, Object, Op, OpResult, Precondition, Revision, Snapshot};

/// An object that has no revision yet.
pub(super) struct Draft {
    key: Key,
    header: Header,
    bytes: Bytes,
}

/// The effect of an operation.
pub(super) enum Effect {
    Create(Draft),
    Update(Draft, Arc<Object>),
    Delete(Arc<Object>),
    /// Removes the changes from before this time from the history.
    Expire(u64),
    Keep(OpResult),
    Fail(OpResult),
}

impl Draft {
    pub(super) fn into_object(self, revision: Revision, created: Revision) -> Object {
        Object::stored(self.key, revision, created, self.header, self.bytes)
    }
}

impl State {
    /// Decides the effect of an operation without changing anything.
    pub(super) fn evaluate(&self, op: Op) -> Effect {
        match op {
            Op::Attribute(_) => return Effect::Keep(self.done_without_object()),
            Op::Expire { before_unix_ms } => return Effect::Expire(before_unix_ms),
            _ => {}
        }
        let current = match check_preconditions(&op, self.current.get(op.key())) {
            Ok(current) => current,
            Err(refusal) => return Effect::Fail(refusal),
        };
        match (op, current) {
            (Op::Create { key, header, bytes }, None) => {
                Effect::Create(Draft { key, header, bytes })
            }
            (Op::Update { mut header, bytes, .. }, Some(current)) => {
                if header == current.header && current.has_bytes(&bytes) {
                    return Effect::Keep(done(&current));
                }
                // Reuse the unchanged parts. New copies would leave the old ones to be freed with
                // the history, which fragments the memory between stored objects.
                let key = current.key.clone();
                header.uid = Arc::clone(&current.header.uid);
                if header.labels == current.header.labels {
                    header.labels = Arc::clone(&current.header.labels);
                }
                Effect::Update(Draft { key, header, bytes }, current)
            }
            (Op::Delete { .. }, Some(current)) => Effect::Delete(current),
            (_, Some(current)) => Effect::Keep(done(&current)),
            (_, None) => Effect::Fail(OpResult::NotFound),
        }
    }

    /// The result of an operation on the history.
    pub(super) fn done_without_object(&self) -> OpResult {
        OpResult::Done { revision: self.current.revision, object: None }
    }
}

impl Snapshot {
    /// Dry-runs `ops` as a transaction. Returns the index and the result of the first operation
    /// that would fail.
    pub fn first_failure(&self, ops: &[Op]) -> Option<(usize, OpResult)> {
        let mut written = BTreeSet::new();
        ops.iter().enumerate().find_map(|(idx, op)| {
            let current = self.get(op.key());
            if op.writes() && !written.insert(op.key()) {
                return Some((idx, duplicate_write(current.as_deref())));
            }
            check_preconditions(op, current).err().map(|refusal| (idx, refusal))
        })
    }
}

/// The stored object that an operation refers to, or the reason why the operation fails.
fn check_preconditions(
    op: &Op,
    current: Option<Arc<Object>>,
) -> Result<Option<Arc<Object>>, OpResult> {
    let (current, pre) = match (op, current) {
        (Op::Create { .. }, None) | (Op::Attribute(_) | Op::Expire { .. }, _) => return Ok(None),
        (Op::Create { header, .. }, Some(current)) if header.uid == current.header.uid => {
            return Ok(Some(current)); // A retry of the same creation.
        }
        (Op::Create { .. }, Some(current)) => {
            let current = current.revision;
            return Err(OpResult::AlreadyExists { current });
        }
        (_, None) => return Err(OpResult::NotFound),
        (
            Op::Update { pre, .. } | Op::Delete { pre, .. } | Op::Check { pre, .. },
            Some(current),
        ) => (current, pre),
    };
    if let Some(conflict) = conflict(pre, &current) {
        return Err(conflict);
    }
    match op {
        Op::Update { header, .. } if header.uid != current.header.uid => {
            Err(OpResult::Conflict { current: current.revision, uid_mismatch: true })
        }
        Op::Check { not_deleting: true, .. } if current.header.deleting => Err(OpResult::Deleting),
        _ => Ok(Some(current)),
    }
}

/// The result for a second write to the same key within one transaction.
pub(super) fn duplicate_write(current: Option<&Object>) -> OpResult {
    OpResult::Conflict { current: current.map_or(0, |object| object.revision), uid_mismatch: false }
}

fn done(object: &Arc<Object>) -> OpResult {
    OpResult::Done { revision: object.revision, object: Some(Arc::clone(object)) }
}

fn conflict(pre: &Precondition, current: &Object) -> Option<OpResult> {
    let uid_mismatch = pre.uid.as_ref().is_some_and(|uid| *uid != current.header.uid);
    let other_revision = pre.revision.is_some_and(|revision| revision != current.revision);
    (uid_mismatch || other_revision)
        .then_some(OpResult::Conflict { current: current.revision, uid_mismatch })
}
