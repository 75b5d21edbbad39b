//! The history of changes: who updated or deleted an object, when, and what it contained before and
//! after.
//!
//! A write is recorded if its proposal has an [`Attribution`] for it. The contents come from the
//! state, so the log only grows by a name and a time. A creation gets no record: its user is kept
//! in the object itself, as [`Object::creator`].
//!
//! Each [`Change`] is stored as an object of the changed resource, in a namespace that no client
//! can name. So it is persisted, sent in snapshots, archived and encrypted exactly like the object
//! that it describes. It takes no revision, causes no event, and appears in no list.
//!
//! All replicas must keep the same changes. The limits below and the rules in `ledger` are
//! therefore part of the data format.

mod ledger;

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use kontiki_base::resources::ResourceId;
use serde::{Deserialize, Serialize};

pub(crate) use self::ledger::Ledger;
use crate::{DecodeError, Header, Key, Object, Op, Revision, Snapshot, strings, wire};

/// The size limit of the objects that are recorded when their namespace or CustomResourceDefinition
/// is deleted. It also limits the time to apply that log entry.
pub const CONTENTS_BYTES: usize = 32 << 20;
/// The size of a change in addition to its record: its keys and its index entries.
const OVERHEAD_BYTES: usize = 1024;
/// The prefix that turns an object's namespace into the namespace of its records.
const RECORD_PREFIX: &str = "history/";

/// The user and the time of a write in the same proposal. Persisted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attribution {
    /// The object that is written.
    pub key: Key,
    #[serde(deserialize_with = "strings::interned")]
    pub user: Arc<str>,
    pub unix_ms: u64,
    /// The objects that will be deleted along with this one, if the write is a deletion. They are
    /// recorded in this order.
    pub contents: Vec<Scope>,
}

/// Objects of one resource. Persisted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    #[serde(deserialize_with = "strings::resource")]
    pub resource: ResourceId,
    /// `None` for all namespaces.
    pub namespace: Option<Arc<str>>,
    /// Whether objects that have an owner are included.
    pub includes_owned: bool,
}

/// What a change did. Persisted: only append variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeKind {
    Updated,
    /// The object was removed, or marked for removal.
    Deleted {
        /// The number of objects that it contained, whether or not they could all be recorded.
        n_contents: u64,
    },
    /// The object's namespace or CustomResourceDefinition was deleted, by the change that has the
    /// same revision.
    DeletedWithContainer,
}

/// One recorded change of one object.
#[derive(Debug)]
pub struct Change {
    pub key: Key,
    pub revision: Revision,
    pub unix_ms: u64,
    pub user: Arc<str>,
    pub kind: ChangeKind,
    /// The revision at which the object was created.
    pub created: Revision,
    /// Who created the object, if this is its first recorded change.
    pub creator: Option<Arc<str>>,
    record: Arc<Object>,
}

/// The content of a record. The record's header is empty. Its revision is the revision of the
/// change, and its creator is the user who made the change.
#[derive(Serialize, Deserialize)]
struct Body {
    unix_ms: u64,
    kind: ChangeKind,
    created: Revision,
    creator: Option<Arc<str>>,
    revision_before: Revision,
    before: Bytes,
    after: Option<Bytes>,
}

impl Attribution {
    /// Upper bound of the encoded size, without the key.
    pub(crate) fn size_bytes(&self) -> usize {
        let scope_bytes =
            |it: &Scope| it.resource.len() + it.namespace.as_deref().map_or(0, str::len) + 8;
        self.user.len() + self.contents.iter().map(scope_bytes).sum::<usize>()
    }
}

/// The attributions of one proposal, sorted by key.
#[derive(Default)]
pub(crate) struct Attributions(Vec<Attribution>);

impl Attributions {
    pub(crate) fn of(ops: &[Op]) -> Self {
        let attributions = ops.iter().filter_map(|op| match op {
            Op::Attribute(attribution) => Some(attribution.clone()),
            _ => None,
        });
        let mut attributions: Vec<_> = attributions.collect();
        attributions.sort_by(|a, b| a.key.cmp(&b.key));
        Self(attributions)
    }

    pub(crate) fn find(&self, key: &Key) -> Option<&Attribution> {
        let idx = self.0.partition_point(|it| it.key < *key);
        self.0.get(idx).filter(|it| it.key == *key)
    }
}

impl Change {
    fn new(
        by: &Attribution,
        revision: Revision,
        kind: ChangeKind,
        before: &Object,
        after: Option<&Object>,
    ) -> Self {
        let body = Body {
            unix_ms: by.unix_ms,
            kind,
            created: before.created,
            creator: before.creator.clone(),
            revision_before: before.revision,
            before: before.bytes(),
            after: after.map(Object::bytes),
        };
        let size_bytes = before.size_bytes() + after.map_or(0, Object::size_bytes);
        let bytes = wire::encode(&body, size_bytes + 64).into();
        let key = before.key.clone();
        let record_key = Key::new(
            key.resource.clone(),
            format!("{RECORD_PREFIX}{}", key.namespace),
            format!("{}/{revision}", key.name),
        );
        let record = Object::record(record_key, revision, bytes, after.unwrap_or(before))
            .with_creator(Some(Arc::clone(&by.user)));
        Self::from_parts(key, Arc::clone(&by.user), body, record)
    }

    /// Whether a stored object is the record of a change.
    pub(crate) fn is_record(object: &Object) -> bool {
        object.key.namespace.starts_with(RECORD_PREFIX)
    }

    pub(crate) fn from_record(record: Object) -> Result<Self, DecodeError> {
        let namespace = record.key.namespace.strip_prefix(RECORD_PREFIX);
        let name = record.key.name.rsplit_once('/');
        let (Some(namespace), Some((name, _)), Some(user)) = (namespace, name, &record.creator)
        else {
            let reason = format!("{} is not the record of a change", record.key);
            return Err(DecodeError::Invalid(reason));
        };
        let key = Key::new(record.key.resource.clone(), namespace, name);
        let user = Arc::clone(user);
        let body = wire::decode(&record.bytes())?;
        Ok(Self::from_parts(key, user, body, record))
    }

    fn from_parts(key: Key, user: Arc<str>, body: Body, record: Object) -> Self {
        Self {
            key,
            revision: record.revision,
            unix_ms: body.unix_ms,
            user,
            kind: body.kind,
            created: body.created,
            creator: body.creator,
            record: Arc::new(record),
        }
    }

    /// The object before the change and, unless it was deleted, after it. Their headers are empty.
    pub fn objects(&self) -> (Object, Option<Object>) {
        let body: Body = wire::decode(&self.record.bytes()).expect("the record was decoded before");
        let object = |revision, bytes| {
            let key = self.key.clone();
            let header = Header::default();
            Object::new(key, revision, self.created, header, bytes)
        };
        (
            object(body.revision_before, body.before).with_creator(body.creator),
            body.after.map(|bytes| object(self.revision, bytes)),
        )
    }

    /// The size that counts against `CHANGE_HISTORY_BYTES`.
    pub fn size_bytes(&self) -> usize {
        self.record.size_bytes() + OVERHEAD_BYTES
    }

    /// The form in which the change is stored.
    pub fn record(&self) -> &Arc<Object> {
        &self.record
    }
}

impl Snapshot {
    /// All recorded changes, by object and revision.
    pub fn changes(&self) -> impl Iterator<Item = &Arc<Change>> {
        self.changes.values()
    }

    /// The recorded changes of one object, oldest first.
    pub fn changes_of(&self, key: &Key) -> impl Iterator<Item = &Arc<Change>> + use<'_> {
        let first = Bound::Included((key.clone(), 0));
        let last = Bound::Included((key.clone(), Revision::MAX));
        self.changes.range((first, last)).map(|(_, change)| change)
    }

    /// Everything that storage holds: all objects, and the records of all changes.
    pub fn stored(&self) -> impl Iterator<Item = &Arc<Object>> {
        self.objects().chain(self.changes().map(|it| it.record()))
    }
}

#[cfg(test)]
mod tests;
