//! StatefulSets, DaemonSets and ReplicationControllers.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_base::resources::PODS;
use serde_json::{Value, json};

use crate::with_node;
use crate::world::{World, template};

const SETS: &str = "statefulsets.apps";
const DAEMONS: &str = "daemonsets.apps";
const REVISIONS: &str = "controllerrevisions.apps";
const CLAIMS: &str = "persistentvolumeclaims";

pub fn stateful_set(replicas: i32, policy: &str) -> Value {
    json!({
        "metadata": {"name": "db", "namespace": "default"},
        "spec": {
            "replicas": replicas,
            "serviceName": "db",
            "podManagementPolicy": policy,
            "selector": {"matchLabels": {"app": "db"}},
            "template": template("db", "v1"),
            "volumeClaimTemplates": [{
                "metadata": {"name": "data"},
                "spec": {"accessModes": ["ReadWriteOnce"],
                    "resources": {"requests": {"storage": "1Gi"}}},
            }],
        },
    })
}

pub fn daemon_set() -> Value {
    json!({
        "metadata": {"name": "agent", "namespace": "default"},
        "spec": {
            "selector": {"matchLabels": {"app": "agent"}},
            "template": template("agent", "v1"),
        },
    })
}

fn pods(world: &World) -> BTreeMap<String, String> {
    let pods = world.list("pods", "default").into_iter();
    pods.filter(|pod| pod["metadata"]["deletionTimestamp"].is_null())
        .map(|pod| {
            let text = |value: &Value| value.as_str().unwrap().to_owned();
            let image = &pod["spec"]["containers"][0]["image"];
            (text(&pod["metadata"]["name"]), text(image))
        })
        .collect()
}

fn names(world: &World, resource: &str) -> Vec<String> {
    let objects = world.list(resource, "default").into_iter();
    objects.map(|it| it["metadata"]["name"].as_str().unwrap().to_owned()).collect()
}

fn status(world: &World, resource: &str, name: &str) -> Value {
    world.get(resource, "default", name).unwrap()["status"].take()
}

/// Increments a DaemonSet's template generation, as the API server does.
pub fn bump_template_generation(set: &mut Value) {
    let pointer = "/metadata/annotations/deprecated.daemonset.template.generation";
    let Some(counted) = set.pointer_mut(pointer) else {
        return;
    };
    let number: i64 = counted.as_str().unwrap().parse().unwrap();
    *counted = json!((number + 1).to_string());
}

pub fn set_image(world: &mut World, resource: &str, name: &str, image: &str) {
    world.edit(resource, "default", name, |it| {
        it["spec"]["template"]["spec"]["containers"][0]["image"] = json!(image);
        bump_template_generation(it);
    });
}

#[test]
fn stateful_pods_are_created_in_order_with_their_identity() {
    let mut world = with_node();
    let peak = std::cell::Cell::new(0);
    world.check = Some(Box::new(move |snapshot| {
        let pods: Vec<Value> = snapshot.list(PODS, None, None).map(|it| it.value()).collect();
        let unready = pods.iter().filter(|pod| pod["status"]["phase"] != "Running");
        assert!(unready.count() <= 1, "one after another");
        assert!(pods.len() >= peak.get());
        peak.set(pods.len());
    }));
    world.create_and_settle(SETS, stateful_set(3, "OrderedReady"));
    world.check = None;
    assert_eq!(names(&world, "pods"), ["db-0", "db-1", "db-2"]);
    assert_eq!(names(&world, CLAIMS), ["data-db-0", "data-db-1", "data-db-2"]);
    let pod = world.get("pods", "default", "db-1").unwrap();
    let labels = &pod["metadata"]["labels"];
    assert_eq!(labels["statefulset.kubernetes.io/pod-name"], "db-1");
    assert_eq!(labels["apps.kubernetes.io/pod-index"], "1");
    assert_eq!(pod["spec"]["hostname"], "db-1");
    assert_eq!(pod["spec"]["subdomain"], "db");
    let volume = &pod["spec"]["volumes"][0];
    assert_eq!(volume["persistentVolumeClaim"]["claimName"], "data-db-1");
    let status = status(&world, SETS, "db");
    assert_eq!(status["replicas"], 3);
    assert_eq!(status["availableReplicas"], 3);
    assert_eq!(status["currentRevision"], status["updateRevision"]);
    assert_eq!(labels["controller-revision-hash"], status["updateRevision"]);
    assert_eq!(status["collisionCount"], 0);

    world.scale_and_settle(SETS, "db", 1);
    assert_eq!(names(&world, "pods"), ["db-0"]);
    assert_eq!(names(&world, CLAIMS).len(), 3, "claims are retained");
}

#[test]
fn unready_pod_blocks_only_ordered_sets() {
    for (policy, num_pods) in [("OrderedReady", 1), ("Parallel", 3)] {
        let mut world = with_node();
        world.kubelet = false;
        world.create_and_settle(SETS, stateful_set(3, policy));
        assert_eq!(world.list("pods", "default").len(), num_pods, "{policy}");
        world.scale(SETS, "db", 0);
        world.kubelet = true;
        world.settle();
        assert!(world.list("pods", "default").is_empty());
    }
}

#[test]
fn huge_replica_count_starts_with_the_first_pod() {
    let mut world = with_node();
    world.kubelet = false;
    world.create_and_settle(SETS, stateful_set(i32::MAX, "OrderedReady"));
    assert_eq!(pods(&world).into_keys().collect::<Vec<_>>(), ["db-0"]);
}

#[test]
fn unavailable_pods_of_a_parallel_set_are_updated() {
    let mut world = with_node();
    world.kubelet = false;
    world.create_and_settle(SETS, stateful_set(3, "Parallel"));
    set_image(&mut world, SETS, "db", "v2");
    world.settle();
    let images: Vec<String> = pods(&world).into_values().collect();
    assert_eq!(images, ["v2", "v2", "v2"]);
}

#[test]
fn unavailable_pod_counts_against_max_unavailable() {
    let mut world = with_node();
    world.create_and_settle(SETS, stateful_set(3, "Parallel"));
    world.edit("pods", "default", "db-0", |pod| {
        pod["status"]["conditions"] = json!([]);
    });
    world.kubelet = false;
    set_image(&mut world, SETS, "db", "v2");
    world.settle();
    let active: Vec<String> = pods(&world).into_keys().collect();
    assert_eq!(active, ["db-1", "db-2"]);
}

#[test]
fn rolling_update_respects_the_partition_and_rolls_back() {
    let mut world = with_node();
    world.create_and_settle(SETS, stateful_set(3, "OrderedReady"));
    world.edit(SETS, "default", "db", |it| {
        it["spec"]["updateStrategy"]["rollingUpdate"]["partition"] = json!(2);
    });
    set_image(&mut world, SETS, "db", "v2");
    world.settle();
    let images = |world: &World| pods(world).into_values().collect::<Vec<_>>();
    assert_eq!(images(&world), ["v1", "v1", "v2"]);
    let canary = status(&world, SETS, "db");
    assert_eq!(canary["updatedReplicas"], 1);
    assert_eq!(canary["currentReplicas"], 2);
    assert_ne!(canary["currentRevision"], canary["updateRevision"]);
    // Pods below the partition are recreated from the old revision.
    world.delete("pods", "default", "db-0");
    world.delete_and_settle("pods", "default", "db-2");
    assert_eq!(images(&world), ["v1", "v1", "v2"]);
    world.edit_and_settle(SETS, "default", "db", |it| {
        it["spec"]["updateStrategy"]["rollingUpdate"]["partition"] = json!(0);
    });
    assert_eq!(images(&world), ["v2", "v2", "v2"]);
    let done = status(&world, SETS, "db");
    assert_eq!(done["currentRevision"], canary["updateRevision"]);
    assert_eq!(names(&world, REVISIONS).len(), 2);

    set_image(&mut world, SETS, "db", "v1");
    world.settle();
    assert_eq!(images(&world), ["v1", "v1", "v1"]);
    let revisions = world.list(REVISIONS, "default");
    assert_eq!(revisions.len(), 2, "the old revision is the newest again");
    let numbers: BTreeSet<i64> =
        (revisions.iter()).map(|it| it["revision"].as_i64().unwrap()).collect();
    assert_eq!(numbers, BTreeSet::from([2, 3]));
}

#[test]
fn stateful_set_update_respects_max_unavailable() {
    let mut world = with_node();
    world.create_and_settle(SETS, stateful_set(4, "Parallel"));
    world.check = Some(Box::new(|snapshot| {
        let pods = snapshot.list(PODS, None, None);
        let active = pods.filter(|pod| !pod.header.deleting).count();
        assert!(active >= 2, "{active}");
    }));
    world.edit(SETS, "default", "db", |it| {
        it["spec"]["updateStrategy"]["rollingUpdate"]["maxUnavailable"] = json!("50%");
    });
    set_image(&mut world, SETS, "db", "v2");
    world.settle();
    assert!(pods(&world).values().all(|image| image == "v2"));
}

#[test]
fn on_delete_strategy_updates_only_deleted_pods() {
    let mut world = with_node();
    let mut set = stateful_set(2, "OrderedReady");
    set["spec"]["updateStrategy"] = json!({"type": "OnDelete"});
    world.create_and_settle(SETS, set);
    set_image(&mut world, SETS, "db", "v2");
    world.settle();
    assert!(pods(&world).values().all(|image| image == "v1"));
    world.delete_and_settle("pods", "default", "db-0");
    assert_eq!(pods(&world)["db-0"], "v2");
    assert_eq!(pods(&world)["db-1"], "v1");
    let partly = status(&world, SETS, "db");
    assert_ne!(partly["currentRevision"], partly["updateRevision"]);
    world.delete_and_settle("pods", "default", "db-1");
    let done = status(&world, SETS, "db");
    assert_eq!(done["currentRevision"], done["updateRevision"]);
}

#[test]
fn claim_of_another_controller_is_released() {
    let mut world = with_node();
    let mut set = stateful_set(1, "OrderedReady");
    set["spec"]["persistentVolumeClaimRetentionPolicy"] =
        json!({"whenScaled": "Retain", "whenDeleted": "Delete"});
    world.create_and_settle(SETS, set);
    let other = json!({"apiVersion": "example.com/v1", "kind": "Database", "name": "db",
        "uid": "other", "controller": true});
    world.edit_and_settle(CLAIMS, "default", "data-db-0", |claim| {
        let owners = claim["metadata"]["ownerReferences"].as_array_mut().unwrap();
        owners[0]["controller"] = json!(false);
        owners.push(other.clone());
    });
    let claim = world.get(CLAIMS, "default", "data-db-0").unwrap();
    assert_eq!(claim["metadata"]["ownerReferences"], json!([other]));
}

#[test]
fn stateful_set_makes_itself_the_controller_of_its_claim_again() {
    let mut world = with_node();
    let mut set = stateful_set(1, "OrderedReady");
    set["spec"]["persistentVolumeClaimRetentionPolicy"] =
        json!({"whenScaled": "Retain", "whenDeleted": "Delete"});
    world.create_and_settle(SETS, set);
    let owners = |world: &World| {
        world.get(CLAIMS, "default", "data-db-0").unwrap()["metadata"]["ownerReferences"].clone()
    };
    let before = owners(&world);
    world.edit_and_settle(CLAIMS, "default", "data-db-0", |claim| {
        claim["metadata"]["ownerReferences"][0]["controller"] = json!(false);
    });
    assert_eq!(owners(&world), before);
}

#[test]
fn start_ordinal_is_used_and_failed_pods_are_recreated() {
    let mut world = with_node();
    let mut set = stateful_set(2, "OrderedReady");
    set["spec"]["ordinals"] = json!({"start": 5});
    world.create_and_settle(SETS, set);
    assert_eq!(names(&world, "pods"), ["db-5", "db-6"]);
    let uid = |world: &World| {
        let pod = world.get("pods", "default", "db-5").unwrap();
        pod["metadata"]["uid"].as_str().unwrap().to_owned()
    };
    let before = uid(&world);
    world.edit_and_settle("pods", "default", "db-5", |pod| {
        pod["status"]["phase"] = json!("Failed");
    });
    assert_ne!(uid(&world), before);
}

#[test]
fn claims_follow_the_retention_policy() {
    let mut world = with_node();
    let mut set = stateful_set(3, "OrderedReady");
    set["spec"]["persistentVolumeClaimRetentionPolicy"] =
        json!({"whenScaled": "Delete", "whenDeleted": "Retain"});
    world.create_and_settle(SETS, set);
    world.scale_and_settle(SETS, "db", 1);
    assert_eq!(names(&world, CLAIMS), ["data-db-0"]);
    world.edit_and_settle(SETS, "default", "db", |it| {
        it["spec"]["persistentVolumeClaimRetentionPolicy"] =
            json!({"whenScaled": "Retain", "whenDeleted": "Delete"});
        it["spec"]["replicas"] = json!(2);
    });
    assert_eq!(names(&world, CLAIMS).len(), 2);
    world.delete_and_settle(SETS, "default", "db");
    assert_eq!(names(&world, CLAIMS), [""; 0]);
    assert_eq!(names(&world, REVISIONS), [""; 0]);
}

#[test]
fn revision_history_is_truncated() {
    let mut world = with_node();
    let mut set = stateful_set(1, "OrderedReady");
    set["spec"]["revisionHistoryLimit"] = json!(1);
    world.create(SETS, set);
    let mut daemons = daemon_set();
    daemons["spec"]["revisionHistoryLimit"] = json!(1);
    world.create_and_settle(DAEMONS, daemons);
    for image in ["v2", "v3", "v4"] {
        set_image(&mut world, SETS, "db", image);
        set_image(&mut world, DAEMONS, "agent", image);
        world.settle();
    }
    assert_eq!(names(&world, REVISIONS).len(), 4, "two of each set");
}

fn nodes_of(world: &World) -> Vec<String> {
    let pods = world.list("pods", "default").into_iter();
    let node = |pod: Value| pod["spec"]["nodeName"].as_str().unwrap().to_owned();
    let mut nodes: Vec<String> = pods.map(node).collect();
    nodes.sort();
    nodes
}

#[test]
fn daemon_pods_follow_node_eligibility() {
    let mut world = with_node();
    world.add_node("n2");
    world.create_and_settle(DAEMONS, daemon_set());
    assert_eq!(nodes_of(&world), ["n1", "n2"]);
    world.add_node("n3");
    world.settle();
    assert_eq!(nodes_of(&world), ["n1", "n2", "n3"]);
    let counted = status(&world, DAEMONS, "agent");
    for field in [
        "desiredNumberScheduled",
        "currentNumberScheduled",
        "numberReady",
        "numberAvailable",
        "updatedNumberScheduled",
    ] {
        assert_eq!(counted[field], 3, "{field}");
    }
    // A NoSchedule taint keeps the existing pod, but a node selector that no longer matches does
    // not.
    world.edit_and_settle("nodes", "", "n2", |node| {
        node["spec"]["taints"] = json!([{"key": "x", "effect": "NoSchedule"}]);
    });
    assert_eq!(nodes_of(&world).len(), 3);
    let counted = status(&world, DAEMONS, "agent");
    assert_eq!(counted["numberMisscheduled"], 1);
    world.edit_and_settle(DAEMONS, "default", "agent", |it| {
        it["spec"]["template"]["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": "n3"});
    });
    assert_eq!(nodes_of(&world), ["n3"]);
}

#[test]
fn daemon_set_update_is_bounded_and_rollback_keeps_pods() {
    let mut world = with_node();
    ["n2", "n3"].iter().for_each(|node| world.add_node(node));
    world.create_and_settle(DAEMONS, daemon_set());
    let before = names(&world, "pods");
    world.check = Some(Box::new(|snapshot| {
        let pods = snapshot.list(PODS, None, None);
        let active = pods.filter(|pod| !pod.header.deleting).count();
        assert!((2..=3).contains(&active), "{active}");
    }));
    set_image(&mut world, DAEMONS, "agent", "v2");
    world.settle();
    assert!(pods(&world).values().all(|image| image == "v2"));
    assert!(names(&world, "pods").iter().all(|it| !before.contains(it)));

    // A broken template stalls the update at one pod, and the rollback only replaces that one.
    let good = names(&world, "pods");
    world.kubelet = false;
    set_image(&mut world, DAEMONS, "agent", "broken");
    world.settle();
    world.edit("pods", "default", &good[0], |_| {});
    set_image(&mut world, DAEMONS, "agent", "v2");
    world.kubelet = true;
    world.check = None;
    world.settle();
    let after = names(&world, "pods");
    let kept = good.iter().filter(|it| after.contains(it)).count();
    assert_eq!((kept, after.len()), (2, 3));
}

#[test]
fn surge_creates_daemon_pods_before_deleting_old_ones() {
    let mut world = with_node();
    world.add_node("n2");
    let mut set = daemon_set();
    set["spec"]["updateStrategy"] = json!({"type": "RollingUpdate",
        "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}});
    world.create_and_settle(DAEMONS, set);
    world.check = Some(Box::new(|snapshot| {
        let pods = snapshot.list(PODS, None, None).map(|pod| pod.value());
        let ready = pods.filter(|pod| {
            pod["metadata"]["deletionTimestamp"].is_null() && pod["status"]["phase"] == "Running"
        });
        assert!(ready.count() >= 2, "each node should keep a running pod");
    }));
    set_image(&mut world, DAEMONS, "agent", "v2");
    world.settle();
    assert_eq!(nodes_of(&world), ["n1", "n2"]);
    assert!(pods(&world).values().all(|image| image == "v2"));
}

#[test]
fn failed_daemon_pods_are_recreated_with_backoff() {
    let mut world = with_node();
    world.create_and_settle(DAEMONS, daemon_set());
    let fail = |world: &mut World| {
        let before = names(world, "pods");
        world.edit_and_settle("pods", "default", &before[0], |pod| {
            pod["status"]["phase"] = json!("Failed");
        });
        (before.clone(), names(world, "pods") == before)
    };
    assert!(!fail(&mut world).1, "the first failure has no backoff");
    // Later pods are replaced at an age of 1 s, 2 s, 4 s and so on, up to 15 minutes.
    for seconds in [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 900, 900] {
        let (before, waits) = fail(&mut world);
        assert!(waits, "{seconds}");
        world.advance(seconds * 1_000 - 1);
        assert_eq!(names(&world, "pods"), before, "{seconds}");
        world.advance(1);
        let after = names(&world, "pods");
        assert_eq!(after.len(), 1);
        assert_ne!(after, before, "{seconds}");
    }
}

fn replication_controller(replicas: i32) -> Value {
    json!({
        "metadata": {"name": "rc", "namespace": "default"},
        "spec": {"replicas": replicas, "selector": {"app": "rc"}, "template": template("rc", "v1")},
    })
}

#[test]
fn replication_controllers_adopt_release_and_scale() {
    let mut world = with_node();
    let mut orphan = template("rc", "v1");
    orphan["metadata"]["name"] = json!("orphan");
    orphan["metadata"]["namespace"] = json!("default");
    // The pod has an owner, but no controller.
    let namespace = world.get("namespaces", "", "default").unwrap();
    orphan["metadata"]["ownerReferences"] = json!([{"apiVersion": "v1", "kind": "Namespace",
        "name": "default", "uid": namespace["metadata"]["uid"]}]);
    world.create("pods", orphan);
    world.create_and_settle("replicationcontrollers", replication_controller(2));
    assert_eq!(world.list("pods", "default").len(), 2);
    let owner = |world: &World| {
        let pod = world.get("pods", "default", "orphan").unwrap();
        pod["metadata"]["ownerReferences"][1]["kind"].clone()
    };
    assert_eq!(owner(&world), "ReplicationController");
    world.edit_and_settle("pods", "default", "orphan", |pod| {
        pod["metadata"]["labels"]["app"] = json!("other");
    });
    assert_eq!(owner(&world), Value::Null);
    assert_eq!(world.list("pods", "default").len(), 3);
    assert_eq!(status(&world, "replicationcontrollers", "rc")["readyReplicas"], 2);
}

#[test]
fn replica_failure_condition_is_set_and_cleared() {
    let mut world = with_node();
    let mut rc = replication_controller(2);
    rc["spec"]["template"]["spec"]["priorityClassName"] = json!("high");
    world.create_and_settle("replicationcontrollers", rc);
    let before = status(&world, "replicationcontrollers", "rc");
    let condition = &before["conditions"][0];
    assert_eq!(condition["type"], "ReplicaFailure", "{before}");
    assert_eq!(condition["status"], "True");
    assert_eq!(condition["reason"], "FailedCreate");
    let class = json!({"metadata": {"name": "high"}, "value": 1000});
    world.create_and_settle("priorityclasses.scheduling.k8s.io", class);
    let after = status(&world, "replicationcontrollers", "rc");
    assert_eq!(after["conditions"], Value::Null, "{after}");
    assert_eq!(after["replicas"], 2);
}
