//! What pods have beside their containers: volumes, their attachment to nodes, devices.

use kontiki_controllers::Propagation;
use serde_json::{Value, json};

use super::{ALWAYS, MINUTE_MS, named};
use crate::sieve::sift_of;
use crate::world::{World, template};

/// A pod brings a claim of its own, which goes with it; what is in use stays so long.
fn of_claims(world: &mut World) {
    const CLASSES: &str = "volumeattributesclasses.storage.k8s.io";
    let gold = json!({"metadata": {"name": "gold"}, "driverName": "disks"});
    world.create(CLASSES, gold);
    let claim = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "local-path",
        "volumeAttributesClassName": "gold", "resources": {"requests": {"storage": "1Gi"}}});
    let volume = json!({"name": "scratch", "ephemeral": {"volumeClaimTemplate": {"spec": claim}}});
    let mut spec = template("web", "v1")["spec"].clone();
    spec["volumes"] = json!([volume]);
    world.create("pods", named("web", spec));
    world.settle();
    let made = world.get("persistentvolumeclaims", "default", "web-scratch");
    assert_eq!(
        made.unwrap()["metadata"]["ownerReferences"][0]["kind"],
        "Pod"
    );
    world.delete(CLASSES, "", "gold", Propagation::Background);
    world.settle();
    assert!(world.get(CLASSES, "", "gold").is_some());
    world.delete("pods", "default", "web", Propagation::Background);
    world.settle();
    assert!(world.get(CLASSES, "", "gold").is_none());
}

/// A pod's claim is made, has a device while the pod runs, and goes when it has ended.
fn of_devices(world: &mut World) {
    const CLAIMS: &str = "resourceclaims.resource.k8s.io";
    let request = json!({"name": "gpu", "exactly": {"deviceClassName": "gpu"}});
    let claim = json!({"spec": {"devices": {"requests": [request]}}});
    world.create(
        "resourceclaimtemplates.resource.k8s.io",
        named("gpu", claim),
    );
    let mut spec = template("sum", "v1")["spec"].clone();
    spec["resourceClaims"] = json!([{"name": "gpu", "resourceClaimTemplateName": "gpu"}]);
    spec["restartPolicy"] = json!("Never");
    world.create("pods", named("sum", spec));
    world.settle();
    let pod = world.get("pods", "default", "sum").unwrap();
    let name = pod["status"]["resourceClaimStatuses"][0]["resourceClaimName"].clone();
    // What the scheduler does.
    world.edit(CLAIMS, "default", name.as_str().unwrap(), |claim| {
        let user = json!({"resource": "pods", "name": "sum", "uid": pod["metadata"]["uid"]});
        let device =
            json!({"request": "gpu", "driver": "gpu.example.com", "pool": "n1", "device": "a"});
        let allocation = json!({"devices": {"results": [device]}});
        claim["metadata"]["finalizers"] = json!(["resource.kubernetes.io/delete-protection"]);
        claim["status"] = json!({"allocation": allocation, "reservedFor": [user]});
    });
    world.settle();
    assert_eq!(world.list(CLAIMS, "default").len(), 1);
    world.end_pods("Succeeded");
    world.settle();
    assert!(world.list(CLAIMS, "default").is_empty());
}

/// A volume of a driver follows its pod from node to node, one at a time.
fn of_attachments(world: &mut World) {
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
    world.create("pods", pod("first", "n1"));
    world.settle();
    assert_eq!(nodes(world), ["n1"]);
    in_use(world, json!(["kubernetes.io/csi/disks.example.com^disk-1"]));
    world.create("pods", pod("second", "n2"));
    world.delete("pods", "default", "first", Propagation::Background);
    world.settle();
    assert_eq!(nodes(world), ["n1"], "it is mounted there");
    in_use(world, json!([]));
    world.settle();
    world.now_ms += MINUTE_MS;
    world.settle();
    assert_eq!(nodes(world), ["n2"]);
}

#[test]
fn ephemeral_claims_come_to_the_same_end() {
    const WHO: &[&str] = with![
        "ephemeral-volume-controller",
        "built-in-classes-controller",
        "persistentvolume-controller",
        "persistentvolume-binder",
        "pv-protection-controller",
        "pvc-protection-controller",
        "volumeattributesclass-protection-controller",
    ];
    sift_of(WHO, &of_claims);
}

#[test]
fn claims_on_devices_come_to_the_same_end() {
    const WHO: &[&str] = with!["resourceclaim-controller"];
    sift_of(WHO, &of_devices);
}

#[test]
fn attachments_come_to_the_same_end() {
    const WHO: &[&str] = with!["persistentvolume-attach-detach-controller"];
    sift_of(WHO, &of_attachments);
}
