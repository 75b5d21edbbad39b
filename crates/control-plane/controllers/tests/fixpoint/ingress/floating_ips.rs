//! Tests of which node is chosen to hold a floating IP.

use kontiki_apimachinery::time::rfc3339;
use kontiki_base::resources::{CONFIG_MAPS, INGRESSES, NODES};
use kontiki_routes::NODE_CONDITION;
use kontiki_settings::FLOATING_IP_CONDITION as HOOK;
use serde_json::{Value, json};

use super::gateways::{create_settings, object};
use super::{status, world};
use crate::world::World;

const ADDRESS: &str = "203.0.113.7";

/// A world with an Ingress at the floating IP. `hooks` names the nodes that have a floating IP
/// hook, which is the program that routes the address to a node. The nodes report their hooks in
/// this order.
fn with_hooks(hooks: &[&str]) -> World {
    let mut world = world();
    create_settings(&mut world, json!({"floating-ips": ADDRESS}));
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let spec = json!({"ingressClassName": "kontiki", "defaultBackend": backend});
    world.create_and_settle(INGRESSES, object("web", spec));
    for node in hooks {
        set(&mut world, node, HOOK, "True");
    }
    world.advance(3_000);
    world
}

fn set(world: &mut World, node: &str, type_: &str, status: &str) {
    let since = rfc3339(world.now_ms);
    world.edit_and_settle(NODES, "", node, |node| {
        let conditions = node["status"]["conditions"].as_array_mut().unwrap();
        conditions.retain(|it| it["type"] != type_);
        conditions.push(json!({"type": type_, "status": status, "lastTransitionTime": since}));
    });
}

fn holder(world: &World) -> Value {
    let record = world.get(CONFIG_MAPS, "kube-system", "kontiki-pool-addresses").unwrap();
    let record: Value =
        serde_json::from_str(record["data"]["addresses.json"].as_str().unwrap()).unwrap();
    record["floatingIps"].get(ADDRESS).unwrap().clone()
}

#[test]
fn first_node_with_a_hook_gets_the_address_and_keeps_it() {
    let mut world = with_hooks(&[]);
    assert_eq!(status(&world, INGRESSES, "web")["loadBalancer"]["ingress"][0]["ip"], ADDRESS);
    assert_eq!(holder(&world), Value::Null);
    set(&mut world, "n2", HOOK, "True");
    set(&mut world, "n1", HOOK, "True");
    world.restart_manager();
    world.settle();
    assert_eq!(holder(&world), "n2");
}

#[test]
fn address_leaves_a_node_that_cannot_serve_it_and_does_not_return() {
    for (type_, bad) in
        [("Ready", "False"), ("Ready", "Unknown"), (HOOK, "False"), (NODE_CONDITION, "False")]
    {
        let mut world = with_hooks(&["n1", "n2"]);
        set(&mut world, "n1", type_, bad);
        assert_eq!(holder(&world), "n2", "{type_}={bad}");
        set(&mut world, "n1", type_, "True");
        assert_eq!(holder(&world), "n2", "{type_}={bad}");
    }
    let mut world = with_hooks(&["n1", "n2"]);
    world.delete_and_settle(NODES, "", "n1");
    assert_eq!(holder(&world), "n2");
}

#[test]
fn cordoned_node_only_holds_the_address_if_no_other_can() {
    let mut world = with_hooks(&["n1", "n2"]);
    world.edit_and_settle(NODES, "", "n1", |node| node["spec"]["unschedulable"] = true.into());
    assert_eq!(holder(&world), "n2");
    set(&mut world, "n2", HOOK, "False");
    assert_eq!(holder(&world), "n1");
}

#[test]
fn failing_hooks_are_tried_again_after_their_cooldown() {
    let mut world = with_hooks(&["n1", "n2"]);
    set(&mut world, "n1", HOOK, "False");
    set(&mut world, "n2", HOOK, "False");
    assert_eq!(holder(&world), "n2");
    set(&mut world, "n1", HOOK, "Unknown");
    assert_eq!(holder(&world), "n1");
}

#[test]
fn holder_has_time_to_return_after_all_nodes_were_cut_off() {
    let mut world = with_hooks(&["n1", "n2"]);
    set(&mut world, "n2", "Ready", "Unknown");
    set(&mut world, "n1", "Ready", "Unknown");
    set(&mut world, "n2", "Ready", "True");
    world.advance(10_000);
    assert_eq!(holder(&world), "n1");
    world.advance(6_000);
    assert_eq!(holder(&world), "n2");
}
