//! Reads the versions of an object, and compares the current one with an earlier one.

use anyhow::{Context as _, Result};
use kontiki_base::status::Reason;
use kontiki_client::diff::Difference;
use kontiki_client::error::with_reason;
use kontiki_client::history::{ChangeType, History, Limits, ObjectRef};
use kontiki_client::objects::ObjectClient;

/// Reads a history that has at least one version. `title` names the object in the error if there is
/// none.
pub async fn read(objects: &ObjectClient, object_ref: &ObjectRef, title: &str) -> Result<History> {
    read_within(objects, object_ref, title, Limits::default()).await
}

/// Like [`read`], with other limits.
pub async fn read_within(
    objects: &ObjectClient,
    object_ref: &ObjectRef,
    title: &str,
    limits: Limits,
) -> Result<History> {
    let history = object_ref.history_within(objects, limits).await?;
    if history.versions.is_empty() {
        let place = match object_ref.namespace.as_str() {
            "" => String::new(),
            namespace => format!(" in the namespace {namespace}"),
        };
        let message =
            format!("{title} does not exist{place}, and the history has no version of it");
        return Err(with_reason(Reason::NotFound, message));
    }
    Ok(history)
}

/// The differences between a version and the one before it.
pub fn differences_at(history: &History, idx: usize) -> Vec<Difference> {
    let before = idx.checked_sub(1).map(|before| &history.versions[before]);
    before.map_or_else(Vec::new, |before| history.versions[idx].differences(before))
}

/// What has happened to an object between two revisions.
pub struct Comparison {
    pub from: u64,
    pub to: u64,
    /// `Changed` unless the object exists at only one of the revisions.
    pub change: ChangeType,
    pub differences: Vec<Difference>,
}

impl Comparison {
    /// Compares the current version with that at a revision, by default with the previous one.
    pub fn new(history: &History, revision: Option<u64>) -> Result<Self> {
        let (current, older) = history.current_and_older();
        let earlier = match revision {
            Some(revision) => history.at(revision)?,
            None => older.last().context("the object has no earlier version")?,
        };
        let change = match (earlier.change, current.change) {
            (ChangeType::Deleted, ChangeType::Deleted) => ChangeType::Changed,
            (_, ChangeType::Deleted) => ChangeType::Deleted,
            (ChangeType::Deleted, _) => ChangeType::Created,
            _ => ChangeType::Changed,
        };
        Ok(Self {
            from: earlier.revision,
            to: current.revision,
            change,
            differences: current.differences(earlier),
        })
    }
}
