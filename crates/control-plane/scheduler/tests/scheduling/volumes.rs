//! The effect of a pod's volumes on the choice of node.

use std::sync::Arc;

use kontiki_scheduler::{Decision, Scheduler};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

fn typed<T: DeserializeOwned>(object: Value) -> Arc<T> {
    Arc::new(serde_json::from_value(object).unwrap())
}

/// Two nodes in two zones, and the StorageClasses `later` (dynamic provisioning) and `static` (no
/// provisioner).
fn cluster() -> Scheduler {
    let mut scheduler = Scheduler::default();
    for (name, zone) in [("n1", "a"), ("n2", "b")] {
        let labels = json!({"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone});
        let node = json!({
            "metadata": {"name": name, "labels": labels}, "spec": {},
            "status": {"allocatable": {"cpu": "4", "memory": "16Gi", "pods": "110"}},
        });
        scheduler.node_upserted(typed(node), 0);
    }
    for (name, provisioner) in
        [("later", "disks.example.com"), ("static", "kubernetes.io/no-provisioner")]
    {
        let class = json!({"metadata": {"name": name}, "provisioner": provisioner,
            "volumeBindingMode": "WaitForFirstConsumer"});
        scheduler.storage_class_changed(name, Some(typed(class)), 0);
    }
    scheduler
}

/// Like `cluster`, with the claim `data`.
fn cluster_with(mut claim: Value) -> Scheduler {
    claim["metadata"]["name"] = json!("data");
    claim["metadata"]["namespace"] = json!("default");
    claim["metadata"]["uid"] = json!("c");
    let mut scheduler = cluster();
    scheduler.claim_changed("default", "data", Some(typed(claim)), 0);
    scheduler
}

fn claim(spec: Value, phase: &str) -> Value {
    json!({"spec": spec, "status": {"phase": phase}})
}

fn pending_claim(class: &str) -> Value {
    claim(json!({"storageClassName": class}), "Pending")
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
    scheduler.volume_changed("v", Some(typed(volume)), 0);
}

fn pod(name: &str) -> Value {
    let volumes = json!([{"name": "d", "persistentVolumeClaim": {"claimName": "data"}}]);
    json!({
        "metadata": {"name": name, "namespace": "default", "uid": name},
        "spec": {"containers": [{"name": "c"}], "volumes": volumes},
    })
}

fn schedule(scheduler: &mut Scheduler, name: &str) -> Result<String, String> {
    scheduler.pod_upserted(typed(pod(name)), 0);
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
    let missing = pre_filter_error("persistentvolumeclaim \"data\" not found");
    assert_eq!(schedule(&mut cluster(), "p"), missing);

    let mut scheduler = cluster_with(pending_claim("unknown"));
    let unbound = pre_filter_error("pod has unbound immediate PersistentVolumeClaims");
    assert_eq!(schedule(&mut scheduler, "p"), unbound);

    assert!(schedule(&mut cluster_with(pending_claim("later")), "p").is_ok());

    let terminating = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
    let mut scheduler = cluster_with(terminating);
    let terminating = pre_filter_error("persistentvolumeclaim \"data\" is being deleted");
    assert_eq!(schedule(&mut scheduler, "p"), terminating);
}

#[test]
fn pod_follows_node_affinity_and_zone_of_a_bound_volume() {
    let bound = json!({"storageClassName": "static", "volumeName": "v"});
    let mut scheduler = cluster_with(claim(bound.clone(), "Bound"));
    let gone =
        filter_error("node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)");
    assert_eq!(schedule(&mut scheduler, "p"), gone);
    for (labels, host, expected) in [
        (json!({}), Some("n2"), "n2"),
        (json!({"topology.kubernetes.io/zone": "b"}), None, "n2"),
        (json!({"topology.kubernetes.io/zone": "x__a"}), None, "n1"),
    ] {
        let mut scheduler = cluster_with(claim(bound.clone(), "Bound"));
        volume(&mut scheduler, labels.clone(), host);
        let node = schedule(&mut scheduler, "p");
        assert_eq!(node.as_deref(), Ok(expected), "{labels} {host:?}");
    }
}

#[test]
fn static_class_needs_an_available_volume() {
    let spec = json!({"storageClassName": "static", "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}}});
    let mut scheduler = cluster_with(claim(spec.clone(), "Pending"));
    let none = filter_error("node(s) didn't find available persistent volumes to bind");
    assert_eq!(schedule(&mut scheduler, "p"), none);
    let mut scheduler = cluster_with(claim(spec, "Pending"));
    volume(&mut scheduler, json!({}), Some("n2"));
    assert_eq!(schedule(&mut scheduler, "p").as_deref(), Ok("n2"));
}

#[test]
fn static_claim_moves_to_a_node_with_an_available_volume() {
    let mut claim = pending_claim("static");
    claim["metadata"]["annotations"] = json!({"volume.kubernetes.io/selected-node": "n1"});
    let mut scheduler = cluster_with(claim);
    volume(&mut scheduler, json!({}), Some("n2"));
    assert_eq!(schedule(&mut scheduler, "p").as_deref(), Ok("n2"));
    // The volume is deleted before the claim is bound, so the pod is requeued.
    scheduler.wait_for_volumes("p");
    scheduler.volume_changed("v", None, 0);
    assert!(scheduler.take_ready_bindings(0).is_empty());
    assert!(scheduler.next_deadline_ms().is_some());
}

#[test]
fn pod_waiting_for_volumes_is_preempted_without_eviction() {
    let mut scheduler = cluster_with(pending_claim("later"));
    let large = |name: &str, extra_spec: Value| {
        let mut large = pod(name);
        large["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "3"}});
        for (field, value) in extra_spec.as_object().unwrap() {
            large["spec"][field] = value.clone();
        }
        typed(large)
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
    let spec = json!({"storageClassName": "later", "accessModes": ["ReadWriteOncePod"]});
    let mut scheduler = cluster_with(claim(spec, "Pending"));
    assert!(schedule(&mut scheduler, "first").is_ok());
    let taken = filter_error(
        "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod",
    );
    assert_eq!(schedule(&mut scheduler, "second"), taken);
}

#[test]
fn node_where_provisioning_failed_is_avoided() {
    for (failed_node, expected) in [("n1", "n2"), ("n2", "n1")] {
        let annotation = format!("2026-01-01T00:00:00Z {failed_node}");
        let mut claim = pending_claim("later");
        claim["metadata"]["annotations"] = json!({"storage.kontiki.io/refusing-nodes": annotation});
        let mut scheduler = cluster_with(claim);
        assert_eq!(schedule(&mut scheduler, "p").as_deref(), Ok(expected));
    }
}

#[test]
fn csi_storage_capacity_filters_nodes() {
    let spec = json!({"storageClassName": "later", "resources": {"requests": {"storage": "2Gi"}}});
    let mut scheduler = cluster_with(claim(spec, "Pending"));
    let name = "disks.example.com";
    let driver = json!({"metadata": {"name": name}, "spec": {"storageCapacity": true}});
    scheduler.csi_driver_changed(name, Some(&typed(driver)), 0);
    for (zone, capacity) in [("a", "1Gi"), ("b", "3Gi")] {
        let topology = json!({"matchLabels": {"topology.kubernetes.io/zone": zone}});
        let storage_capacity = json!({"metadata": {"name": zone}, "storageClassName": "later",
            "capacity": capacity, "nodeTopology": topology});
        scheduler.storage_capacity_changed("default", zone, Some(&typed(storage_capacity)), 0);
    }
    assert_eq!(schedule(&mut scheduler, "p").as_deref(), Ok("n2"));
}
