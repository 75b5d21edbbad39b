//! Updates of placed pods: a resized pod uses its new requests, and one that fails to decode keeps
//! its previous ones.

use kontiki_base::resources::{NODES, PODS};
use kontiki_scheduler::{Decision, Scheduler};
use serde_json::{Value, json};

use crate::json_object::JsonObject;

fn pod(name: &str, cpu: &str) -> Value {
    json!({
        "metadata": {"name": name, "namespace": "default", "uid": name},
        "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]},
    })
}

fn node() -> Value {
    json!({
        "metadata": {"name": "n1"}, "spec": {},
        "status": {"allocatable": {"cpu": "4", "memory": "16Gi", "pods": "110"}},
    })
}

#[test]
fn undecodable_pod_keeps_its_resources() {
    let mut scheduler = Scheduler::default();
    scheduler.observe(&JsonObject(NODES, &node()), true, 0);
    let mut first = pod("first", "3");
    first["spec"]["nodeName"] = json!("n1");
    scheduler.observe(&JsonObject(PODS, &first), true, 0);
    first["status"] = json!("odd");
    scheduler.observe(&JsonObject(PODS, &first), true, 0);
    scheduler.observe(&JsonObject(PODS, &pod("second", "3")), true, 0);
    let decisions = scheduler.schedule(0, 10);
    assert!(matches!(decisions[..], [Decision::Unschedulable { .. }]));
    scheduler.observe(&JsonObject(PODS, &first), false, 0);
    let decisions = scheduler.schedule(600_000, 10);
    assert!(matches!(decisions[..], [Decision::Bind { .. }]));
}

#[test]
fn downsized_pod_frees_resources() {
    let mut scheduler = Scheduler::default();
    let node = node();
    scheduler.observe(&JsonObject(NODES, &node), true, 0);
    let mut first = pod("first", "3");
    scheduler.observe(&JsonObject(PODS, &first), true, 0);
    let decisions = scheduler.schedule(0, 10);
    assert!(matches!(decisions[..], [Decision::Bind { .. }]));

    first["spec"]["nodeName"] = json!("n1");
    scheduler.observe(&JsonObject(PODS, &first), true, 0);
    first["status"] = json!({"phase": "Running"});
    scheduler.observe(&JsonObject(PODS, &first), true, 0);

    let second = pod("second", "3");
    scheduler.observe(&JsonObject(PODS, &second), true, 0);
    let decisions = scheduler.schedule(0, 10);
    let is_full = matches!(decisions[..], [Decision::Unschedulable { .. }]);
    assert!(is_full, "the first pod still holds its resources");

    let mut smaller = pod("first", "1");
    smaller["spec"]["nodeName"] = json!("n1");
    scheduler.observe(&JsonObject(PODS, &smaller), true, 0);
    let decisions = scheduler.schedule(600_000, 10);
    assert!(matches!(decisions[..], [Decision::Bind { .. }]));
}
