//! Deployments after a completed or stuck rollout, and EndpointSlices when ports change.

use serde_json::{Value, json};

use crate::workloads::set_image;
use crate::world::{World, deployment, template};
use crate::{with_deployment, with_node};

/// A Deployment of two replicas whose rolling update from `v1` to `broken` cannot finish.
fn with_stuck_rollout() -> World {
    let mut world = with_deployment(2);
    world.kubelet = false;
    set_image(&mut world, "deployments.apps", "web", "broken");
    world.settle();
    assert_eq!(active_sets(&world), [json!(["broken", 2]), json!(["v1", 1])]);
    world
}

/// The image and the size of each ReplicaSet that has replicas.
fn active_sets(world: &World) -> Vec<Value> {
    let mut sets: Vec<Value> = world
        .list("replicasets.apps", "default")
        .iter()
        .map(|set| &set["spec"])
        .filter(|spec| spec["replicas"] != 0)
        .map(|spec| json!([spec["template"]["spec"]["containers"][0]["image"], spec["replicas"]]))
        .collect();
    sets.sort_by_key(Value::to_string);
    sets
}

#[test]
fn stuck_rollout_continues_when_strategy_and_replicas_change_together() {
    for (image, replicas) in [("v2", 3), ("v2", 1), ("v1", 3), ("broken", 3)] {
        let mut world = with_stuck_rollout();
        world.edit_and_settle("deployments.apps", "default", "web", |web| {
            web["spec"]["strategy"] = json!({"type": "Recreate"});
            web["spec"]["template"] = template("web", image);
            web["spec"]["replicas"] = json!(replicas);
        });
        world.kubelet = true;
        world.settle();
        assert_eq!(active_sets(&world), [json!([image, replicas])]);
    }
}

#[test]
fn paused_recreate_deployment_scales_several_active_sets() {
    let mut world = with_stuck_rollout();
    world.edit_and_settle("deployments.apps", "default", "web", |web| {
        web["spec"]["strategy"] = json!({"type": "Recreate"});
        web["spec"]["paused"] = json!(true);
        web["spec"]["replicas"] = json!(6);
    });
    assert_eq!(active_sets(&world), [json!(["broken", 4]), json!(["v1", 2])]);
}

#[test]
fn unready_pod_after_a_rollout_causes_no_hot_loop() {
    let mut world = World::with_controllers(&[
        "system-namespaces-controller",
        "namespace-controller",
        "deployment-controller",
        "replicaset-controller",
    ]);
    world.create_and_settle("deployments.apps", deployment("web", 2, "v1"));
    world.now_ms += 3_600_000;
    let pod = world.list("pods", "default").remove(0);
    let name = pod["metadata"]["name"].as_str().unwrap();
    world.edit_and_settle("pods", "default", name, |pod| {
        pod["status"]["conditions"] = json!([]);
    });
    let web = world.get("deployments.apps", "default", "web").unwrap();
    assert_eq!(web["status"]["availableReplicas"], 1);
    let is_busy = |at_ms: u64| at_ms < world.now_ms + 1_000;
    assert!(!world.next_requeue_ms().is_some_and(is_busy));
}

#[test]
fn endpoint_slice_is_reused_when_ports_change() {
    let mut world = with_node();
    world.create("deployments.apps", deployment("web", 2, "v1"));
    let spec = json!({"selector": {"app": "web"}, "ports": [{"port": 80}]});
    let metadata = json!({"name": "web", "namespace": "default"});
    world.create_and_settle("services", json!({"metadata": metadata, "spec": spec}));
    let slice = |world: &World| -> (Value, Value, usize) {
        let mut slices = world.list("endpointslices.discovery.k8s.io", "default");
        assert_eq!(slices.len(), 1);
        let slice = slices.remove(0);
        let endpoints = slice["endpoints"].as_array().unwrap().len();
        let port = slice["ports"][0]["port"].clone();
        (slice["metadata"]["uid"].clone(), port, endpoints)
    };
    let (uid, port, num_endpoints) = slice(&world);
    assert_eq!((port, num_endpoints), (json!(80), 2));
    world.edit_and_settle("services", "default", "web", |service| {
        service["spec"]["ports"][0]["targetPort"] = json!(8080);
    });
    assert_eq!(slice(&world), (uid, json!(8080), 2));
}
