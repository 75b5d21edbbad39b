//! Restores an earlier version of an object, even of a deleted one. It is an ordinary write through the API: it needs the same
//! rights, passes admission, fails if somebody else has changed the object in the meantime, and can itself be undone.

use anyhow::{Context, Result, bail};
use kontiki_client::history::{ChangeType, History, ObjectRef, Version};
use kontiki_client::json::text;
use kontiki_client::objects::{MANAGER, ObjectClient};
use kontiki_client::secrets;
use serde_json::Value;

/// The result of [`undo`].
pub struct Undone {
    /// `restored`, or `recreated` if the object was deleted.
    pub outcome: &'static str,
    /// The revision of the restored version.
    pub from: u64,
    /// The object's new revision; `None` in a dry run.
    pub revision: Option<u64>,
}

/// Restores the version at the revision `to`, by default the previous one.
pub async fn undo(
    objects: &ObjectClient,
    object_ref: &ObjectRef,
    history: &History,
    to: Option<u64>,
    is_dry_run: bool,
) -> Result<Undone> {
    let (current, older) = history.current_and_older();
    let restored = match to {
        Some(revision) => history.at(revision)?,
        // The deletion event carries the object's last state.
        None if current.change == ChangeType::Deleted => current,
        None => older.last().context("the object has no earlier version")?,
    };
    let query = if is_dry_run { "&dryRun=All" } else { "" };
    let query = format!("?fieldManager={MANAGER}{query}");
    let source_revision = restored.revision;
    let (method, path, object, outcome) = match (current.change, restored.change) {
        (ChangeType::Deleted, _) => {
            let collection = object_ref.resource.path(&object_ref.namespace, "");
            ("POST", collection, recreated(restored), "recreated")
        }
        (_, ChangeType::Deleted) => bail!(
            "the object was deleted at revision {source_revision}; to delete it again, use `kubectl delete`"
        ),
        _ => {
            let object = reverted(current, restored);
            ("PUT", object_ref.path(), object, "restored")
        }
    };
    let path = path + &query;
    let response = objects.send(method, &path, Some(&object)).await?;
    let written = secrets::mask_error(response.json(), &restored.object)?;
    let revision = text(&written["metadata"]["resourceVersion"]).parse().ok();
    Ok(Undone {
        outcome,
        from: source_revision,
        revision: revision.filter(|_| !is_dry_run),
    })
}

/// The current object with the content of an older version.
fn reverted(current: &Version, restored: &Version) -> Value {
    let mut object = restored.content();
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

/// A new object with the content of a deleted one.
fn recreated(restored: &Version) -> Value {
    let mut object = restored.content();
    // Finalizers and owners belonged to the deleted object.
    if let Some(metadata) = object["metadata"].as_object_mut() {
        metadata.remove("finalizers");
        metadata.remove("ownerReferences");
    }
    if object["kind"] == "Pod"
        && let Some(spec) = object["spec"].as_object_mut()
    {
        spec.remove("nodeName");
    }
    object
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn version(revision: u64, object: Value) -> Version {
        Version {
            revision,
            change: ChangeType::Changed,
            object,
        }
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
        let object = reverted(&current, &old);
        assert_eq!(object["spec"]["replicas"], 1);
        assert_eq!(object["status"]["replicas"], 4);
        assert_eq!(object["metadata"]["resourceVersion"], "9");
        let annotations = json!({"revision": "2", "note": "old"});
        assert_eq!(object["metadata"]["annotations"], annotations);
    }

    #[test]
    fn recreated_object_has_no_uid_finalizers_or_node() {
        let pod = json!({"kind": "Pod", "spec": {"nodeName": "n1", "containers": []},
            "metadata": {"name": "p", "uid": "u", "finalizers": ["x"], "labels": {"a": "b"}}});
        let object = recreated(&version(1, pod));
        let fresh = json!({"kind": "Pod", "spec": {"containers": []},
            "metadata": {"name": "p", "labels": {"a": "b"}}});
        assert_eq!(object, fresh);
    }
}
