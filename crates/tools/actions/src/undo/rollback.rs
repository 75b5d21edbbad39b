//! Takes back a whole apply: reverts the fields that it has changed, and deletes the objects that
//! it has created.
//!
//! Each step is derived from the object's history and its current state, so a rollback that was
//! interrupted can be run again.

mod release;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, bail};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{DeleteOptions, Preconditions};
use kontiki_apimachinery::meta::Meta;
use kontiki_base::retry::Policy;
use kontiki_base::status::Reason;
use kontiki_client::error::reason_of;
use kontiki_client::history::persistent::{self, Change};
use kontiki_client::history::{ChangeType, History, ObjectRef, Version};
use kontiki_client::objects::ObjectClient;
use serde_json::{Value, json};

pub(crate) use self::release::{Changed, ReleaseUndoer, Write, take_back_change, title_of};
use super::apply_id::ApplyId;
use super::data::{self, DataGuard};
use super::marks::{self, ROLLED_BACK_TO};
use super::revisions::{MAX_REVISIONS, Revisions};
use super::{reverted, write};
use crate::apply::last_applied;
use crate::apply::target::escape;
use crate::workload::is_workload;

/// The maximum number of attempts per object, if concurrent writes cause conflicts.
const MAX_ATTEMPTS: u32 = 10;
/// The number of fields that a message names.
const MAX_NAMED_FIELDS: usize = 3;
/// The fields that autoscalers and the server write, each as a path and as a JSON pointer. The
/// rollback of a release keeps later changes to these fields, and does not treat them as conflicts.
const INDEPENDENT_FIELDS: [(&str, &str); 2] = [
    ("spec.replicas", "/spec/replicas"),
    (
        "metadata.annotations.deprecated.daemonset.template.generation",
        "/metadata/annotations/deprecated.daemonset.template.generation",
    ),
];

#[derive(Debug, Clone, Copy, Default)]
pub struct RollbackOptions {
    /// Also overwrite or delete what has been changed since the apply.
    pub force: bool,
    /// Also take the steps that may delete data.
    pub delete_data: bool,
}

/// What a rollback does, or would do, with one object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RollbackOutcome {
    /// The object is reverted. The text names the reverted fields.
    Reverted(String),
    /// The object is deleted. The text, if any, says which data is lost with it.
    Deleted(Option<String>),
    /// Nothing is left to do.
    AlreadyUndone,
    /// The object is left alone, because data would be lost. The text gives the reason.
    Kept(String),
    /// The object is left alone, because it has been changed since the apply.
    Conflict(String),
    Failed(String),
}

impl RollbackOutcome {
    /// If this outcome leaves a workload in place, returns the outcome for the new objects that the
    /// workload may need. Those objects must stay too.
    fn for_dependencies(&self, workload: &str) -> Option<Self> {
        match self {
            Self::Reverted(_) | Self::Deleted(_) | Self::AlreadyUndone => None,
            Self::Kept(_) => Some(Self::Kept(format!("{workload} may need it"))),
            Self::Conflict(_) | Self::Failed(_) => {
                Some(Self::Failed(format!("it stays until {workload} is undone")))
            }
        }
    }
}

pub struct RollbackStep {
    pub namespace: String,
    /// `RESOURCE/NAME`.
    pub object: String,
    pub outcome: RollbackOutcome,
}

/// The writes of one apply.
pub struct Rollback {
    /// The writes in the order in which they are undone. Workloads come first, because a workload
    /// that stays still needs the other objects. The rest is newest first, so that objects are
    /// deleted before their namespace and their CustomResourceDefinition.
    changes: Vec<Change>,
    /// The revisions that the history does not have, or that the user may not see.
    pub missing: Revisions,
}

impl Rollback {
    /// Fails unless the apply was made in this cluster.
    pub async fn find(objects: &ObjectClient, id: &ApplyId) -> Result<Self> {
        let mut changes = find_changes(objects, id).await?;
        changes.sort_by_key(|it| !may_run_pods(it));
        let mut missing = id.revisions.clone();
        let mut seen = BTreeSet::new();
        for change in &changes {
            missing.0.remove(&change.revision);
            if !seen.insert((&change.resource, &change.namespace, &change.name)) {
                bail!(
                    "these revisions change {} twice, so they do not belong to one apply. Undo \
                     the later revisions first.",
                    change.title()
                );
            }
        }
        Ok(Self { changes, missing })
    }

    /// Takes back each write, and reports it. A failure does not stop the others.
    pub async fn run(
        &self,
        objects: &ObjectClient,
        options: RollbackOptions,
        is_dry_run: bool,
        mut report: impl FnMut(RollbackStep),
    ) {
        let guard = DataGuard::new(objects);
        let mut undoer = Undoer { objects, options, is_dry_run, is_release: false, guard };
        let mut has_failed = false;
        // By namespace, the outcome for the new objects that a remaining workload may need.
        let mut needed: BTreeMap<&str, RollbackOutcome> = BTreeMap::new();
        for change in &self.changes {
            let is_new = change.change == ChangeType::Created && !may_run_pods(change);
            let is_container = is_new && data::is_container(&change.resource);
            let held = match change.namespace.as_str() {
                "" => needed.values().next(),
                namespace => needed.get(namespace),
            };
            let outcome = if is_container && has_failed && !is_dry_run {
                RollbackOutcome::Failed("it stays until the other objects are undone".to_owned())
            } else if is_new
                && !is_container
                && let Some(held) = held
            {
                held.clone()
            } else {
                undoer.undo(change).await
            };
            if may_run_pods(change)
                && let Some(held) = outcome.for_dependencies(&change.title())
            {
                needed.insert(&change.namespace, held);
            }
            has_failed |=
                matches!(outcome, RollbackOutcome::Conflict(_) | RollbackOutcome::Failed(_));
            let namespace = change.namespace.clone();
            let object = change.title();
            report(RollbackStep { namespace, object, outcome });
        }
    }
}

struct Undoer<'a> {
    objects: &'a ObjectClient,
    options: RollbackOptions,
    is_dry_run: bool,
    /// Whether the writes are those of a failed release.
    is_release: bool,
    guard: DataGuard<'a>,
}

impl Undoer<'_> {
    async fn undo(&mut self, change: &Change) -> RollbackOutcome {
        let mut attempts = Policy::attempts(MAX_ATTEMPTS).start();
        attempts.next().await;
        loop {
            match self.attempt(change).await {
                Ok(outcome) => return outcome,
                Err(it) if reason_of(&it) == Reason::Conflict && attempts.next().await => {}
                Err(error) => return RollbackOutcome::Failed(format!("{error:#}")),
            }
        }
    }

    async fn attempt(&mut self, change: &Change) -> Result<RollbackOutcome> {
        let is_creation = change.change == ChangeType::Created;
        if !is_creation && change.change != ChangeType::Changed {
            bail!(
                "this revision is a deletion, which an apply never makes. To restore the object, \
                 run `kontiki undo {}`.",
                change.title()
            );
        }
        let object_ref = match changed_object(self.objects, change) {
            Some(object_ref) => object_ref,
            None if is_creation && change.api_version.is_none() => {
                return Ok(RollbackOutcome::AlreadyUndone);
            }
            None => bail!("the cluster does not serve this kind"),
        };
        let path = object_ref.resource.path(&change.namespace, &escape(&change.name));
        let history = object_ref.history(self.objects).await?;
        let position = history.versions.iter().position(|it| it.revision == change.revision);
        let Some(idx) = position else {
            // The history merges a write that changes no content into the version before it.
            if !is_creation
                && history.is_kept
                && history.n_omitted == 0
                && has_older(&history, change)
            {
                return Ok(RollbackOutcome::AlreadyUndone);
            }
            bail!("the history no longer has this change");
        };
        let since = &history.versions[idx..];
        let deletion = since.iter().find(|it| it.change == ChangeType::Deleted);
        match (deletion, is_creation) {
            (Some(_), true) => Ok(RollbackOutcome::AlreadyUndone),
            (Some(it), false) => {
                bail!("the object was deleted at revision {}. See `kontiki history`.", it.revision)
            }
            (None, true) => self.delete(&path, since).await,
            (None, false) => {
                let before = history.versions[..idx].last();
                self.revert(
                    &path,
                    before.context("the history lacks the version before the apply")?,
                    since,
                )
                .await
            }
        }
    }

    /// Deletes an object that the apply created. `since` has the created version and all later
    /// ones.
    async fn delete(&mut self, path: &str, since: &[Version]) -> Result<RollbackOutcome> {
        let current = &since[since.len() - 1];
        let meta = Meta::new(&current.object);
        if meta.is_deleting() {
            return Ok(RollbackOutcome::AlreadyUndone);
        }
        let lost = self.guard.lost_by_deletion(&current.object).await;
        if !self.options.delete_data
            && let Some(reason) = lost
        {
            return Ok(RollbackOutcome::Kept(reason));
        }
        let changed = changed_by_users(since);
        if !changed.is_empty() && !self.options.force {
            return Ok(conflict(&changed, since));
        }
        // With foreground deletion, the workload exists until its pods are gone. A release uses
        // this to find out when the volumes of the pods are free.
        let waits_for_pods = self.is_release && is_workload(&current.object);
        let policy = if waits_for_pods { "Foreground" } else { "Background" };
        let options = json!(DeleteOptions {
            api_version: Some("v1".to_owned()),
            kind: Some("DeleteOptions".to_owned()),
            propagation_policy: Some(policy.to_owned()),
            preconditions: Some(Preconditions {
                uid: Some(meta.uid().to_owned()),
                resource_version: Some(meta.resource_version().to_owned()),
            }),
            dry_run: self.is_dry_run.then(|| vec!["All".to_owned()]),
            ..Default::default()
        });
        let response = self.objects.send("DELETE", path, Some(&options)).await?;
        if response.code != 404 {
            response.check()?;
        }
        self.guard.record_deletion(meta.uid());
        Ok(RollbackOutcome::Deleted(lost))
    }

    /// Reverts the fields that the apply changed. `since` has the version that the apply wrote and
    /// all later ones.
    async fn revert(
        &mut self,
        path: &str,
        before: &Version,
        since: &[Version],
    ) -> Result<RollbackOutcome> {
        let after = &since[0];
        let current = &since[since.len() - 1];
        let mut merge = Merge::default();
        let mut content = without_record(current);
        merge.take_back(&mut content, &without_record(before), &without_record(after), "");
        for (field, pointer) in INDEPENDENT_FIELDS {
            if self.is_release
                && merge.conflicts.iter().any(|it| it == field)
                && let Some(kept) = current.object.pointer(pointer)
                && let Some(value) = content.pointer_mut(pointer)
            {
                value.clone_from(kept);
                merge.conflicts.retain(|it| it != field);
                merge.reverted.retain(|it| it != field);
            }
        }
        if merge.reverted.is_empty() {
            return Ok(RollbackOutcome::AlreadyUndone);
        }
        if !merge.conflicts.is_empty() && !self.options.force {
            return Ok(conflict(&merge.conflicts, since));
        }
        if !self.options.delete_data
            && let Some(reason) = self.guard.lost_by_update(&current.object, &content).await
        {
            return Ok(RollbackOutcome::Kept(reason));
        }
        // Restore the last-applied annotation too, unless a later apply has changed it.
        let is_last = last_applied::stored(&current.object) == last_applied::stored(&after.object);
        let source = if is_last { before } else { current };
        if let Some(record) = last_applied::stored(&source.object) {
            content["metadata"]["annotations"][last_applied::ANNOTATION] = record.into();
        }
        if self.is_release {
            let revision = Meta::new(&before.object).resource_version();
            content["metadata"]["annotations"][ROLLED_BACK_TO] = revision.into();
        }
        marks::keep_content_version(&mut content, &before.object);
        write(self.objects, "PUT", path, &reverted(current, content), self.is_dry_run).await?;
        Ok(RollbackOutcome::Reverted(list_fields(&merge.reverted)))
    }
}

/// The changes at the revisions of an apply, newest first. Fails unless it was made in this
/// cluster.
async fn find_changes(objects: &ObjectClient, id: &ApplyId) -> Result<Vec<Change>> {
    let mut changes = persistent::recent(objects, None, MAX_REVISIONS).await?.changes;
    changes.retain(|it| id.revisions.0.contains(&it.revision));
    if !is_same_cluster(objects, id, changes.first()).await {
        bail!(
            "nothing was undone. Either this apply was made in another cluster, or you may not \
             read the object that identifies its cluster. Select the cluster with --context or \
             --kubeconfig."
        );
    }
    if changes.is_empty() {
        bail!(
            "the history has no change at these revisions, or you may not read those changes. \
             See `kontiki history`."
        );
    }
    Ok(changes)
}

/// Whether the apply was made in this cluster. `last` is the newest change at its revisions.
async fn is_same_cluster(objects: &ObjectClient, id: &ApplyId, last: Option<&Change>) -> bool {
    if id.matches_system_namespace(objects).await {
        return true;
    }
    let Some(object_ref) = last.and_then(|it| changed_object(objects, it)) else {
        return false;
    };
    let history = object_ref.history(objects).await;
    history.is_ok_and(|history| history.versions.iter().any(|it| id.matches_object(&it.object)))
}

/// `None` if the object's kind is not served.
fn changed_object(objects: &ObjectClient, change: &Change) -> Option<ObjectRef> {
    let plural = change.resource.split('.').next().unwrap_or_default();
    let resource = objects
        .resources()
        .iter()
        .find(|it| it.plural == plural && change.api_version.as_ref() == Some(&it.api_version))?;
    let namespace = change.namespace.clone();
    let name = change.name.clone();
    Some(ObjectRef { resource: resource.clone(), namespace, name })
}

/// Whether the changed object is a workload, or a custom resource whose operator may run pods.
fn may_run_pods(change: &Change) -> bool {
    let (plural, group) = change.resource.split_once('.').unwrap_or((&change.resource, ""));
    let version = change.api_version.as_deref().and_then(|it| it.rsplit('/').next());
    matches!((plural, group), ("pods" | "replicationcontrollers", "") | (_, "apps" | "batch"))
        || version.is_some_and(|it| kontiki_kinds::by_path(group, it, plural).is_none())
}

fn has_older(history: &History, change: &Change) -> bool {
    history.versions.first().is_some_and(|it| it.revision < change.revision)
}

fn without_record(version: &Version) -> Value {
    let mut content = version.content();
    last_applied::remove(&mut content);
    content
}

/// The fields that users have changed since the first version, and have not changed back.
fn changed_by_users(since: &[Version]) -> Vec<String> {
    let by_users = since.windows(2).filter(|pair| pair[1].user().is_some());
    let touched: BTreeSet<String> =
        by_users.flat_map(|pair| pair[1].differences(&pair[0])).map(|it| it.path).collect();
    let overlaps = |path: &String| {
        touched.iter().any(|it| it.starts_with(path.as_str()) || path.starts_with(it.as_str()))
    };
    let differences = since[since.len() - 1].differences(&since[0]);
    differences.into_iter().map(|it| it.path).filter(overlaps).collect()
}

fn conflict(fields: &[String], since: &[Version]) -> RollbackOutcome {
    let users =
        BTreeSet::from_iter(since[1..].iter().map(|it| it.user().unwrap_or("a controller")));
    let fields = list_fields(fields);
    let users = Vec::from_iter(users).join(", ");
    RollbackOutcome::Conflict(format!("{fields} changed since the apply (written by {users})"))
}

fn list_fields(fields: &[String]) -> String {
    let named = fields[..fields.len().min(MAX_NAMED_FIELDS)].join(", ");
    match fields.len().saturating_sub(MAX_NAMED_FIELDS) {
        0 => named,
        n_more => format!("{named} and {n_more} more"),
    }
}

/// A three-way merge that takes one change out of an object. A list counts as one field.
#[derive(Default)]
struct Merge {
    reverted: Vec<String>,
    /// The reverted fields that somebody has set to a third value since the change.
    conflicts: Vec<String>,
}

impl Merge {
    fn take_back(&mut self, current: &mut Value, before: &Value, after: &Value, path: &str) {
        if before == after || *current == *before {
            return;
        }
        let is_map = |it: &Value| it.is_object() || it.is_null();
        if is_map(before)
            && is_map(after)
            && let Some(fields) = current.as_object_mut()
        {
            let maps = [before, after].into_iter().filter_map(Value::as_object);
            for name in BTreeSet::from_iter(maps.flat_map(|it| it.keys())) {
                if before.get(name) == after.get(name) {
                    continue;
                }
                let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                let mut field = fields.remove(name).unwrap_or_default();
                self.take_back(&mut field, &before[name], &after[name], &path);
                // In a custom resource, a null can mean something else than an absent field.
                let is_absent = match before.get(name) {
                    Some(old) => field.is_null() && !old.is_null(),
                    None => field.is_null() || field == json!({}),
                };
                if !is_absent {
                    fields.insert(name.clone(), field);
                } else if field.is_object() && field == after[name] {
                    // The apply has added an empty map, which has no fields to report.
                    self.reverted.push(path);
                }
            }
            return;
        }
        if *current != *after {
            self.conflicts.push(path.to_owned());
        }
        self.reverted.push(path.to_owned());
        current.clone_from(before);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merge_keeps_later_changes_and_reports_those_that_it_overwrites() {
        let before = json!({"spec": {"image": "old", "replicas": 1, "removed": true}});
        let after = json!({"labels": {"a": "1"}, "spec": {"image": "new", "replicas": 2}});
        let mut current =
            json!({"labels": {"a": "1", "b": "2"}, "spec": {"image": "new", "replicas": 5}});
        let mut merge = Merge::default();
        merge.take_back(&mut current, &before, &after, "");
        assert_eq!(current, json!({"labels": {"b": "2"}, "spec": before["spec"]}));
        assert_eq!(merge.conflicts, ["spec.replicas"]);

        let mut again = Merge::default();
        again.take_back(&mut current, &before, &after, "");
        assert!(again.reverted.is_empty(), "{:?}", again.reverted);
    }

    #[test]
    fn merge_keeps_nulls_and_takes_back_an_empty_map() {
        let before = json!({"spec": {"kept": null, "set": null}});
        let after = json!({"spec": {"kept": null, "selector": {}, "set": 1}});
        let mut current = after.clone();
        let mut merge = Merge::default();
        merge.take_back(&mut current, &before, &after, "");
        assert_eq!(current, before);
        assert_eq!(merge.reverted, ["spec.selector", "spec.set"]);
    }
}
