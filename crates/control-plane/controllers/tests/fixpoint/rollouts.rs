//! Deployments after their rollouts, and what stands behind a Service whose ports change.

use serde_json::{Value, json};

use crate::with_node;
use crate::world::{World, deployment};

#[test]
fn a_pod_that_falls_out_long_after_a_rollout_keeps_nobody_busy() {
    let mut world = World::of(&[
        "system-namespaces-controller",
        "namespace-controller",
        "deployment-controller",
        "replicaset-controller",
    ]);
    world.create("deployments.apps", deployment("web", 2, "v1"));
    world.settle();
    world.now_ms += 3_600_000;
    let pod = world.list("pods", "default").remove(0);
    let name = pod["metadata"]["name"].as_str().unwrap();
    world.edit("pods", "default", name, |pod| {
        pod["status"]["conditions"] = json!([]);
    });
    world.settle();
    let web = world.get("deployments.apps", "default", "web").unwrap();
    assert_eq!(web["status"]["availableReplicas"], 1);
    let is_busy = |at_ms: u64| at_ms < world.now_ms + 1_000;
    assert!(!world.next_look_ms().is_some_and(is_busy));
}

#[test]
fn a_slice_takes_new_ports_in_its_stride() {
    let mut world = with_node();
    world.create("deployments.apps", deployment("web", 2, "v1"));
    let spec = json!({"selector": {"app": "web"}, "ports": [{"port": 80}]});
    let metadata = json!({"name": "web", "namespace": "default"});
    world.create("services", json!({"metadata": metadata, "spec": spec}));
    world.settle();
    let slice = |world: &World| -> (Value, Value, usize) {
        let mut slices = world.list("endpointslices.discovery.k8s.io", "default");
        assert_eq!(slices.len(), 1);
        let slice = slices.remove(0);
        let endpoints = slice["endpoints"].as_array().unwrap().len();
        let port = slice["ports"][0]["port"].clone();
        (slice["metadata"]["uid"].clone(), port, endpoints)
    };
    let (uid, port, n_endpoints) = slice(&world);
    assert_eq!((port, n_endpoints), (json!(80), 2));
    world.edit("services", "default", "web", |service| {
        service["spec"]["ports"][0]["targetPort"] = json!(8080);
    });
    world.settle();
    assert_eq!(slice(&world), (uid, json!(8080), 2));
}
