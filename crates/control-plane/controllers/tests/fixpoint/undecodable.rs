//! Undecodable objects must not block work on others, and must not be mistaken for deleted ones.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::with_node;
use crate::workloads::{bump_template_generation, daemon_set};
use crate::world::{World, deployment, template};

/// Corrupts an object in a way that the API would reject.
fn corrupt(world: &mut World, resource: &str, namespace: &str, name: &str) {
    world.edit(resource, namespace, name, |it| it["status"]["conditions"] = json!("odd"));
}

/// The images of pods by their nodes.
fn images(world: &World) -> BTreeMap<String, Value> {
    let pods = world.list("pods", "default").into_iter();
    let pair = |pod: Value| {
        let node = pod["spec"]["nodeName"].as_str().unwrap().to_owned();
        (node, pod["spec"]["containers"][0]["image"].clone())
    };
    pods.map(pair).collect()
}

#[test]
fn undecodable_service_does_not_block_other_endpoints() {
    let mut world = with_node();
    let service = |name: &str| {
        json!({"metadata": {"name": name, "namespace": "default"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}})
    };
    world.create("services", service("odd"));
    corrupt(&mut world, "services", "default", "odd");
    world.create("services", service("web"));
    world.create_and_settle("deployments.apps", deployment("web", 2, "v1"));
    let slices = world.list("endpointslices.discovery.k8s.io", "default");
    assert_eq!(slices.len(), 1);
    assert_eq!(slices[0]["endpoints"].as_array().unwrap().len(), 2);
}

#[test]
fn undecodable_node_keeps_its_pods_and_pod_cidr() {
    let mut world = with_node();
    world.add_node("n2");
    world.create_and_settle("daemonsets.apps", daemon_set());
    corrupt(&mut world, "nodes", "", "n2");
    world.add_node("n3");
    world.edit_and_settle("daemonsets.apps", "default", "agent", |it| {
        it["spec"]["template"] = template("agent", "v2");
        bump_template_generation(it);
    });
    let expected = [("n1", "v2"), ("n2", "v1"), ("n3", "v2")];
    let expected = expected.map(|(node, image)| (node.to_owned(), json!(image)));
    assert_eq!(images(&world), BTreeMap::from(expected));
    let pod_cidr = |name: &str| world.get("nodes", "", name).unwrap()["spec"]["podCIDR"].clone();
    assert_eq!(pod_cidr("n3"), "10.244.2.0/24");
}

#[test]
fn undecodable_pod_is_not_replaced_and_blocks_no_other_set() {
    let mut world = with_node();
    world.create("deployments.apps", deployment("web", 2, "v1"));
    world.create_and_settle("deployments.apps", deployment("other", 1, "v1"));
    world.kubelet = false;
    let pods = world.list("pods", "default").into_iter();
    let mut names = pods.map(|pod| pod["metadata"]["name"].as_str().unwrap().to_owned());
    let corrupted = names.find(|name| name.starts_with("web-")).unwrap();
    corrupt(&mut world, "pods", "default", &corrupted);
    world.scale_and_settle("deployments.apps", "other", 2);
    assert_eq!(world.list("pods", "default").len(), 4);
}
