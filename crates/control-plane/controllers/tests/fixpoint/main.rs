//! Runs all controllers together until they reach a fixpoint.

#![expect(clippy::unwrap_used, reason = "helpers of tests are tests too")]

mod autoscaling;
mod certificates;
mod component_endpoints;
mod csi;
mod custom_resources;
mod daemon_sets;
mod device_taints;
mod disruption;
mod fault_scenarios;
mod faults;
mod ingress;
mod jobs;
mod large_groups;
mod local_volumes;
mod lost_nodes;
mod managed_fields;
mod ownership;
mod rollouts;
mod trust_bundles;
mod undecodable;
mod version_migration;
mod volumes;
mod work_queue;
mod workloads;
mod world;

use kontiki_base::resources::{NETWORK_POLICIES, PODS};
use kontiki_controllers::Propagation;
use kontiki_state::Snapshot;
use serde_json::{Value, json};
use workloads::set_image;
use world::{World, deployment, template};

fn with_node() -> World {
    let mut world = World::new();
    world.add_node("n1");
    world.settle();
    world
}

/// A settled world with one node and the Deployment `web`.
fn with_deployment(replicas: i32) -> World {
    let mut world = with_node();
    world.create_and_settle("deployments.apps", deployment("web", replicas, "v1"));
    world
}

fn ready_pods(snapshot: &Snapshot) -> usize {
    let ready = |pod: &Value| {
        let conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
        conditions.into_iter().any(|condition| condition["type"] == "Ready")
            && pod["metadata"]["deletionTimestamp"].is_null()
    };
    snapshot.list(PODS, None, None).filter(|pod| ready(&pod.value())).count()
}

#[test]
fn new_cluster_gets_namespaces_service_accounts_and_pod_cidrs() {
    let world = with_node();
    for namespace in ["default", "kube-system", "kube-public", "kube-node-lease"] {
        assert!(world.get("serviceaccounts", namespace, "default").is_some(), "{namespace}");
    }
    assert_eq!(world.get("nodes", "", "n1").unwrap()["spec"]["podCIDR"], "10.244.0.0/24");
}

#[test]
fn rolling_update_respects_its_bounds_and_rolls_back() {
    let mut world = with_deployment(5);
    let status = world.get("deployments.apps", "default", "web").unwrap()["status"].clone();
    assert_eq!(status["availableReplicas"], 5, "{status}");
    let progressing = status["conditions"]
        .as_array()
        .unwrap()
        .iter()
        .find(|it| it["type"] == "Progressing")
        .unwrap();
    assert_eq!(progressing["reason"], "NewReplicaSetAvailable");

    world.check = Some(Box::new(|snapshot| {
        let active = snapshot.list(PODS, None, None).filter(|pod| !pod.header.deleting).count();
        assert!(active <= 6, "never above maxSurge: {active}");
        assert!(ready_pods(snapshot) >= 4, "never below minAvailable");
    }));
    set_image(&mut world, "deployments.apps", "web", "v2");
    world.settle();
    let sets = world.list("replicasets.apps", "default");
    assert_eq!(sets.len(), 2);
    let size = |image: &str, world: &World| {
        let sets = world.list("replicasets.apps", "default");
        let set = sets
            .iter()
            .find(|set| set["spec"]["template"]["spec"]["containers"][0]["image"] == image);
        set.map(|set| {
            (
                set["spec"]["replicas"].clone(),
                set["metadata"]["annotations"]["deployment.kubernetes.io/revision"].clone(),
            )
        })
    };
    assert_eq!(size("v1", &world), Some((json!(0), json!("1"))));
    assert_eq!(size("v2", &world), Some((json!(5), json!("2"))));

    // Rolling back reuses the old ReplicaSet with a new revision.
    set_image(&mut world, "deployments.apps", "web", "v1");
    world.settle();
    assert_eq!(size("v1", &world), Some((json!(5), json!("3"))));
    let deployment = world.get("deployments.apps", "default", "web").unwrap();
    assert_eq!(deployment["metadata"]["annotations"]["deployment.kubernetes.io/revision"], "3");
    assert_eq!(deployment["status"]["observedGeneration"], deployment["metadata"]["generation"]);
}

#[test]
fn recreate_never_runs_old_and_new_together() {
    let mut world = with_node();
    let mut old = deployment("web", 3, "v1");
    old["spec"]["strategy"] = json!({"type": "Recreate"});
    world.create_and_settle("deployments.apps", old);
    world.check = Some(Box::new(|snapshot| {
        let pods = snapshot.list(PODS, None, None).map(|pod| pod.value());
        let images: std::collections::BTreeSet<String> = pods
            .map(|pod| pod["spec"]["containers"][0]["image"].as_str().unwrap().to_owned())
            .collect();
        assert!(images.len() <= 1, "{images:?}");
    }));
    set_image(&mut world, "deployments.apps", "web", "v2");
    world.settle();
    assert_eq!(ready_pods(&world.snapshot()), 3);
}

#[test]
fn paused_deployment_scales_but_does_not_roll_out() {
    let mut world = with_deployment(2);
    world.edit_and_settle("deployments.apps", "default", "web", |it| {
        it["spec"]["paused"] = json!(true);
        it["spec"]["template"] = template("web", "v2");
        it["spec"]["replicas"] = json!(4);
    });
    assert_eq!(world.list("replicasets.apps", "default").len(), 1, "no rollout while paused");
    assert_eq!(world.list("pods", "default").len(), 4, "scaled while paused");
    world.edit_and_settle("deployments.apps", "default", "web", |it| {
        it["spec"]["paused"] = json!(false)
    });
    assert_eq!(world.list("replicasets.apps", "default").len(), 2);
    let images: Vec<Value> = world.list("pods", "default");
    assert!(images.iter().all(|pod| pod["spec"]["containers"][0]["image"] == "v2"));
}

#[test]
fn min_ready_seconds_is_synced_to_the_replica_set() {
    let mut world = with_node();
    world.create("deployments.apps", deployment("web", 1, "v1"));
    let mut set_with = |seconds: Option<i32>| {
        world.edit_and_settle("deployments.apps", "default", "web", |it| {
            let spec = it["spec"].as_object_mut().unwrap();
            spec.remove("minReadySeconds");
            spec.extend(seconds.map(|seconds| ("minReadySeconds".to_owned(), json!(seconds))));
        });
        world.list("replicasets.apps", "default").remove(0)
    };
    assert_eq!(set_with(Some(5))["spec"]["minReadySeconds"], 5);
    assert!(set_with(None)["spec"].get("minReadySeconds").is_none());
}

#[test]
fn deletion_follows_the_propagation_policy() {
    for (propagation, left) in
        [(Propagation::Background, 0), (Propagation::Foreground, 0), (Propagation::Orphan, 2)]
    {
        let mut world = with_node();
        world.create_and_settle("deployments.apps", deployment("web", 2, "v1"));
        world.delete_with("deployments.apps", "default", "web", propagation);
        world.settle();
        assert!(world.get("deployments.apps", "default", "web").is_none(), "{propagation:?}");
        assert_eq!(world.list("pods", "default").len(), left, "{propagation:?}");
        let sets = world.list("replicasets.apps", "default");
        assert_eq!(sets.len(), left.min(1), "{propagation:?}");
        assert!(sets.iter().all(|set| set["metadata"]["ownerReferences"].is_null()));
    }
}

#[test]
fn foreground_deletion_resolves_ownership_cycles() {
    let mut world = with_node();
    let names = ["a", "b", "c"];
    for name in names {
        let metadata = json!({"name": name, "namespace": "default"});
        world.create("pods", json!({"metadata": metadata, "spec": template("x", "v1")["spec"]}));
    }
    for (idx, name) in names.iter().enumerate() {
        let owner = names[(idx + 1) % names.len()];
        let uid = world.get("pods", "default", owner).unwrap()["metadata"]["uid"].clone();
        world.edit("pods", "default", name, |pod| {
            pod["metadata"]["ownerReferences"] = json!([{"apiVersion": "v1", "kind": "Pod",
                "name": owner, "uid": uid, "controller": true, "blockOwnerDeletion": true}]);
        });
    }
    world.settle();
    assert_eq!(world.list("pods", "default").len(), 3);
    world.delete_with("pods", "default", "a", Propagation::Foreground);
    world.settle();
    assert!(world.list("pods", "default").is_empty());
}

/// An annotation so large that a few objects with it fill a proposal.
fn large_annotation() -> Value {
    json!({"note": "x".repeat(250_000)})
}

#[test]
fn deleted_namespace_is_emptied_pods_first() {
    let mut world = with_node();
    world.create_and_settle("namespaces", json!({"metadata": {"name": "team"}}));
    let mut web = deployment("web", 20, "v1");
    web["metadata"]["namespace"] = json!("team");
    web["spec"]["template"]["metadata"]["annotations"] = large_annotation();
    world.create("deployments.apps", web);
    let guard = json!({"name": "guard", "namespace": "team"});
    let guard = json!({"metadata": guard, "spec": {"podSelector": {}}});
    world.create_and_settle("networkpolicies.networking.k8s.io", guard);
    assert_eq!(world.list("pods", "team").len(), 20);
    world.check = Some(Box::new(|snapshot| {
        let num_left = |resource| snapshot.list(resource, Some("team"), None).count();
        let is_guarded = num_left(NETWORK_POLICIES) > 0;
        assert!(is_guarded || num_left(PODS) == 0);
    }));
    world.delete_and_settle("namespaces", "", "team");
    world.advance(4_000);
    assert_eq!(
        world.list("pods", "team").len(),
        20,
        "clients get time to delete objects themselves"
    );
    world.advance(1_000);
    assert!(world.get("namespaces", "", "team").is_none());
    assert_eq!(world.snapshot().objects().filter(|it| &*it.key.namespace == "team").count(), 0);
}

#[test]
fn job_completes_and_counts_each_pod_once() {
    let mut world = with_node();
    let mut spec = template("sum", "v1");
    spec["spec"]["restartPolicy"] = json!("Never");
    world.create(
        "jobs.batch",
        json!({
            "metadata": {"name": "sum", "namespace": "default"},
            "spec": {"completions": 3, "parallelism": 2, "template": spec,
                "selector": {"matchLabels": {"app": "sum"}}},
        }),
    );
    for _ in 0..6 {
        world.settle();
        world.end_pods("Succeeded");
    }
    world.settle();
    let status = world.get("jobs.batch", "default", "sum").unwrap()["status"].clone();
    assert_eq!(status["succeeded"], 3, "{status}");
    let complete = status["conditions"].as_array().unwrap();
    let types: Vec<&str> = complete.iter().map(|it| it["type"].as_str().unwrap()).collect();
    assert_eq!(types, ["SuccessCriteriaMet", "Complete"]);
    let pods = world.list("pods", "default");
    assert_eq!(pods.len(), 3);
    assert!(pods.iter().all(|pod| pod["metadata"]["finalizers"].is_null()));
}

#[test]
fn rejected_replica_set_is_reported_and_stalls_the_rollout() {
    let mut world = with_node();
    world.rejects = Some("replicasets.apps");
    world.create_and_settle("deployments.apps", deployment("web", 3, "v1"));
    let conditions = |world: &World| {
        let web = world.get("deployments.apps", "default", "web").unwrap();
        web["status"]["conditions"].clone()
    };
    let reported = conditions(&world);
    assert_eq!(reported.as_array().unwrap().len(), 1, "{reported}");
    assert_eq!(reported[0]["reason"], "ReplicaSetCreateError");
    world.rejects = None;
    world.settle();
    assert_eq!(ready_pods(&world.snapshot()), 3);
    let reported = conditions(&world);
    let all = reported.as_array().unwrap();
    assert!(all.iter().all(|it| it["status"] == "True"), "{reported}");
    // Old pods are not deleted while the new ReplicaSet is rejected.
    world.rejects = Some("replicasets.apps");
    set_image(&mut world, "deployments.apps", "web", "v2");
    world.settle();
    assert_eq!(ready_pods(&world.snapshot()), 3);
}

#[test]
fn endpoint_slices_follow_pods() {
    let mut world = with_node();
    world.create("deployments.apps", deployment("web", 3, "v1"));
    world.create(
        "services",
        json!({
            "metadata": {"name": "web", "namespace": "default"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]},
        }),
    );
    world.settle();
    let slices = world.list("endpointslices.discovery.k8s.io", "default");
    assert_eq!(slices.len(), 1);
    assert_eq!(slices[0]["ports"][0]["port"], 8080);
    assert_eq!(slices[0]["endpoints"].as_array().unwrap().len(), 3);
    world.scale_and_settle("deployments.apps", "web", 0);
    let slices = world.list("endpointslices.discovery.k8s.io", "default");
    assert_eq!(slices.len(), 1, "expected a placeholder slice");
    assert!(slices[0]["endpoints"].as_array().is_none_or(Vec::is_empty));
    for families in [json!(["IPv4", "IPv6"]), json!(["IPv6"])] {
        world.edit_and_settle("services", "default", "web", |service| {
            service["spec"]["ipFamilies"] = families.clone();
        });
        let slices = world.list("endpointslices.discovery.k8s.io", "default");
        assert_eq!(slices.len(), families.as_array().unwrap().len());
    }
    world.delete_and_settle("services", "default", "web");
    assert!(world.list("endpointslices.discovery.k8s.io", "default").is_empty());
}

#[test]
fn unreachable_node_is_evicted_unless_all_nodes_are_down() {
    let mut world = with_node();
    world.add_node("n2");
    world.create_and_settle("deployments.apps", deployment("web", 1, "v1"));
    world.heartbeats.insert("n1".into(), world.now_ms);
    world.restart_manager();
    world.advance(41_000);
    let taints = world.get("nodes", "", "n1").unwrap()["spec"]["taints"].clone();
    let effects: Vec<&str> =
        taints.as_array().unwrap().iter().map(|taint| taint["effect"].as_str().unwrap()).collect();
    assert_eq!(effects, ["NoSchedule", "NoExecute"], "{taints}");
    assert_eq!(ready_pods(&world.snapshot()), 1, "still listed");
    world.kubelet = false;
    world.advance(301_000);
    let pods = world.list("pods", "default");
    assert!(pods.iter().any(|pod| !pod["metadata"]["deletionTimestamp"].is_null()), "evicted");

    world.heartbeats.insert("n2".into(), 0);
    world.restart_manager();
    world.settle();
    let all_down = world.get("nodes", "", "n1").unwrap()["spec"]["taints"].clone();
    let evicting = all_down.as_array().unwrap().iter().any(|it| it["effect"] == "NoExecute");
    assert!(!evicting, "nothing is evicted while all nodes are down");
}

#[test]
fn pods_are_marked_not_ready_only_without_heartbeats() {
    let mut world = with_deployment(1);
    world.add_node("n2");
    let ready = |world: &World| {
        let pod = world.list("pods", "default").remove(0);
        pod["status"]["conditions"][0]["status"].clone()
    };
    world.edit_and_settle("nodes", "", "n1", |node| {
        node["status"]["conditions"][0]["status"] = json!("False");
    });
    assert_eq!(ready(&world), "True", "a live node reports readiness itself");
    world.heartbeats.insert("n1".into(), world.now_ms);
    world.restart_manager();
    world.advance(41_000);
    assert_eq!(ready(&world), "False");
}

#[test]
fn pod_cidr_of_a_deleted_node_is_reassigned() {
    let mut world = World::new();
    world.settings.cluster_cidr = "10.244.0.0/24".parse().unwrap();
    ["n1", "n2"].iter().for_each(|name| world.add_node(name));
    world.settle();
    let pod_cidr = |world: &World| world.get("nodes", "", "n2").unwrap()["spec"]["podCIDR"].clone();
    assert_eq!(pod_cidr(&world), Value::Null);
    world.delete_and_settle("nodes", "", "n1");
    assert_eq!(pod_cidr(&world), "10.244.0.0/24");
}

#[test]
fn default_priority_classes_and_flow_schemas_are_maintained() {
    const CLASSES: &str = "priorityclasses.scheduling.k8s.io";
    const SCHEMAS: &str = "flowschemas.flowcontrol.apiserver.k8s.io";
    const LEVELS: &str = "prioritylevelconfigurations.flowcontrol.apiserver.k8s.io";
    let mut world = World::new();
    let critical = world.get(CLASSES, "", "system-node-critical").unwrap();
    assert_eq!(critical["value"], 2_000_001_000);
    assert_eq!(world.list(LEVELS, "").len(), 8);
    let schema = world.get(SCHEMAS, "", "probes").unwrap();
    assert_eq!(schema["status"]["conditions"][0]["status"], "False");
    // Changes are reverted.
    world.edit(SCHEMAS, "", "probes", |schema| {
        schema["spec"]["matchingPrecedence"] = json!(77);
    });
    world.delete_and_settle(LEVELS, "", "workload-low");
    let schema = world.get(SCHEMAS, "", "probes").unwrap();
    assert_eq!(schema["spec"]["matchingPrecedence"], 2);
    assert!(world.get(LEVELS, "", "workload-low").is_some());
    // They are kept if the annotation turns automatic updates off.
    world.edit_and_settle(SCHEMAS, "", "probes", |schema| {
        schema["metadata"]["annotations"] = json!({"apf.kubernetes.io/autoupdate-spec": "false"});
        schema["spec"]["matchingPrecedence"] = json!(77);
        schema["spec"]["priorityLevelConfiguration"]["name"] = json!("none");
    });
    let schema = world.get(SCHEMAS, "", "probes").unwrap();
    assert_eq!(schema["spec"]["matchingPrecedence"], 77);
    assert_eq!(schema["status"]["conditions"][0]["reason"], "NotFound");
}

#[test]
fn pods_are_created_once_their_priority_class_exists() {
    let mut world = with_node();
    let mut web = deployment("web", 1, "nginx");
    web["spec"]["template"]["spec"]["priorityClassName"] = json!("high");
    world.create_and_settle("deployments.apps", web);
    assert!(world.list("pods", "default").is_empty());
    let class = json!({"metadata": {"name": "high"}, "value": 1000});
    world.create_and_settle("priorityclasses.scheduling.k8s.io", class);
    assert_eq!(world.list("pods", "default")[0]["spec"]["priority"], 1000);
}

#[test]
fn quota_status_reports_usage() {
    let mut world = with_node();
    // This world has no quota admission to charge new objects, so wait for the periodic recount.
    let settle = |world: &mut World| {
        world.settle();
        world.advance(300_000);
    };
    let quota = |hard: Value| json!({"metadata": {"name": "q", "namespace": "default"}, "spec": {"hard": hard}});
    let hard = json!({"pods": "5", "count/replicasets.apps": "4", "services": "3", "limits.memory": "1Gi"});
    world.create("resourcequotas", quota(hard.clone()));
    world.create("deployments.apps", deployment("web", 3, "v1"));
    settle(&mut world);
    let status =
        |world: &World| world.get("resourcequotas", "default", "q").unwrap()["status"].clone();
    let used =
        json!({"pods": "3", "count/replicasets.apps": "1", "services": "0", "limits.memory": "0"});
    assert_eq!(status(&world), json!({"hard": hard, "used": used}));
    world.scale("deployments.apps", "web", 1);
    world.edit("resourcequotas", "default", "q", |quota| {
        quota["spec"]["hard"] = json!({"pods": "2"});
    });
    settle(&mut world);
    assert_eq!(status(&world), json!({"hard": {"pods": "2"}, "used": {"pods": "1"}}));
    // A scoped quota only counts the objects in its scope.
    world.edit("resourcequotas", "default", "q", |quota| {
        quota["spec"]["scopes"] = json!(["NotBestEffort"]);
    });
    settle(&mut world);
    assert_eq!(status(&world)["used"], json!({"pods": "0"}));
}
