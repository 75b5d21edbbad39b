//! Makes `compose up` the field manager of the fields that `kontiki undo` or a rollback has
//! restored.
//!
//! Server-side apply only removes a field that has no other manager. Without this step, a restored
//! environment variable would stay forever, even if the Compose file no longer has it. Fields that
//! other programs have added keep their managers.

use anyhow::Result;
use kontiki_actions::undo::marks::{RESTORED_VERSION, ROLLED_BACK_TO};
use kontiki_apimachinery::meta::Meta;
use kontiki_base::retry::Policy;
use kontiki_client::json::items;
use kontiki_client::objects::MANAGER;
use kontiki_routes::ingress::maintenance::SWITCH;
use serde_json::{Value, json};

use super::RESTARTED;
use crate::cluster::Cluster;
use crate::names::{is_workload, kind_of};

/// The maximum number of attempts to patch one object. A patch fails with a conflict if the
/// object's status is updated at the same time.
const MAX_ATTEMPTS: u32 = 10;
/// The annotations that `up` does not take over. They never come from a Compose file, so if `up`
/// owned them, the next apply would remove them. That would replace pods, mislead `undo`, or end
/// the maintenance of a site.
const KEPT: [&str; 5] =
    [RESTARTED, "kubectl.kubernetes.io/restartedAt", RESTORED_VERSION, ROLLED_BACK_TO, SWITCH];

/// Takes over the restored fields of a stored object, so that the next apply removes those that the
/// Compose file lacks.
pub(super) async fn take_back(cluster: &Cluster, mut stored: Value) -> Result<()> {
    // These kinds need no takeover. A changed Job is deleted and created again, and `undo` never
    // restores a PersistentVolumeClaim.
    if matches!(kind_of(&stored), "Job" | "PersistentVolumeClaim") {
        return Ok(());
    }
    let path = cluster.path(&stored)?;
    let mut attempts = Policy::attempts(MAX_ATTEMPTS).start();
    attempts.next().await;
    while let Some(entries) = reassigned(&stored) {
        let version = Meta::new(&stored).resource_version();
        let patch = json!({"metadata": {"resourceVersion": version, "managedFields": entries}});
        let response = cluster.objects.send("PATCH", &path, Some(&patch)).await?;
        if response.code != 409 || !attempts.next().await {
            return response.check();
        }
        stored = cluster.objects.get(&path).await?.unwrap_or_default();
    }
    Ok(())
}

/// The object's new `managedFields`; `None` if they stay as they are.
fn reassigned(object: &Value) -> Option<Vec<Value>> {
    let is_own = |entry: &Value| entry["manager"] == MANAGER && entry["operation"] == "Apply";
    let (own, mut entries): (Vec<Value>, Vec<Value>) =
        items(&object["metadata"]["managedFields"]).iter().cloned().partition(is_own);
    let mut own = own.into_iter().next().unwrap_or_else(|| {
        json!({"manager": MANAGER, "operation": "Apply", "apiVersion": object["apiVersion"],
            "fieldsType": "FieldsV1", "fieldsV1": {}})
    });
    let mut has_changed = false;
    let is_undo = |entry: &Value| entry["manager"] == MANAGER && entry["subresource"].is_null();
    for entry in entries.iter_mut().filter(|it| is_undo(it)) {
        let mut left = json!({});
        for path in leaves(&entry["fieldsV1"]) {
            let is_taken = is_taken(&path, is_workload(object));
            has_changed |= is_taken;
            let fields = if is_taken { &mut own["fieldsV1"] } else { &mut left };
            let leaf = path.iter().fold(fields, |fields, key| &mut fields[key]);
            if leaf.is_null() {
                *leaf = json!({});
            }
        }
        entry["fieldsV1"] = left;
    }
    entries.retain(|it| it["fieldsV1"] != json!({}));
    entries.push(own);
    has_changed.then_some(entries)
}

fn is_taken(path: &[String], is_workload: bool) -> bool {
    let name = path.last().and_then(|it| it.strip_prefix("f:")).unwrap_or_default();
    // The metadata of a workload is not taken over, because `pull` records its results there.
    let is_workload_metadata = is_workload && path.first().is_some_and(|it| it == "f:metadata");
    !KEPT.contains(&name) && !is_workload_metadata
}

/// The path of each field that a `fieldsV1` tree lists.
fn leaves(fields: &Value) -> Vec<Vec<String>> {
    let mut found = Vec::new();
    let mut stack = vec![(Vec::new(), fields)];
    while let Some((path, fields)) = stack.pop() {
        match fields.as_object().filter(|it| !it.is_empty()) {
            Some(children) => stack.extend(
                children
                    .iter()
                    .map(|(key, it)| ([&path[..], std::slice::from_ref(key)].concat(), it)),
            ),
            None if path.is_empty() => {}
            None => found.push(path),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn up_takes_what_undo_has_written_but_not_the_fields_of_kubectl() {
        let entry = |manager: &str, operation: &str, fields: &Value| json!({"manager": manager, "operation": operation, "fieldsV1": fields});
        let template = |fields: Value| json!({"f:spec": {"f:template": fields}});
        let added = template(json!({"f:spec": {"f:tolerations": {}}}));
        let mut deployment = json!({"kind": "Deployment", "metadata": {"managedFields": [
            entry(MANAGER, "Apply", &template(json!({"f:spec": {"f:a": {}}}))),
            entry(MANAGER, "Update", &template(json!({"f:spec": {"f:b": {}}}))),
            entry("kubectl-patch", "Update", &added),
        ]}});
        let entries = reassigned(&deployment).unwrap();
        let both = template(json!({"f:spec": {"f:a": {}, "f:b": {}}}));
        assert_eq!(
            entries,
            [entry("kubectl-patch", "Update", &added), entry(MANAGER, "Apply", &both)]
        );
        deployment["metadata"]["managedFields"] = json!(entries);
        assert_eq!(reassigned(&deployment), None);
    }
}
