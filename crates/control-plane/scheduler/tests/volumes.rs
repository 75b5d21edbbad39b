//! The effect of a pod's volumes on the choice of node.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_scheduler::{Decision, Scheduler};
use serde_json::{Value, json};

/// Two nodes in two zones, and the StorageClasses `later` (dynamic provisioning) and `static` (no provisioner).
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

fn schedule(scheduler: &mut Scheduler, name: &str) -> Result<String, String> {
    scheduler.pod_upserted(Arc::new(pod(name)), 0);
    match scheduler.schedule(0, 1).pop().unwrap() {
        Decision::Bind { node, .. } => Ok(node),
        Decision::Unschedulable { message, .. } => {
            let end = message.find(". preemption").unwrap();
            Err(message[..end].to_owned())
        }
    }
}

/// The message of a PreFilter rejection, which has no node count.
fn pre_filter_error(reason: &str) -> Result<String, String> {
    Err(format!("0/2 nodes are available: {reason}"))
}

fn filter_error(reason: &str) -> Result<String, String> {
    Err(format!("0/2 nodes are available: 2 {reason}"))
}

#[test]
fn claim_must_exist_and_be_bound_or_wait_for_first_consumer() {
    let mut scheduler = cluster();
    let missing = pre_filter_error("persistentvolumeclaim \"data\" not found");
    assert_eq!(schedule(&mut scheduler, "p"), missing);
    let mut scheduler = cluster();
    claim(
        &mut scheduler,
        json!({"storageClassName": "unknown"}),
        "Pending",
    );
    let unbound = pre_filter_error("pod has unbound immediate PersistentVolumeClaims");
    assert_eq!(schedule(&mut scheduler, "p"), unbound);
    let mut scheduler = cluster();
    claim(
        &mut scheduler,
        json!({"storageClassName": "later"}),
        "Pending",
    );
    assert!(schedule(&mut scheduler, "p").is_ok());
    let mut scheduler = cluster();
    let terminating = json!({"metadata": {"name": "data", "namespace": "default",
        "deletionTimestamp": "2026-01-01T00:00:00Z"}});
    let terminating = serde_json::from_value(terminating).unwrap();
    scheduler.claim_changed("default", "data", Some(Arc::new(terminating)), 0);
    let terminating = pre_filter_error("persistentvolumeclaim \"data\" is being deleted");
    assert_eq!(schedule(&mut scheduler, "p"), terminating);
}

#[test]
fn pod_follows_node_affinity_and_zone_of_a_bound_volume() {
    let bound = json!({"storageClassName": "static", "volumeName": "v"});
    let mut scheduler = cluster();
    claim(&mut scheduler, bound.clone(), "Bound");
    let gone =
        filter_error("node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)");
    assert_eq!(schedule(&mut scheduler, "p"), gone);
    for (labels, host, expected) in [
        (json!({}), Some("n2"), "n2"),
        (json!({"topology.kubernetes.io/zone": "b"}), None, "n2"),
        (json!({"topology.kubernetes.io/zone": "x__a"}), None, "n1"),
    ] {
        let mut scheduler = cluster();
        claim(&mut scheduler, bound.clone(), "Bound");
        volume(&mut scheduler, labels.clone(), host);
        let node = schedule(&mut scheduler, "p");
        assert_eq!(node.as_deref(), Ok(expected), "{labels} {host:?}");
    }
}

#[test]
fn static_class_needs_an_available_volume() {
    let spec = json!({"storageClassName": "static", "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}}});
    let mut scheduler = cluster();
    claim(&mut scheduler, spec.clone(), "Pending");
    let none = filter_error("node(s) didn't find available persistent volumes to bind");
    assert_eq!(schedule(&mut scheduler, "p"), none);
    let mut scheduler = cluster();
    claim(&mut scheduler, spec, "Pending");
    volume(&mut scheduler, json!({}), Some("n2"));
    assert_eq!(schedule(&mut scheduler, "p").as_deref(), Ok("n2"));
}

#[test]
fn static_claim_moves_to_a_node_with_an_available_volume() {
    let mut scheduler = cluster();
    let claim = json!({
        "metadata": {"name": "data", "namespace": "default",
            "annotations": {"volume.kubernetes.io/selected-node": "n1"}},
        "spec": {"storageClassName": "static"}, "status": {"phase": "Pending"},
    });
    let claim = serde_json::from_value(claim).unwrap();
    scheduler.claim_changed("default", "data", Some(Arc::new(claim)), 0);
    volume(&mut scheduler, json!({}), Some("n2"));
    assert_eq!(schedule(&mut scheduler, "p").as_deref(), Ok("n2"));
    // The volume is deleted before the claim is bound, so the pod is requeued.
    scheduler.wait_for_volumes("p");
    scheduler.volume_changed("v", None, 0);
    assert!(scheduler.with_volumes(0).is_empty());
    assert!(scheduler.next_deadline_ms().is_some());
}

#[test]
fn pod_waiting_for_volumes_is_preempted_without_eviction() {
    let mut scheduler = cluster();
    let spec = json!({"storageClassName": "later"});
    claim(&mut scheduler, spec, "Pending");
    let large = |name: &str, extra_spec: Value| {
        let mut large = serde_json::to_value(pod(name)).unwrap();
        large["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "3"}});
        for (field, value) in extra_spec.as_object().unwrap() {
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
fn read_write_once_pod_claim_is_not_shared() {
    let mut scheduler = cluster();
    let spec = json!({"storageClassName": "later", "accessModes": ["ReadWriteOncePod"]});
    claim(&mut scheduler, spec, "Pending");
    assert!(schedule(&mut scheduler, "first").is_ok());
    let taken = filter_error(
        "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod",
    );
    assert_eq!(schedule(&mut scheduler, "second"), taken);
}

#[test]
fn node_where_provisioning_failed_is_avoided() {
    for (failed_node, expected) in [("n1", "n2"), ("n2", "n1")] {
        let mut scheduler = cluster();
        let annotation = format!("2026-01-01T00:00:00Z {failed_node}");
        let claim = json!({
            "metadata": {"name": "data", "namespace": "default",
                "annotations": {"storage.kontiki.io/refusing-nodes": annotation}},
            "spec": {"storageClassName": "later"}, "status": {"phase": "Pending"},
        });
        let claim = serde_json::from_value(claim).unwrap();
        scheduler.claim_changed("default", "data", Some(Arc::new(claim)), 0);
        assert_eq!(schedule(&mut scheduler, "p").as_deref(), Ok(expected));
    }
}

#[test]
fn csi_storage_capacity_filters_nodes() {
    let mut scheduler = cluster();
    let spec = json!({"storageClassName": "later", "resources": {"requests": {"storage": "2Gi"}}});
    claim(&mut scheduler, spec, "Pending");
    let name = "disks.example.com";
    let driver = json!({"metadata": {"name": name}, "spec": {"storageCapacity": true}});
    let driver = serde_json::from_value(driver).unwrap();
    scheduler.csi_driver_changed(name, Some(&driver), 0);
    for (zone, capacity) in [("a", "1Gi"), ("b", "3Gi")] {
        let topology = json!({"matchLabels": {"topology.kubernetes.io/zone": zone}});
        let storage_capacity = json!({"metadata": {"name": zone}, "storageClassName": "later",
            "capacity": capacity, "nodeTopology": topology});
        let storage_capacity = serde_json::from_value(storage_capacity).unwrap();
        scheduler.storage_capacity_changed("default", zone, Some(&storage_capacity), 0);
    }
    assert_eq!(schedule(&mut scheduler, "p").as_deref(), Ok("n2"));
}
