//! Restores an earlier version of an object, even of a deleted object. A [`Rollback`] takes back a
//! whole apply.
//!
//! An undo is an ordinary write through the API. It needs the same rights, passes admission, fails
//! if somebody else has changed the object in the meantime, and can itself be undone.

mod apply_id;
mod contents;
mod data;
pub mod marks;
mod recreate;
mod revisions;
mod rollback;
mod service;

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail};
use futures::TryFutureExt as _;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::status::Reason;
use kontiki_client::error::{reason_of, with_reason};
use kontiki_client::history::{ChangeType, History, ObjectRef, Origin, Version};
use kontiki_client::objects::{MANAGER, ObjectClient};
use kontiki_client::secrets;
use serde_json::Value;

pub use self::apply_id::ApplyId;
pub use self::contents::{Content, Contents, RestoreOutcome};
pub(crate) use self::data::holds_data;
pub(crate) use self::recreate::fresh;
pub use self::revisions::{ParseRevisionsError, Revisions};
pub(crate) use self::rollback::{Changed, ReleaseUndoer, Write, take_back_change, title_of};
pub use self::rollback::{Rollback, RollbackOptions, RollbackOutcome, RollbackStep};

const TEMPLATE: &str = "/spec/template";

/// The result of [`undo`].
pub struct Undone {
    /// `restored`, `recreated` if the object was deleted, or `refilled` if only its contents were
    /// missing.
    pub outcome: &'static str,
    /// The revision of the restored version.
    pub from: u64,
    /// The object's new revision; `None` in a dry run.
    pub revision: Option<u64>,
    /// How the restored object differs from the earlier one.
    pub notes: Vec<String>,
    /// The objects that were deleted together with this one, and the revision of that deletion.
    pub contents: Contents,
    pub contents_revision: u64,
}

/// Restores the version at the revision `to`. By default, takes back the last change by a user.
pub async fn undo(
    objects: &ObjectClient,
    object_ref: &ObjectRef,
    history: &History,
    to: Option<u64>,
    is_dry_run: bool,
) -> Result<Undone> {
    let (current, _) = history.current_and_older();
    let (restored, content) = match to {
        Some(revision) => history.at(revision).map(|it| (it, it.content()))?,
        // A deletion carries the object's last state.
        None if current.change == ChangeType::Deleted => (current, Value::Null),
        None => before_last_change(&history.versions)?,
    };
    if history.is_terminating {
        let message = "the object is still being deleted. Try again when it is gone. If it stays, \
            check its finalizers.";
        return Err(with_reason(Reason::Conflict, message));
    }
    let path = object_ref.path();
    let from = restored.revision;
    let mut notes = Vec::new();
    let (outcome, written, deletion) = match (current.change, restored.change) {
        (ChangeType::Deleted, _) => {
            let collection = object_ref.resource.path(&object_ref.namespace, "");
            let recreate = |is_dry_run| {
                recreate::recreate(objects, &collection, &restored.object, is_dry_run)
                    .map_err(|it| with_hint(it, object_ref))
            };
            check_image(&restored.object, restored, history)?;
            notes = restore_files(objects, restored, recreate(true), is_dry_run).await?;
            let recreated = recreate(is_dry_run).await?;
            notes.extend(recreated.notes);
            // The name may have been deleted several times, and the contents belong to the restored
            // object.
            let later = history.versions.iter().filter(|it| it.revision >= from);
            let mut deletions = later.filter(|it| it.change == ChangeType::Deleted);
            ("recreated", recreated.object, deletions.next())
        }
        (_, ChangeType::Deleted) if restored.n_contents == 0 => bail!(
            "the object was deleted at revision {from}. To delete it again, use `kubectl delete`."
        ),
        (_, ChangeType::Deleted) if to.is_none() => bail!(
            "the object was deleted at revision {from}, and has been created again since. To \
             bring back the objects that it contained then, add `--to {from}`."
        ),
        (_, ChangeType::Deleted) => ("refilled", current.object.clone(), Some(restored)),
        _ => {
            let object = reverted(current, content);
            check_image(&object, restored, history)?;
            if object.pointer(TEMPLATE) != current.object.pointer(TEMPLATE) {
                let trial = write(objects, "PUT", &path, &object, true);
                notes = restore_files(objects, restored, trial, is_dry_run).await?;
            }
            let written = write(objects, "PUT", &path, &object, is_dry_run).await?;
            ("restored", written, None)
        }
    };
    let contents_revision = deletion.map_or(0, |it| it.revision);
    let contents = match deletion {
        Some(deletion) => {
            contents::restore(objects, &path, deletion, is_dry_run).await.with_context(|| {
                format!(
                    "failed to restore the contents (run the command with `--to \
                     {contents_revision}` to continue)"
                )
            })?
        }
        None => Contents::default(),
    };
    let is_namespace = recreate::is_kind(&written, "v1", "Namespace");
    if is_namespace && deletion.is_some_and(|it| !matches!(it.origin, Origin::User { .. })) {
        notes.push("the namespace is empty, because its deletion is not in the history".to_owned());
    }
    let revision = Meta::new(&written).resource_version().parse().ok();
    Ok(Undone {
        outcome,
        from,
        revision: if is_dry_run { None } else { revision },
        notes,
        contents,
        contents_revision,
    })
}

/// Fails if writing `object`, the content of the version `restored`, would run the image of a later
/// version. That happens when a later build or pull has moved the image's tag.
fn check_image(object: &Value, restored: &Version, history: &History) -> Result<()> {
    let mut later = history.versions.iter().filter(|it| it.revision > restored.revision);
    if let Some(image) = later.find_map(|it| marks::lost_image(object, &it.object)) {
        bail!(
            "cannot go back to revision {}: the tag {image} now points to a newer image. Build or \
             pull the old version again, then run `kontiki compose up`.",
            restored.revision
        );
    }
    Ok(())
}

/// Restores the configs and secrets that belong to a version of a Compose service, and returns a
/// note for each. `trial` is a dry run of the workload's write.
async fn restore_files<T>(
    objects: &ObjectClient,
    restored: &Version,
    trial: impl Future<Output = Result<T>>,
    is_dry_run: bool,
) -> Result<Vec<String>> {
    let files = service::changed_files(objects, restored).await?;
    if !files.is_empty() {
        // The files are written before the workload. Try the workload first, so that the files stay
        // unchanged if the server refuses it.
        trial.await?;
    }
    let mut notes = Vec::new();
    for file in &files {
        notes.push(file.restore(objects, is_dry_run).await?);
    }
    Ok(notes)
}

/// Creates or replaces an object. An error does not quote a Secret's values.
async fn write(
    objects: &ObjectClient,
    method: &str,
    path: &str,
    object: &Value,
    is_dry_run: bool,
) -> Result<Value> {
    let dry_run = if is_dry_run { "&dryRun=All" } else { "" };
    let path = format!("{path}?fieldManager={MANAGER}{dry_run}");
    let response = objects.send(method, &path, Some(object)).await?;
    secrets::mask_error(response.json(), object)
}

/// Says what to do if an object could not be created because its namespace is gone.
fn with_hint(error: anyhow::Error, object_ref: &ObjectRef) -> anyhow::Error {
    let namespace = &object_ref.namespace;
    if namespace.is_empty() || reason_of(&error) != Reason::NotFound {
        return error;
    }
    let message = format!(
        "{error:#}. Run `kontiki undo namespace/{namespace}` to bring the namespace back with its \
         objects."
    );
    with_reason(Reason::NotFound, message)
}

/// Returns the version before the last change by a user, and the content that takes this change
/// back. Later changes by controllers are kept, such as the node of a pod or the replicas that an
/// autoscaler has set. If no user has changed the object, returns the previous version.
fn before_last_change(versions: &[Version]) -> Result<(&Version, Value)> {
    let [.., previous, current] = versions else {
        bail!("the object has no earlier version");
    };
    let is_by_controller =
        |it: &Version| it.change == ChangeType::Changed && it.origin == Origin::Unknown;
    let skipped = changes_of_releases(versions);
    let is_skipped = |it: &Version| is_by_controller(it) || skipped.contains(&it.revision);
    match versions.windows(2).rev().find(|pair| !is_skipped(&pair[1])) {
        Some([before, after]) if after.change == ChangeType::Changed => {
            let mut content = current.content();
            take_back(&mut content, &before.content(), &after.content());
            Ok((before, content))
        }
        _ if skipped.contains(&current.revision) || skipped.contains(&previous.revision) => bail!(
            "all earlier versions of the object belong to releases that were rolled back. To \
             restore one of them, use `--to`."
        ),
        _ => Ok((previous, previous.content())),
    }
}

/// The revisions that `undo` skips:
///
/// - failed releases and their rollbacks, which cancel each other out;
/// - writes that only remove the temporary `minReadySeconds` of a rollout.
fn changes_of_releases(versions: &[Version]) -> BTreeSet<u64> {
    let is_held = |it: &Version| Meta::new(&it.object).annotation(marks::HELD).is_some();
    let target =
        |it: &Version| Meta::new(&it.object).annotation(marks::ROLLED_BACK_TO)?.parse::<u64>().ok();
    // The annotation stays on later versions, and an undo may bring back an older value. So only a
    // value that is higher than all earlier ones marks a new rollback.
    let mut revisions = BTreeSet::new();
    let mut newest_target = versions.first().and_then(target);
    for (before, after) in versions.iter().zip(versions.iter().skip(1)) {
        if let Some(target) = target(after).filter(|it| Some(*it) > newest_target) {
            newest_target = Some(target);
            let all = versions.iter().map(|it| it.revision);
            revisions.extend(all.filter(|it| *it > target && *it <= after.revision));
        }
        let has_same_pods = before.object.pointer(TEMPLATE) == after.object.pointer(TEMPLATE);
        if is_held(before) && !is_held(after) && has_same_pods {
            revisions.insert(after.revision);
        }
    }
    revisions
}

/// Sets the fields in which `before` and `after` differ to their values before. A list counts as
/// one field.
fn take_back(current: &mut Value, before: &Value, after: &Value) {
    let is_unchanged_since = current == after;
    let (Some(old), Some(new), Some(fields), false) =
        (before.as_object(), after.as_object(), current.as_object_mut(), is_unchanged_since)
    else {
        current.clone_from(before);
        return;
    };
    fields.retain(|name, _| old.contains_key(name) || !new.contains_key(name));
    for (name, value) in old.iter().filter(|(name, it)| new.get(*name) != Some(it)) {
        take_back(fields.entry(name).or_insert(Value::Null), value, &after[name]);
    }
}

/// The current object with other content.
fn reverted(current: &Version, mut object: Value) -> Value {
    if !current.object["status"].is_null() {
        object["status"] = current.object["status"].clone();
    }
    for field in ["uid", "resourceVersion", "creationTimestamp", "generation"] {
        object["metadata"][field] = current.object["metadata"][field].clone();
    }
    // Annotations that controllers own keep their current values.
    let all = &current.object["metadata"]["annotations"];
    let content = current.content();
    for (name, value) in all.as_object().into_iter().flatten() {
        if content["metadata"]["annotations"][name].is_null() {
            object["metadata"]["annotations"][name] = value.clone();
        }
    }
    object
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn version(revision: u64, object: Value) -> Version {
        Version::new(revision, ChangeType::Changed, object, Origin::Unknown)
    }

    #[test]
    fn revert_keeps_current_identity_status_and_controller_annotations() {
        let managed_fields = json!([{"manager": "kube-controller-manager",
            "fieldsV1": {"f:metadata": {"f:annotations": {"f:revision": {}}}}}]);
        let old = version(
            3,
            json!({"kind": "Deployment", "spec": {"replicas": 1}, "status": {"replicas": 1},
            "metadata": {"name": "web", "uid": "u", "resourceVersion": "3", "managedFields": managed_fields,
                "annotations": {"revision": "1", "note": "old"}}}),
        );
        let current = version(
            9,
            json!({"kind": "Deployment", "spec": {"replicas": 5}, "status": {"replicas": 4},
            "metadata": {"name": "web", "uid": "u", "resourceVersion": "9", "managedFields": managed_fields,
                "annotations": {"revision": "2", "note": "new"}}}),
        );
        let object = reverted(&current, old.content());
        assert_eq!(object["spec"]["replicas"], 1);
        assert_eq!(object["status"]["replicas"], 4);
        assert_eq!(object["metadata"]["resourceVersion"], "9");
        let annotations = json!({"revision": "2", "note": "old"});
        assert_eq!(object["metadata"]["annotations"], annotations);
    }

    #[test]
    fn undo_passes_over_failed_releases() {
        let release = |revision, image: &str, annotations: Value| {
            let object =
                json!({"metadata": {"annotations": annotations}, "spec": {"template": image}});
            let origin = Origin::User { user: "ci".into(), time: String::new() };
            Version::new(revision, ChangeType::Changed, object, origin)
        };
        let back_to = |revision: &str| json!({marks::ROLLED_BACK_TO: revision});
        let versions = [
            release(10, "one", json!({})),
            release(20, "two", json!({marks::HELD: "true"})),
            release(25, "two", json!({})),
            release(30, "bad", json!({})),
            release(35, "two", back_to("27")),
            release(40, "worse", back_to("27")),
            release(45, "two", back_to("35")),
        ];
        for n_versions in [3, 5, 7] {
            let (restored, content) = before_last_change(&versions[..n_versions]).unwrap();
            assert_eq!((restored.revision, &content["spec"]["template"]), (10, &json!("one")));
        }
        let error = before_last_change(&versions[2..]).unwrap_err();
        assert!(error.to_string().contains("were rolled back"), "{error}");
    }

    #[test]
    fn later_changes_by_controllers_are_not_taken_back() {
        let origin = Origin::User { user: "ann".into(), time: String::new() };
        let by_user = json!({"spec": {"image": "new", "added": 1, "replicas": 1}});
        let versions = [
            version(1, json!({"spec": {"image": "old", "removed": 1, "replicas": 1}})),
            Version::new(2, ChangeType::Changed, by_user, origin),
            version(3, json!({"spec": {"image": "new", "added": 1, "replicas": 5}})),
        ];
        let (restored, content) = before_last_change(&versions).unwrap();
        assert_eq!(restored.revision, 1);
        let expected = json!({"spec": {"image": "old", "removed": 1, "replicas": 5}});
        assert_eq!(content, expected);
    }
}
