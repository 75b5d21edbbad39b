//! Eviction of pods because of taints on their devices.

use serde_json::{Value, json};

use crate::with_node;
use crate::world::{World, template};

const CLAIMS: &str = "resourceclaims.resource.k8s.io";
const RULES: &str = "devicetaintrules.resource.k8s.io";
const SLICES: &str = "resourceslices.resource.k8s.io";

/// Starts a pod with the device of the same name.
fn run_with_device(world: &mut World, name: &str, tolerations: Value) {
    let request = json!({"name": "gpu", "exactly": {"deviceClassName": "gpu"}});
    let metadata = json!({"name": name, "namespace": "default"});
    world.create(
        CLAIMS,
        json!({"metadata": metadata, "spec": {"devices": {"requests": [request]}}}),
    );
    let mut spec = template(name, "v1")["spec"].clone();
    spec["resourceClaims"] = json!([{"name": "gpu", "resourceClaimName": name}]);
    world.create_and_settle("pods", json!({"metadata": metadata, "spec": spec}));
    let uid = world.get("pods", "default", name).unwrap()["metadata"]["uid"].clone();
    world.edit_and_settle(CLAIMS, "default", name, |claim| {
        let device = json!({"request": "gpu", "driver": "gpu.example.com", "pool": "n1", "device": name, "tolerations": tolerations});
        let consumer = json!({"resource": "pods", "name": name, "uid": uid});
        claim["status"] = json!({"allocation": {"devices": {"results": [device]}}, "reservedFor": [consumer]});
    });
}

fn pods(world: &World) -> Vec<Value> {
    let pods = world.list("pods", "default");
    pods.iter().map(|pod| pod["metadata"]["name"].clone()).collect()
}

#[test]
fn rule_predicts_evictions_and_then_evicts_as_tolerations_end() {
    let mut world = with_node();
    run_with_device(&mut world, "at-once", json!([]));
    run_with_device(&mut world, "later", json!([{"operator": "Exists", "tolerationSeconds": 60}]));
    run_with_device(&mut world, "never", json!([{"operator": "Exists"}]));
    let condition = |world: &World| {
        let found = world.get(RULES, "", "repair").unwrap()["status"]["conditions"][0].clone();
        json!([found["status"], found["message"], found["observedGeneration"]])
    };
    let spec =
        json!({"deviceSelector": {"pool": "n1"}, "taint": {"key": "repair", "effect": "None"}});
    world.create_and_settle(RULES, json!({"metadata": {"name": "repair"}, "spec": spec}));
    assert_eq!(
        condition(&world),
        json!(["False", "2 pods would be evicted if the effect was NoExecute.", 1])
    );
    world.advance(120_000);
    assert_eq!(pods(&world), ["at-once", "later", "never"]);

    world.edit_and_settle(RULES, "", "repair", |rule| {
        rule["spec"]["taint"]["effect"] = json!("NoExecute")
    });
    world.advance(50_000);
    assert_eq!(pods(&world), ["later", "never"]);
    assert_eq!(condition(&world), json!(["True", "1 pod left to evict.", 2]));
    world.advance(10_000);
    assert_eq!(pods(&world), ["never"]);
    assert_eq!(condition(&world), json!(["False", "No pod is left to evict.", 2]));
}

#[test]
fn drivers_taint_evicts_only_the_pod_of_that_device() {
    let mut world = with_node();
    run_with_device(&mut world, "broken", json!([]));
    run_with_device(&mut world, "full", json!([]));
    let device = |name: &str, effect: &str| json!({"name": name, "taints": [{"key": "health", "effect": effect}]});
    let spec = json!({
        "driver": "gpu.example.com", "nodeName": "n1", "pool": {"name": "n1", "generation": 1, "resourceSliceCount": 1},
        "devices": [device("broken", "NoExecute"), device("full", "NoSchedule")],
    });
    world.create_and_settle(SLICES, json!({"metadata": {"name": "n1"}, "spec": spec}));
    assert_eq!(pods(&world), ["full"]);
}
