//! Records the import in annotations of each copy, and decides from them what a later run does with
//! the copy.
//!
//! A copy is created with [`SOURCE_UID`] and [`SOURCE_DIGEST`]. It gets [`COPY_DIGEST`] together
//! with its owners and field managers, so a copy without it belongs to an interrupted import. Such
//! a copy counts as edited unless it is exactly what was sent.

use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};

use crate::object::{JOB, Object, members};
use crate::portable::portable;

/// The UID of the original.
pub const SOURCE_UID: &str = "import.kontiki.io/source-uid";
/// The digest of what was imported. Another digest means that the original has changed.
pub const SOURCE_DIGEST: &str = "import.kontiki.io/source-digest";
/// The digest of the copy as it was stored. Another digest means that it was edited.
pub const COPY_DIGEST: &str = "import.kontiki.io/copy-digest";
/// Marks a new copy that gets the original's status. It is removed when [`COPY_DIGEST`] is added.
pub const STATUS_PENDING: &str = "import.kontiki.io/status-pending";
/// Marks a claim whose files have been copied.
pub const DATA_COPIED: &str = "import.kontiki.io/data-copied";
const DIGEST_BYTES: usize = 16;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    Create,
    Update,
    /// Completes a copy that an interrupted import has created.
    Resume,
    Unchanged,
    /// Leaves an object alone that differs from the original.
    Keep(Conflict),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Conflict {
    NotImported,
    Edited,
    /// The original Job has finished since it was imported.
    JobFinished,
    /// The original was scaled to zero or suspended, as users do when they switch over.
    Stopped,
}

impl Action {
    pub fn writes(self) -> bool {
        matches!(self, Self::Create | Self::Update | Self::Resume)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Update => "update",
            Self::Resume => "resume",
            Self::Unchanged => "unchanged",
            Self::Keep(_) => "keep",
        }
    }

    /// Decides what to do about the object that the target has in the place of `desired`.
    pub fn decide(desired: &Value, source_uid: &str, existing: &Object, overwrites: bool) -> Self {
        let is_copy = existing.annotation(SOURCE_UID) == Some(source_uid);
        let recorded = existing.annotation(COPY_DIGEST);
        let is_current =
            is_copy && existing.annotation(SOURCE_DIGEST) == Some(digest(desired).as_str());
        let is_edited = recorded
            .or(existing.annotation(SOURCE_DIGEST))
            .is_some_and(|it| it != copy_digest(existing));
        let is_equivalent = contains(&existing.json, desired);
        if is_current && recorded.is_none() {
            Self::Resume
        } else if (is_current && !is_edited) || (is_equivalent && (!is_copy || is_edited)) {
            Self::Unchanged
        } else if existing.kind() == JOB
            && existing.spec()["managedBy"] != desired["spec"]["managedBy"]
        {
            Self::Keep(if is_copy { Conflict::JobFinished } else { Conflict::NotImported })
        } else if is_copy && !overwrites && is_stopped(desired) && !is_stopped(&existing.json) {
            Self::Keep(Conflict::Stopped)
        } else if overwrites || (is_copy && !is_edited) || existing.is_plain_default_account() {
            Self::Update
        } else {
            Self::Keep(if is_copy { Conflict::Edited } else { Conflict::NotImported })
        }
    }
}

fn is_stopped(workload: &Value) -> bool {
    workload["spec"]["replicas"] == 0 || workload["spec"]["suspend"] == true
}

pub fn digest(json: &Value) -> String {
    hex::encode(&Sha256::digest(json.to_string())[..DIGEST_BYTES])
}

pub fn copy_digest(copy: &Object) -> String {
    digest(&portable(copy))
}

/// Whether `whole` has every value of `part`. It may have more fields, such as defaults.
fn contains(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        (_, Value::Object(fields)) => fields.iter().all(|(name, it)| contains(&whole[name], it)),
        (Value::Array(whole), Value::Array(part)) => {
            whole.len() == part.len() && whole.iter().zip(part).all(|(a, b)| contains(a, b))
        }
        (Value::Null, Value::Array(part)) => part.is_empty(),
        _ => whole == part,
    }
}

/// The JSON merge patch that turns `from` into `to`.
pub fn merge_patch(from: &Value, to: &Value) -> Value {
    if !from.is_object() || !to.is_object() {
        return to.clone();
    }
    let removed = members(from).filter(|(name, _)| to.get(name.as_str()).is_none());
    let changed = members(to).filter(|(name, value)| from[name.as_str()] != **value);
    let mut patch: Map<String, Value> =
        removed.map(|(name, _)| (name.clone(), Value::Null)).collect();
    patch.extend(changed.map(|(name, value)| (name.clone(), merge_patch(&from[name], value))));
    Value::Object(patch)
}
