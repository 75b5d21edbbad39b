//! Managed fields of what controllers write.

use kontiki_base::resources::REPLICA_SETS;
use kontiki_kinds::by_resource;
use kontiki_scheme::managed_fields::FieldManager;
use serde_json::{Value, json};

use crate::world::deployment;
use crate::{with_deployment, with_node};

const CONTROLLER: &str = "kube-controller-manager";

/// The `fieldsV1` of one manager's entry.
fn owned<'a>(object: &'a Value, manager: &str, subresource: &str) -> &'a Value {
    let mut entries =
        object["metadata"]["managedFields"].as_array().into_iter().flatten().filter(|entry| {
            entry["manager"] == manager
                && entry["subresource"].as_str().unwrap_or_default() == subresource
                && entry["operation"] == "Update"
        });
    entries.next().map_or(&Value::Null, |it| &it["fieldsV1"])
}

#[test]
fn controller_manages_the_objects_it_creates() {
    let world = with_deployment(2);
    let set = &world.list("replicasets.apps", "default")[0];
    let fields = owned(set, CONTROLLER, "");
    assert_eq!(fields["f:spec"]["f:replicas"], json!({}));
    let owner = format!("k:{}", json!({"uid": set["metadata"]["ownerReferences"][0]["uid"]}));
    assert_eq!(fields["f:metadata"]["f:ownerReferences"], json!({".": {}, owner: {}}));
    assert_eq!(owned(set, CONTROLLER, "status")["f:status"]["f:replicas"], json!({}));
    for pod in world.list("pods", "default") {
        let fields = owned(&pod, CONTROLLER, "");
        assert_eq!(fields["f:metadata"]["f:generateName"], json!({}));
        let container = &fields["f:spec"]["f:containers"]["k:{\"name\":\"c\"}"];
        assert_eq!(container["f:image"], json!({}));
        assert!(fields["f:spec"].get(".").is_none(), "Go's zero pod has a spec");
    }
}

/// Kubernetes' addon manager uses the `EnsureExists` label, but users' pods may have it too.
#[test]
fn addon_label_does_not_affect_managed_fields_of_pods() {
    let mut world = with_node();
    let mut web = deployment("web", 1, "v1");
    web["spec"]["template"]["metadata"]["labels"]["addonmanager.kubernetes.io/mode"] =
        json!("EnsureExists");
    world.create_and_settle("deployments.apps", web);
    let pod = &world.list("pods", "default")[0];
    let fields = owned(pod, CONTROLLER, "");
    assert_eq!(fields["f:metadata"]["f:generateName"], json!({}));
}

#[test]
fn user_keeps_ownership_of_the_deployment_spec() {
    let world = with_deployment(2);
    let web = world.get("deployments.apps", "default", "web").unwrap();
    assert_eq!(owned(&web, CONTROLLER, ""), &Value::Null);
    assert_eq!(
        owned(&web, CONTROLLER, "status")["f:metadata"],
        json!({"f:annotations": {".": {}, "f:deployment.kubernetes.io/revision": {}}})
    );
    assert_eq!(owned(&web, "kubectl", "")["f:spec"]["f:replicas"], json!({}));
    let namespace = world.get("namespaces", "", "default").unwrap();
    assert_eq!(
        owned(&namespace, "kube-apiserver", "")["f:metadata"]["f:labels"],
        json!({".": {}, "f:kubernetes.io/metadata.name": {}})
    );
}

#[test]
fn applying_a_controller_managed_field_conflicts() {
    let world = with_deployment(2);
    let set = world.list("replicasets.apps", "default").remove(0);
    let config = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet",
        "metadata": {"name": set["metadata"]["name"], "namespace": "default"},
        "spec": {"replicas": 7}});
    let kind = by_resource(REPLICA_SETS).unwrap();
    let writer = FieldManager::new(kind, "me", "2026-01-01T00:00:00Z");
    let refused = writer.apply(Some(&set), &config, false).unwrap_err();
    assert_eq!(
        refused.message,
        "Apply failed with 1 conflict: conflict with \"kube-controller-manager\" using apps/v1: .spec.replicas"
    );
}

#[test]
fn cleared_managed_fields_stay_cleared_without_extra_writes() {
    let mut world = with_deployment(1);
    world.edit("deployments.apps", "default", "web", |it| {
        it["metadata"]["managedFields"] = json!([]);
    });
    world.advance(10_000);
    let before = world.snapshot().revision();
    world.advance(10_000);
    assert_eq!(world.snapshot().revision(), before, "the passing of time should cause no write");
    world.scale_and_settle("deployments.apps", "web", 2);
    let web = world.get("deployments.apps", "default", "web").unwrap();
    assert_eq!(web["status"]["replicas"], 2);
    assert!(web["metadata"].get("managedFields").is_none());
}
