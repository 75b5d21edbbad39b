//! Tests that a pod which needs a node feature is only scheduled on nodes that declare the feature.

use kontiki_base::resources::{NODES, PODS};
use kontiki_scheduler::{Decision, Scheduler};
use serde_json::{Value, json};

use crate::json_object::JsonObject;

fn set_node(scheduler: &mut Scheduler, name: &str, features: Value) {
    let node = json!({
        "metadata": {"name": name},
        "status": {"allocatable": {"cpu": "4", "pods": "110"}, "declaredFeatures": features},
    });
    scheduler.observe(&JsonObject(NODES, &node), true, 0);
}

fn add_pod(scheduler: &mut Scheduler, name: &str, action: &str) {
    let pod = json!({
        "metadata": {"name": name, "namespace": "default", "uid": name},
        "spec": {"containers": [{"name": "c", "restartPolicyRules": [{"action": action}]}]},
    });
    scheduler.observe(&JsonObject(PODS, &pod), true, 0);
}

#[test]
fn pod_waits_until_a_node_declares_its_feature() {
    let mut scheduler = Scheduler::default();
    set_node(&mut scheduler, "old", Value::Null);
    add_pod(&mut scheduler, "plain", "Restart");
    assert!(matches!(scheduler.schedule(0, 1)[..], [Decision::Bind { .. }]));

    set_node(&mut scheduler, "new", json!(["Other"]));
    add_pod(&mut scheduler, "needy", "RestartAllContainers");
    let decisions = scheduler.schedule(0, 1);
    let [Decision::Unschedulable { message, .. }] = &decisions[..] else {
        panic!("{decisions:?}");
    };
    assert!(message.contains("2 node(s) didn't match Pod's required features"), "{message}");

    set_node(&mut scheduler, "old", json!(["RestartAllContainersOnContainerExits"]));
    let decisions = scheduler.schedule(10_000, 1);
    assert!(matches!(&decisions[..], [Decision::Bind { node, .. }] if node == "old"));
}
