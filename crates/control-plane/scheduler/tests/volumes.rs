//! Where a pod's volumes let it go.

#![allow(missing_docs, clippy::unwrap_used)]

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_scheduler::{Decision, Scheduler};
use serde_json::{Value, json};

/// Two nodes in two zones, and the classes `later` (made anywhere) and `static` (made by nobody).
fn cluster() -> Scheduler {
    let mut scheduler = Scheduler::default();
    for (name, zone) in [("n1", "a"), ("n2", "b")] {
        let labels = json!({"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone});
        let node = json!({
            "metadata": {"name": name, "labels": labels}, "spec": {},
            "status": {"allocatable": {"cpu": "4", "memory": "16Gi", "pods": "110"}},
        });
        scheduler.node_upserted(Arc::new(serde_json::from_value(node).unwrap()), 0);
    }
    for (name, provisioner) in [
        ("later", "disks.example.com"),
        ("static", "kubernetes.io/no-provisioner"),
    ] {
        let class = json!({"metadata": {"name": name}, "provisioner": provisioner,
            "volumeBindingMode": "WaitForFirstConsumer"});
        let class = serde_json::from_value(class).unwrap();
        scheduler.storage_class_changed(name, Some(Arc::new(class)), 0);
    }
    scheduler
}

fn claim(scheduler: &mut Scheduler, spec: Value, phase: &str) {
    let claim = json!({
        "metadata": {"name": "data", "namespace": "default", "uid": "c"},
        "spec": spec, "status": {"phase": phase},
    });
    let claim = serde_json::from_value(claim).unwrap();
    scheduler.claim_changed("default", "data", Some(Arc::new(claim)), 0);
}

fn volume(scheduler: &mut Scheduler, labels: Value, host: Option<&str>) {
    let mut volume = json!({
        "metadata": {"name": "v", "labels": labels},
        "spec": {"capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce"],
            "storageClassName": "static"},
        "status": {"phase": "Available"},
    });
    if let Some(host) = host {
        volume["spec"]["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [{
            "matchExpressions":
                [{"key": "kubernetes.io/hostname", "operator": "In", "values": [host]}],
        }]}});
    }
    let volume = serde_json::from_value(volume).unwrap();
    scheduler.volume_changed("v", Some(Arc::new(volume)), 0);
}

fn pod(name: &str) -> Pod {
    let volumes = json!([{"name": "d", "persistentVolumeClaim": {"claimName": "data"}}]);
    serde_json::from_value(json!({
        "metadata": {"name": name, "namespace": "default", "uid": name},
        "spec": {"containers": [{"name": "c"}], "volumes": volumes},
    }))
    .unwrap()
}

fn decide(scheduler: &mut Scheduler, name: &str) -> Result<String, String> {
    scheduler.pod_upserted(Arc::new(pod(name)), 0);
    match scheduler.schedule(0, 1).pop().unwrap() {
        Decision::Bind { node, .. } => Ok(node),
        Decision::Unschedulable { message, .. } => {
            let end = message.find(". preemption").unwrap();
            Err(message[..end].to_owned())
        }
    }
}

/// What is the same for every node is told once.
fn refused(reason: &str) -> Result<String, String> {
    Err(format!("0/2 nodes are available: {reason}"))
}

fn all_refuse(reason: &str) -> Result<String, String> {
    Err(format!("0/2 nodes are available: 2 {reason}"))
}

#[test]
fn a_claim_must_be_there_and_bound_unless_it_waits_for_the_pod() {
    let mut scheduler = cluster();
    let missing = refused("persistentvolumeclaim \"data\" not found");
    assert_eq!(decide(&mut scheduler, "p"), missing);
    let mut scheduler = cluster();
    claim(
        &mut scheduler,
        json!({"storageClassName": "unknown"}),
        "Pending",
    );
    let unbound = refused("pod has unbound immediate PersistentVolumeClaims");
    assert_eq!(decide(&mut scheduler, "p"), unbound);
    let mut scheduler = cluster();
    claim(
        &mut scheduler,
        json!({"storageClassName": "later"}),
        "Pending",
    );
    assert!(decide(&mut scheduler, "p").is_ok());
    let mut scheduler = cluster();
    let going = json!({"metadata": {"name": "data", "namespace": "default",
        "deletionTimestamp": "2026-01-01T00:00:00Z"}});
    let going = serde_json::from_value(going).unwrap();
    scheduler.claim_changed("default", "data", Some(Arc::new(going)), 0);
    let going = refused("persistentvolumeclaim \"data\" is being deleted");
    assert_eq!(decide(&mut scheduler, "p"), going);
}

#[test]
fn a_bound_volume_is_followed_to_its_node_and_zone() {
    let bound = json!({"storageClassName": "static", "volumeName": "v"});
    let mut scheduler = cluster();
    claim(&mut scheduler, bound.clone(), "Bound");
    let gone =
        all_refuse("node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)");
    assert_eq!(decide(&mut scheduler, "p"), gone);
    for (labels, host, expected) in [
        (json!({}), Some("n2"), "n2"),
        (json!({"topology.kubernetes.io/zone": "b"}), None, "n2"),
        (json!({"topology.kubernetes.io/zone": "x__a"}), None, "n1"),
    ] {
        let mut scheduler = cluster();
        claim(&mut scheduler, bound.clone(), "Bound");
        volume(&mut scheduler, labels.clone(), host);
        let node = decide(&mut scheduler, "p");
        assert_eq!(node.as_deref(), Ok(expected), "{labels} {host:?}");
    }
}

#[test]
fn volumes_that_nobody_makes_must_be_there() {
    let spec = json!({"storageClassName": "static", "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}}});
    let mut scheduler = cluster();
    claim(&mut scheduler, spec.clone(), "Pending");
    let none = all_refuse("node(s) didn't find available persistent volumes to bind");
    assert_eq!(decide(&mut scheduler, "p"), none);
    let mut scheduler = cluster();
    claim(&mut scheduler, spec, "Pending");
    volume(&mut scheduler, json!({}), Some("n2"));
    assert_eq!(decide(&mut scheduler, "p").as_deref(), Ok("n2"));
}

#[test]
fn a_claim_whose_volume_another_took_goes_where_there_is_one() {
    let mut scheduler = cluster();
    let claim = json!({
        "metadata": {"name": "data", "namespace": "default",
            "annotations": {"volume.kubernetes.io/selected-node": "n1"}},
        "spec": {"storageClassName": "static"}, "status": {"phase": "Pending"},
    });
    let claim = serde_json::from_value(claim).unwrap();
    scheduler.claim_changed("default", "data", Some(Arc::new(claim)), 0);
    volume(&mut scheduler, json!({}), Some("n2"));
    assert_eq!(decide(&mut scheduler, "p").as_deref(), Ok("n2"));
    // Before its claim knows, the volume is gone again: the room is given back.
    scheduler.wait_for_volumes("p");
    scheduler.volume_changed("v", None, 0);
    assert!(scheduler.with_volumes(0).is_empty());
    assert!(scheduler.next_deadline_ms().is_some());
}

#[test]
fn who_waits_for_a_volume_makes_room_at_once() {
    let mut scheduler = cluster();
    let spec = json!({"storageClassName": "later"});
    claim(&mut scheduler, spec, "Pending");
    let large = |name: &str, more: Value| {
        let mut large = serde_json::to_value(pod(name)).unwrap();
        large["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "3"}});
        for (field, value) in more.as_object().unwrap() {
            large["spec"][field] = value.clone();
        }
        Arc::new(serde_json::from_value::<Pod>(large).unwrap())
    };
    let kept = json!({"nodeName": "n2", "priority": 9, "volumes": []});
    scheduler.pod_upserted(large("kept", kept), 0);
    scheduler.pod_upserted(large("waiting", json!({})), 0);
    assert_eq!(scheduler.schedule(0, 1).len(), 1);
    scheduler.wait_for_volumes("waiting");
    let urgent = json!({"priority": 5, "volumes": []});
    scheduler.pod_upserted(large("urgent", urgent), 0);
    let decisions = scheduler.schedule(0, 1);
    assert!(
        matches!(&decisions[..], [Decision::Unschedulable { nominated: Some(node), victims, .. }]
            if node == "n1" && victims.is_empty()),
        "{decisions:?}"
    );
    let decisions = scheduler.schedule(2_000, 1);
    assert!(
        matches!(&decisions[..], [Decision::Bind { pod, node }] if pod.name == "urgent" && node == "n1"),
        "{decisions:?}"
    );
}

#[test]
fn a_claim_of_one_pod_is_not_shared() {
    let mut scheduler = cluster();
    let spec = json!({"storageClassName": "later", "accessModes": ["ReadWriteOncePod"]});
    claim(&mut scheduler, spec, "Pending");
    assert!(decide(&mut scheduler, "first").is_ok());
    let taken = all_refuse(
        "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod",
    );
    assert_eq!(decide(&mut scheduler, "second"), taken);
}

#[test]
fn a_node_that_could_not_have_the_volume_is_not_chosen_again() {
    for (refusing, expected) in [("n1", "n2"), ("n2", "n1")] {
        let mut scheduler = cluster();
        let told = format!("2026-01-01T00:00:00Z {refusing}");
        let claim = json!({
            "metadata": {"name": "data", "namespace": "default",
                "annotations": {"storage.kontiki.io/refusing-nodes": told}},
            "spec": {"storageClassName": "later"}, "status": {"phase": "Pending"},
        });
        let claim = serde_json::from_value(claim).unwrap();
        scheduler.claim_changed("default", "data", Some(Arc::new(claim)), 0);
        assert_eq!(decide(&mut scheduler, "p").as_deref(), Ok(expected));
    }
}

#[test]
fn a_driver_that_tells_its_space_is_believed() {
    let mut scheduler = cluster();
    let spec = json!({"storageClassName": "later", "resources": {"requests": {"storage": "2Gi"}}});
    claim(&mut scheduler, spec, "Pending");
    let name = "disks.example.com";
    let driver = json!({"metadata": {"name": name}, "spec": {"storageCapacity": true}});
    let driver = serde_json::from_value(driver).unwrap();
    scheduler.csi_driver_changed(name, Some(&driver), 0);
    for (zone, capacity) in [("a", "1Gi"), ("b", "3Gi")] {
        let topology = json!({"matchLabels": {"topology.kubernetes.io/zone": zone}});
        let space = json!({"metadata": {"name": zone}, "storageClassName": "later",
            "capacity": capacity, "nodeTopology": topology});
        let space = serde_json::from_value(space).unwrap();
        scheduler.storage_capacity_changed("default", zone, Some(&space), 0);
    }
    assert_eq!(decide(&mut scheduler, "p").as_deref(), Ok("n2"));
}
