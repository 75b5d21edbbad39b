//! Rolls back a failed release, which is the set of writes that one command made with
//! `--rollback-on-failure`. Unlike a plain `apply`, a release may delete objects, and may write one
//! object several times. The application also keeps serving during the rollback, so the order of
//! the steps matters.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use kontiki_apimachinery::meta::Meta;
use kontiki_base::retry::Policy;
use kontiki_base::status::Reason;
use kontiki_client::error::reason_of;
use kontiki_client::history::{ChangeType, ObjectRef, Origin, Version, content_of};
use kontiki_client::json::text;
use kontiki_client::objects::ObjectClient;
use serde_json::Value;

use super::{
    MAX_ATTEMPTS, Merge, RollbackOptions, RollbackOutcome, RollbackStep, Undoer, changed_object,
    find_changes,
};
use crate::apply::target::escape;
use crate::undo::data::{DataGuard, holds_data};
use crate::undo::marks::{self, LONG_RUNNING};
use crate::undo::{ApplyId, Revisions, recreate};
use crate::workload::{Status, is_workload};

const DELETION_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The state of an object before and after a write. A field is `None` if the object did not exist
/// at that time.
#[derive(Clone)]
pub(crate) struct Write {
    pub before: Option<Value>,
    pub after: Option<Value>,
}

/// An object that a release has written.
#[derive(Clone)]
pub(crate) struct Changed {
    pub path: String,
    /// The name of the object in messages, such as `deployments/web`.
    pub title: String,
    /// The release's writes to the object, oldest first. The list is never empty.
    writes: Vec<Write>,
}

/// The last two segments of an object's path.
pub(crate) fn title_of(path: &str) -> String {
    let start = path.rmatch_indices('/').nth(1).map_or(0, |(idx, _)| idx + 1);
    percent_encoding::percent_decode_str(&path[start..]).decode_utf8_lossy().into_owned()
}

/// Takes the change from `before` to `after` out of `object`, even where the object has been
/// changed again since.
pub(crate) fn take_back_change(object: &mut Value, before: &Value, after: &Value) {
    Merge::default().take_back(object, &content_of(before), &content_of(after), "");
}

impl Changed {
    /// The change that has turned `before` into `after`; `None` if they have the same content. A
    /// Job cannot be updated, so one with another UID counts as deleted and created again.
    pub fn between(path: &str, before: Option<Value>, after: Option<Value>) -> Option<Self> {
        let is_replaced = match (&before, &after) {
            (Some(before), Some(after)) => {
                before["kind"] == "Job" && Meta::new(before).uid() != Meta::new(after).uid()
            }
            _ => false,
        };
        let writes = if is_replaced {
            vec![Write { before, after: None }, Write { before: None, after }]
        } else if before.as_ref().map(content_of) == after.as_ref().map(content_of) {
            return None;
        } else {
            vec![Write { before, after }]
        };
        Some(Self { path: path.to_owned(), title: title_of(path), writes })
    }

    pub fn add(changes: &mut Vec<Self>, path: &str, write: Write) {
        match changes.iter_mut().find(|it| it.path == path) {
            Some(change) => change.writes.push(write),
            None => {
                let title = title_of(path);
                let path = path.to_owned();
                changes.push(Self { path, title, writes: vec![write] });
            }
        }
    }

    /// Reads the changes of a release from the history. Also returns the revisions that the history
    /// lacks.
    pub async fn from_history(
        objects: &ObjectClient,
        id: &ApplyId,
    ) -> Result<(Vec<Self>, Revisions)> {
        let mut changes = Vec::new();
        let mut missing = id.revisions.clone();
        for change in find_changes(objects, id).await?.iter().rev() {
            let Some(object_ref) = changed_object(objects, change) else { continue };
            let history = object_ref.history(objects).await?;
            let versions = &history.versions;
            let Some(idx) = versions.iter().position(|it| it.revision == change.revision) else {
                // A write that changed no content has no version of its own in the history. Its
                // revision does not count as missing.
                if history.n_omitted == 0 && super::has_older(&history, change) {
                    missing.0.remove(&change.revision);
                }
                continue;
            };
            let existing =
                |it: &Version| (it.change != ChangeType::Deleted).then(|| it.object.clone());
            let before = versions[..idx].last().and_then(existing);
            if before.is_some() == (change.change == ChangeType::Created) {
                continue;
            }
            let path = object_ref.resource.path(&change.namespace, &escape(&change.name));
            Self::add(&mut changes, &path, Write { before, after: existing(&versions[idx]) });
            missing.0.remove(&change.revision);
        }
        Ok((changes, missing))
    }

    /// The object before the release.
    pub fn original(&self) -> Option<&Value> {
        self.writes.first()?.before.as_ref()
    }

    /// The object as the release has left it.
    pub fn last(&self) -> Option<&Value> {
        self.writes.last()?.after.as_ref()
    }

    fn any(&self) -> &Value {
        self.original().or(self.last()).unwrap_or(&Value::Null)
    }

    pub fn kind(&self) -> &str {
        text(&self.any()["kind"])
    }

    /// Whether the release has neither created nor deleted the object.
    fn is_update(&self) -> bool {
        self.writes.iter().all(|it| it.before.is_some() && it.after.is_some())
    }

    /// Whether the rollback restores the original object. Objects that hold data, such as claims,
    /// are left alone. A Job is only restored if it was still running a long-lived service.
    pub fn is_restorable(&self) -> bool {
        let Some(original) = self.original().filter(|it| !holds_data(it)) else {
            return false;
        };
        let status = Status::of(original);
        let has_ended = ["Complete", "Failed"].iter().any(|it| status.true_condition(it).is_some());
        let mut versions = [original].into_iter().chain(self.last());
        let is_service = versions.any(|it| Meta::new(it).annotation(LONG_RUNNING).is_some());
        self.kind() != "Job" || is_service && !has_ended
    }

    /// The image tag of the original object, if the release has moved that tag to another image.
    pub fn lost_image(&self) -> Option<&str> {
        marks::lost_image(self.original()?, self.last()?)
    }

    /// Returns the content of `last` with the release's writes undone. Unlike the original object,
    /// the result keeps the changes that other clients made between those writes.
    fn without_writes(&self, last: &Value) -> Value {
        let mut content = content_of(last);
        for Write { before, after } in self.writes.iter().rev() {
            if let (Some(before), Some(after)) = (before, after) {
                take_back_change(&mut content, before, after);
            }
        }
        content
    }
}

pub(crate) struct ReleaseUndoer<'a> {
    undoer: Undoer<'a>,
    changes: &'a [Changed],
    /// How long the pods of a deleted workload may take to stop.
    timeout: Duration,
    /// For each namespace, the title of a workload that could not be rolled back.
    kept_workloads: BTreeMap<String, String>,
}

impl<'a> ReleaseUndoer<'a> {
    pub fn new(objects: &'a ObjectClient, changes: &'a [Changed], timeout: Duration) -> Self {
        let options = RollbackOptions::default();
        let guard = DataGuard::new(objects);
        let undoer = Undoer { objects, options, is_dry_run: false, is_release: true, guard };
        Self { undoer, changes, timeout, kept_workloads: BTreeMap::new() }
    }

    /// Restores the objects that pods read when they start. Call this first, so that the pods of
    /// the restored workloads do not get the configuration of the failed release.
    pub async fn restore_configuration(&mut self, mut report: impl FnMut(&Changed, RollbackStep)) {
        for change in self.changes.iter().filter(|it| is_configuration(it)) {
            report(change, self.undo(change).await);
        }
    }

    /// Takes back all other changes.
    pub async fn restore_workloads(&mut self, mut report: impl FnMut(&Changed, RollbackStep)) {
        let rest = self.changes.iter().filter(|it| !is_configuration(it));
        let (updated, rest): (Vec<_>, Vec<_>) = rest.partition(|it| it.is_update());
        let (mut created, deleted): (Vec<_>, Vec<_>) =
            rest.into_iter().partition(|it| it.original().is_none());
        // The objects that the release created are deleted before the objects that it deleted are
        // restored, because both may need the same ports and volumes.
        //
        // New workloads are deleted first: if a workload cannot be deleted, the objects that it may
        // need are kept too. The other new objects are deleted newest first, so that each object is
        // deleted before its namespace and its CustomResourceDefinition.
        created.sort_by_key(|it| is_workload(it.any()));
        for change in updated.into_iter().chain(created.into_iter().rev()).chain(deleted) {
            report(change, self.undo(change).await);
        }
    }

    async fn undo(&mut self, change: &Changed) -> RollbackStep {
        let mut attempts = Policy::attempts(MAX_ATTEMPTS).start();
        attempts.next().await;
        let outcome = loop {
            match self.attempt(change).await {
                Ok(outcome) => break outcome,
                Err(it) if reason_of(&it) == Reason::Conflict && attempts.next().await => {}
                Err(error) => break RollbackOutcome::Failed(format!("{error:#}")),
            }
        };
        let namespace = Meta::new(change.any()).namespace().to_owned();
        let stays = matches!(
            outcome,
            RollbackOutcome::Kept(_) | RollbackOutcome::Conflict(_) | RollbackOutcome::Failed(_)
        );
        if stays && change.last().is_some_and(is_workload) {
            self.kept_workloads.insert(namespace.clone(), change.title.clone());
        }
        RollbackStep { namespace, object: change.title.clone(), outcome }
    }

    async fn attempt(&mut self, change: &Changed) -> Result<RollbackOutcome> {
        if change.original().is_some_and(holds_data) {
            return Ok(RollbackOutcome::Kept("volumes are not rolled back".to_owned()));
        }
        if change.original().is_none()
            && let Some(created) = change.last().filter(|it| !is_workload(it))
            && let Some(workload) = self.kept_workloads.get(Meta::new(created).namespace())
        {
            return Ok(RollbackOutcome::Kept(format!("{workload} may need it")));
        }
        let path = &change.path;
        let current = self.undoer.objects.get(&change.path).await?;
        let is_written =
            |(last, current): &(&Value, &Value)| Meta::new(last).uid() == Meta::new(current).uid();
        let since = match change.last().zip(current.as_ref()).filter(is_written) {
            Some((last, current)) => Some(self.versions_since(last, current).await),
            None => None,
        };
        if change.is_update()
            && let Some(original) = change.original()
        {
            let Some(since) = since else {
                return Ok(RollbackOutcome::Conflict(
                    "the object has been deleted since the release".to_owned(),
                ));
            };
            let mut before = change.without_writes(&since[0].object);
            before["metadata"]["resourceVersion"] = Meta::new(original).resource_version().into();
            return self.undoer.revert(path, &version(before), &since).await;
        }
        let outcome = match since {
            Some(since) => self.undoer.delete(path, &since).await?,
            None => RollbackOutcome::AlreadyUndone,
        };
        let is_gone =
            matches!(outcome, RollbackOutcome::Deleted(_) | RollbackOutcome::AlreadyUndone);
        if !is_gone {
            return Ok(outcome);
        }
        match change.original() {
            Some(original) if change.is_restorable() => self.recreate(change, original).await,
            Some(_) if change.last().is_none() => {
                Ok(RollbackOutcome::Kept("it stays deleted, so that it does not run again".into()))
            }
            _ => Ok(outcome),
        }
    }

    /// Returns the versions of an object from `last` to `current`. The cluster's history is only
    /// needed to find out who wrote the versions in between, so this also works on a server without
    /// a history.
    async fn versions_since(&self, last: &Value, current: &Value) -> Vec<Version> {
        let objects = self.undoer.objects;
        let meta = Meta::new(last);
        let mut since = vec![version(last.clone())];
        if content_of(last) != content_of(current)
            && let Ok(resource) = objects.resource_of(last)
        {
            let namespace = meta.namespace().to_owned();
            let name = meta.name().to_owned();
            let history = ObjectRef { resource, namespace, name }.history(objects).await;
            let written = since[0].revision;
            let versions = history.into_iter().flat_map(|it| it.versions);
            since.extend(versions.filter(|it| it.revision > written));
        }
        // The current version comes last, because the next write is conditional on it.
        let n_versions = since.len();
        match since.last_mut() {
            Some(newest) if n_versions > 1 => newest.object = current.clone(),
            _ => since.push(version(current.clone())),
        }
        since
    }

    async fn recreate(&self, change: &Changed, original: &Value) -> Result<RollbackOutcome> {
        let objects = self.undoer.objects;
        // Wait until the deleted workloads are gone, because their pods may still be writing to the
        // volumes of the original.
        let is_rival = |it: &&Changed| {
            it.path == change.path
                || is_workload(original) && is_workload(it.any()) && !it.is_update()
        };
        let mut polls = Policy::within(self.timeout, DELETION_POLL_INTERVAL).start();
        polls.next().await;
        for rival in self.changes.iter().filter(is_rival) {
            while objects.get(&rival.path).await?.is_some_and(|it| Meta::new(&it).is_deleting()) {
                if !polls.next().await {
                    bail!("{} is still being deleted", rival.title);
                }
            }
        }
        if objects.get(&change.path).await?.is_some() {
            return Ok(RollbackOutcome::AlreadyUndone);
        }
        let mut object = original.clone();
        marks::keep_content_version(&mut object, original);
        let (collection, _) = change.path.rsplit_once('/').unwrap_or_default();
        let recreated = recreate::recreate(objects, collection, &object, false).await?;
        Ok(RollbackOutcome::Reverted(recreated.notes.join("; ")))
    }
}

/// Whether the object is restored before the workloads. That applies to every object that existed
/// before the release, except workloads and deleted Services. A deleted Service has to wait,
/// because a new object may have taken its ports or its address.
fn is_configuration(change: &Changed) -> bool {
    change.original().is_some_and(|it| !is_workload(it))
        && (change.is_update() || change.kind() != "Service")
}

fn version(object: Value) -> Version {
    let revision = Meta::new(&object).resource_version().parse().unwrap_or(0);
    Version::new(revision, ChangeType::Changed, object, Origin::Unknown)
}
