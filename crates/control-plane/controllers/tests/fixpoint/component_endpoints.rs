//! Tests the endpoints of the Services that monitoring charts create to find the scheduler, the
//! controller manager and kube-proxy.

use serde_json::{Value, json};

use crate::world::World;

const SLICES: &str = "endpointslices.discovery.k8s.io";

fn monitored_world() -> World {
    let mut world = World::new();
    world.settings.api_endpoints = vec![("192.0.2.1".into(), 6443), ("192.0.2.2".into(), 6443)];
    world.add_node("n1");
    world.edit_and_settle("nodes", "", "n1", |node| {
        node["status"]["addresses"] = json!([{"type": "InternalIP", "address": "192.0.2.9"}]);
        node["status"]["daemonEndpoints"] = json!({"kubeletEndpoint": {"Port": 10400}});
    });
    world
}

/// Creates a headless Service, and returns its targets as `IP:PORT`. Asserts that the Endpoints
/// object and the EndpointSlices list the same targets.
fn targets(world: &mut World, name: &str, namespace: &str, selector: Value) -> Vec<String> {
    let spec = json!({"clusterIP": "None", "selector": selector,
        "ports": [{"name": "http-metrics", "port": 10259}]});
    let service = json!({"apiVersion": "v1", "kind": "Service",
        "metadata": {"name": name, "namespace": namespace}, "spec": spec});
    world.create_and_settle("services", service);
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let target = |ip: &Value, ports: &Value| {
        assert_eq!(ports[0]["name"], "http-metrics");
        format!("{}:{}", ip.as_str().unwrap(), ports[0]["port"])
    };
    let mut of_endpoints = Vec::new();
    for subset in list(&world.get("endpoints", namespace, name).unwrap()["subsets"]) {
        let addresses = list(&subset["addresses"]);
        of_endpoints.extend(addresses.iter().map(|it| target(&it["ip"], &subset["ports"])));
    }
    let mut of_slices = Vec::new();
    for slice in world.list(SLICES, namespace) {
        if slice["metadata"]["labels"]["kubernetes.io/service-name"] == name {
            let endpoints = list(&slice["endpoints"]);
            of_slices
                .extend(endpoints.iter().map(|it| target(&it["addresses"][0], &slice["ports"])));
        }
    }
    assert_eq!(of_slices, of_endpoints);
    of_slices
}

#[test]
fn replicas_and_agents_are_listed_in_place_of_components() {
    let mut world = monitored_world();
    for component in ["kube-scheduler", "kube-controller-manager"] {
        let found = targets(&mut world, component, "kube-system", json!({"component": component}));
        assert_eq!(found, ["192.0.2.1:6443", "192.0.2.2:6443"]);
    }
    let found = targets(&mut world, "proxy", "kube-system", json!({"k8s-app": "kube-proxy"}));
    assert_eq!(found, ["192.0.2.9:10400"]);
}

#[test]
fn other_services_get_no_such_endpoints() {
    let mut world = monitored_world();
    let scheduler = json!({"component": "kube-scheduler"});
    assert!(targets(&mut world, "elsewhere", "default", scheduler).is_empty());
    let own = json!({"component": "kube-scheduler", "tier": "second"});
    assert!(targets(&mut world, "own", "kube-system", own).is_empty());
}
