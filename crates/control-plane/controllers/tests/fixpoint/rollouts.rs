//! Deployments after a completed rollout, and EndpointSlices when a Service's ports change.

use serde_json::{Value, json};

use crate::with_node;
use crate::world::{World, deployment};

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
