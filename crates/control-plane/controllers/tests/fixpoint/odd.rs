//! Objects that cannot be read: they hold up nobody else, and nobody takes them for gone.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::with_node;
use crate::workloads::{count_template, daemon_set};
use crate::world::{World, deployment, template};

/// Leaves an object as no client could write it.
fn spoil(world: &mut World, resource: &str, namespace: &str, name: &str) {
    world.edit(resource, namespace, name, |it| {
        it["status"]["conditions"] = json!("odd")
    });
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
fn an_odd_service_keeps_no_other_from_its_endpoints() {
    let mut world = with_node();
    let service = |name: &str| {
        json!({"metadata": {"name": name, "namespace": "default"},
            "spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}})
    };
    world.create("services", service("odd"));
    spoil(&mut world, "services", "default", "odd");
    world.create("services", service("web"));
    world.create("deployments.apps", deployment("web", 2, "v1"));
    world.settle();
    let slices = world.list("endpointslices.discovery.k8s.io", "default");
    assert_eq!(slices.len(), 1);
    assert_eq!(slices[0]["endpoints"].as_array().unwrap().len(), 2);
}

#[test]
fn an_odd_node_keeps_its_pods_and_its_addresses() {
    let mut world = with_node();
    world.add_node("n2");
    world.create("daemonsets.apps", daemon_set());
    world.settle();
    spoil(&mut world, "nodes", "", "n2");
    world.add_node("n3");
    world.edit("daemonsets.apps", "default", "agent", |it| {
        it["spec"]["template"] = template("agent", "v2");
        count_template(it);
    });
    world.settle();
    let expected = [("n1", "v2"), ("n2", "v1"), ("n3", "v2")];
    let expected = expected.map(|(node, image)| (node.to_owned(), json!(image)));
    assert_eq!(images(&world), BTreeMap::from(expected));
    let share = |name: &str| world.get("nodes", "", name).unwrap()["spec"]["podCIDR"].clone();
    assert_eq!(share("n3"), "10.244.2.0/24");
}

#[test]
fn an_odd_pod_is_not_made_again_and_other_sets_go_on() {
    let mut world = with_node();
    world.create("deployments.apps", deployment("web", 2, "v1"));
    world.create("deployments.apps", deployment("other", 1, "v1"));
    world.settle();
    world.kubelet = false;
    let pods = world.list("pods", "default").into_iter();
    let mut names = pods.map(|pod| pod["metadata"]["name"].as_str().unwrap().to_owned());
    let odd = names.find(|name| name.starts_with("web-")).unwrap();
    spoil(&mut world, "pods", "default", &odd);
    world.edit("deployments.apps", "default", "other", |it| {
        it["spec"]["replicas"] = json!(2)
    });
    world.settle();
    assert_eq!(world.list("pods", "default").len(), 4);
}
