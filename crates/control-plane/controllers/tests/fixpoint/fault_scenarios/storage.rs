//! Fault injection for volumes, attachments and devices.

use serde_json::{Value, json};

use super::{ALWAYS, MINUTE_MS, named};
use crate::faults::assert_controllers_converge;
use crate::world::{World, template};

/// An ephemeral claim is deleted with its pod, and protects its VolumeAttributesClass until then.
fn claims_scenario(world: &mut World) {
    const CLASSES: &str = "volumeattributesclasses.storage.k8s.io";
    let gold = json!({"metadata": {"name": "gold"}, "driverName": "disks"});
    crate::csi::fake_driver(world, |_, _| Ok(json!({})));
    world.create(CLASSES, gold);
    let claim = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "local-path",
        "volumeAttributesClassName": "gold", "resources": {"requests": {"storage": "1Gi"}}});
    let volume = json!({"name": "scratch", "ephemeral": {"volumeClaimTemplate": {"spec": claim}}});
    let mut spec = template("web", "v1")["spec"].clone();
    spec["volumes"] = json!([volume]);
    world.create_and_settle("pods", named("web", spec));
    let made = world.get("persistentvolumeclaims", "default", "web-scratch");
    assert_eq!(made.unwrap()["metadata"]["ownerReferences"][0]["kind"], "Pod");
    world.delete_and_settle(CLASSES, "", "gold");
    assert!(world.get(CLASSES, "", "gold").is_some());
    world.delete_and_settle("pods", "default", "web");
    assert!(world.get(CLASSES, "", "gold").is_none());
}

/// A pod's ResourceClaim is created, allocated, and deleted when the pod finishes.
fn devices_scenario(world: &mut World) {
    const CLAIMS: &str = "resourceclaims.resource.k8s.io";
    let request = json!({"name": "gpu", "exactly": {"deviceClassName": "gpu"}});
    let claim = json!({"spec": {"devices": {"requests": [request]}}});
    world.create("resourceclaimtemplates.resource.k8s.io", named("gpu", claim));
    let mut spec = template("sum", "v1")["spec"].clone();
    spec["resourceClaims"] = json!([{"name": "gpu", "resourceClaimTemplateName": "gpu"}]);
    spec["restartPolicy"] = json!("Never");
    world.create_and_settle("pods", named("sum", spec));
    let pod = world.get("pods", "default", "sum").unwrap();
    let name = pod["status"]["resourceClaimStatuses"][0]["resourceClaimName"].clone();
    // Allocate the claim as the scheduler would.
    world.edit_and_settle(CLAIMS, "default", name.as_str().unwrap(), |claim| {
        let user = json!({"resource": "pods", "name": "sum", "uid": pod["metadata"]["uid"]});
        let device =
            json!({"request": "gpu", "driver": "gpu.example.com", "pool": "n1", "device": "a"});
        let allocation = json!({"devices": {"results": [device]}});
        claim["metadata"]["finalizers"] = json!(["resource.kubernetes.io/delete-protection"]);
        claim["status"] = json!({"allocation": allocation, "reservedFor": [user]});
    });
    assert_eq!(world.list(CLAIMS, "default").len(), 1);
    world.end_pods("Succeeded");
    world.settle();
    assert!(world.list(CLAIMS, "default").is_empty());
}

/// A CSI volume follows its pod to another node, and is never attached to both.
fn attachments_scenario(world: &mut World) {
    const ATTACHMENTS: &str = "volumeattachments.storage.k8s.io";
    world.add_node("n2");
    let source = json!({"driver": "disks.example.com", "volumeHandle": "disk-1"});
    let volume = json!({"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
        "claimRef": {"namespace": "default", "name": "data"}, "csi": source});
    let volume = json!({"metadata": {"name": "disk"}, "spec": volume});
    world.create("persistentvolumes", volume);
    let claim = json!({"accessModes": ["ReadWriteOnce"], "volumeName": "disk",
        "storageClassName": "", "resources": {"requests": {"storage": "1Gi"}}});
    world.create("persistentvolumeclaims", named("data", claim));
    let pod = |name: &str, node: &str| {
        let mut spec = template("db", "v1")["spec"].clone();
        let volume = json!({"name": "d", "persistentVolumeClaim": {"claimName": "data"}});
        spec["volumes"] = json!([volume]);
        let field = json!({"key": "metadata.name", "operator": "In", "values": [node]});
        let terms = json!({"nodeSelectorTerms": [{"matchFields": [field]}]});
        let required = "requiredDuringSchedulingIgnoredDuringExecution";
        spec["affinity"] = json!({"nodeAffinity": {required: terms}});
        named(name, spec)
    };
    let nodes = |world: &World| -> Vec<Value> {
        let found = world.list(ATTACHMENTS, "").into_iter();
        found.map(|it| it["spec"]["nodeName"].clone()).collect()
    };
    let in_use = |world: &mut World, names: Value| {
        world.edit("nodes", "", "n1", |node| {
            node["status"]["volumesInUse"] = names;
        });
    };
    world.create_and_settle("pods", pod("first", "n1"));
    assert_eq!(nodes(world), ["n1"]);
    in_use(world, json!(["kubernetes.io/csi/disks.example.com^disk-1"]));
    world.create("pods", pod("second", "n2"));
    world.delete_and_settle("pods", "default", "first");
    assert_eq!(nodes(world), ["n1"], "it is mounted there");
    in_use(world, json!([]));
    world.settle();
    world.advance(MINUTE_MS);
    assert_eq!(nodes(world), ["n2"]);
}

#[test]
fn ephemeral_claims_converge() {
    const CONTROLLERS: &[&str] = with![
        "ephemeral-volume-controller",
        "built-in-classes-controller",
        "persistentvolume-controller",
        "persistentvolume-binder",
        "pv-protection-controller",
        "pvc-protection-controller",
        "volumeattributesclass-protection-controller",
    ];
    assert_controllers_converge(CONTROLLERS, &claims_scenario);
}

#[test]
fn claims_on_devices_converge() {
    const CONTROLLERS: &[&str] = with!["resourceclaim-controller"];
    assert_controllers_converge(CONTROLLERS, &devices_scenario);
}

#[test]
fn attachments_converge() {
    const CONTROLLERS: &[&str] = with!["persistentvolume-attach-detach-controller"];
    assert_controllers_converge(CONTROLLERS, &attachments_scenario);
}
