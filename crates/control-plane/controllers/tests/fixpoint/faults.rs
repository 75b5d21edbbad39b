//! Fault injection in the style of the Sieve tool: the manager crashes after any write, misses any
//! intermediate state, or acts on a stale snapshot. Each scenario must converge to the same final
//! state.

use kontiki_controllers::Propagation;
use kontiki_state::{Revision, Snapshot};
use serde_json::{Value, json};

use crate::workloads::{daemon_set, set_image, stateful_set};
use crate::world::{World, deployment, template};

/// The controllers that take part in these scenarios.
const CONTROLLERS: &[&str] = &[
    "system-namespaces-controller",
    "namespace-controller",
    "deployment-controller",
    "replicaset-controller",
    "statefulset-controller",
    "daemonset-controller",
    "job-controller",
    "persistentvolume-controller",
    "persistentvolume-binder",
    "pvc-protection-controller",
    "endpoint-slice-controller",
    "disruption-controller",
    "garbage-collector-controller",
];
/// More writes than any scenario makes.
const MAX_WRITES: usize = 400;

/// Removes the fields that depend on the history of an object.
fn strip_history(value: Value) -> Value {
    const HISTORY_FIELDS: [&str; 5] =
        ["generation", "managedFields", "observedGeneration", "resourceVersion", "uid"];
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter();
            let kept = fields.filter(|(name, _)| !HISTORY_FIELDS.contains(&&**name));
            kept.map(|(name, value)| (name, strip_history(value))).collect()
        }
        Value::Array(items) => items.into_iter().map(strip_history).collect(),
        other => other,
    }
}

/// The objects that a scenario changed, without their history, generated names and UIDs.
fn final_state(world: &World, start: Revision) -> Vec<String> {
    let snapshot = world.snapshot();
    let mut generated: Vec<(String, &str)> = Vec::new();
    let objects: Vec<Value> = snapshot
        .objects()
        .filter(|object| object.revision > start)
        .map(|object| object.value())
        .collect();
    for metadata in objects.iter().map(|object| &object["metadata"]) {
        let text = |field: &str| metadata[field].as_str();
        generated.extend(text("uid").map(|uid| (uid.to_owned(), "")));
        if let (Some(name), Some(stem)) = (text("name"), text("generateName")) {
            generated.push((name.to_owned(), stem));
        }
    }
    let line = |object: &Value| {
        let observed = &object["status"]["observedGeneration"];
        let now = &object["metadata"];
        assert!(observed.is_null() || *observed == now["generation"], "{object}");
        let text = strip_history(object.clone()).to_string();
        let generated = generated.iter();
        generated.fold(text, |text, (name, stem)| text.replace(name, stem))
    };
    let mut lines: Vec<String> = objects.iter().map(line).collect();
    lines.sort();
    lines
}

/// Panics with the differences between two final states.
fn assert_same(found: &[String], expected: &[String], when: &str) {
    let extra: Vec<_> = found.iter().filter(|line| !expected.contains(line)).collect();
    let missing: Vec<_> = expected.iter().filter(|line| !found.contains(line)).collect();
    assert!(found == expected, "{when}: {extra:#?} instead of {missing:#?}");
}

/// A StatefulSet is created, updated and scaled down, which deletes the claims of the removed pods.
fn stateful_set_scenario(world: &mut World, policy: &str) {
    const SETS: &str = "statefulsets.apps";
    let mut set = stateful_set(2, policy);
    set["spec"]["persistentVolumeClaimRetentionPolicy"] =
        json!({"whenScaled": "Delete", "whenDeleted": "Delete"});
    world.create_and_settle(SETS, set);
    set_image(world, SETS, "db", "v2");
    world.settle();
    world.scale_and_settle(SETS, "db", 1);
}

/// A DaemonSet gets a new node, is updated, and is rolled back.
fn daemon_set_scenario(world: &mut World, strategy: &Value) {
    const SETS: &str = "daemonsets.apps";
    let mut set = daemon_set();
    set["spec"]["updateStrategy"] = strategy.clone();
    world.create_and_settle(SETS, set);
    world.add_node("n2");
    set_image(world, SETS, "agent", "v2");
    world.settle();
    set_image(world, SETS, "agent", "v1");
    world.settle();
}

/// One claim binds an existing volume and another gets a local one. Then both are deleted.
fn claims_scenario(world: &mut World) {
    const CLAIMS: &str = "persistentvolumeclaims";
    let claim = |name: &str, class: &str| {
        json!({
            "metadata": {"name": name, "namespace": "default"},
            "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": class,
                "resources": {"requests": {"storage": "1Gi"}}},
        })
    };
    crate::csi::fake_driver(world, |_, _| Ok(json!({})));
    for (name, policy) in [("kept", "Retain"), ("spare", "Delete")] {
        let volume = json!({
            "metadata": {"name": name},
            "spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
                "storageClassName": "manual", "persistentVolumeReclaimPolicy": policy,
                "hostPath": {"path": "/data"}},
        });
        world.create_and_settle("persistentvolumes", volume);
    }
    world.create(CLAIMS, claim("found", "manual"));
    world.create_and_settle(CLAIMS, claim("made", "local-path"));
    world.edit_and_settle(CLAIMS, "default", "made", |claim| {
        claim["metadata"]["annotations"] = json!({"volume.kubernetes.io/selected-node": "n1"});
    });
    world.create_and_settle(CLAIMS, claim("other", "manual"));
    for name in ["found", "made"] {
        world.delete(CLAIMS, "default", name);
    }
    world.settle();
}

/// A rollout and its rollback, with a Service and a PodDisruptionBudget.
fn deployment_scenario(world: &mut World) {
    const WEB: &str = "deployments.apps";
    let metadata = json!({"name": "web", "namespace": "default"});
    let selector = json!({"app": "web"});
    let service = json!({"selector": selector, "ports": [{"port": 80}]});
    world.create("services", json!({"metadata": metadata, "spec": service}));
    let budget = json!({"selector": {"matchLabels": selector}, "minAvailable": 1});
    let budget = json!({"metadata": metadata, "spec": budget});
    world.create("poddisruptionbudgets.policy", budget);
    world.create_and_settle(WEB, deployment("web", 3, "v1"));
    set_image(world, WEB, "web", "v2");
    world.settle();
    set_image(world, WEB, "web", "v1");
    world.scale_and_settle(WEB, "web", 2);
}

/// Pods of a job fail and succeed.
fn job_scenario(world: &mut World) {
    let mut template = template("sum", "v1");
    template["spec"]["restartPolicy"] = json!("Never");
    let spec = json!({"completions": 3, "parallelism": 2, "template": template,
        "selector": {"matchLabels": {"app": "sum"}}});
    let metadata = json!({"name": "sum", "namespace": "default"});
    world.create("jobs.batch", json!({"metadata": metadata, "spec": spec}));
    for phase in ["Failed", "Succeeded", "Succeeded"] {
        world.settle();
        world.end_pods(phase);
        world.now_ms += 60_000;
    }
    world.settle();
}

/// A namespace is deleted with its content, and an owner is deleted in the foreground.
fn deletion_scenario(world: &mut World) {
    world.create("namespaces", json!({"metadata": {"name": "team"}}));
    for namespace in ["team", "default"] {
        let mut web = deployment("web", 2, "v1");
        web["metadata"]["namespace"] = json!(namespace);
        world.create("deployments.apps", web);
    }
    world.settle();
    world.delete("namespaces", "", "team");
    world.delete_with("deployments.apps", "default", "web", Propagation::Foreground);
    world.settle();
    world.advance(5_000);
}

fn assert_converges(scenario: &dyn Fn(&mut World)) {
    assert_controllers_converge(CONTROLLERS, scenario);
}

/// Runs a scenario without faults. Then replays each of its snapshots as a stale view, skips each
/// step once, and crashes the manager after each write. The final state must always be the same.
pub fn assert_controllers_converge(
    controllers: &'static [&'static str],
    scenario: &dyn Fn(&mut World),
) {
    let mut base = World::with_controllers(controllers);
    base.add_node("n1");
    base.settle();
    let start = base.snapshot().revision();
    let mut world = base.fork();
    world.history = Some(Vec::new());
    scenario(&mut world);
    let expected = final_state(&world, start);
    let history: Vec<Snapshot> = world.history.take().unwrap();
    for view in &history {
        world.reconcile(view, true);
        world.settle();
        assert_same(&final_state(&world, start), &expected, "after a stale view");
    }
    for num_steps in 0..history.len() {
        let mut world = base.fork();
        world.skips_step = Some(num_steps);
        scenario(&mut world);
        assert_same(&final_state(&world, start), &expected, &format!("without state {num_steps}"));
    }
    for num_writes in 0..MAX_WRITES {
        let mut world = base.fork();
        world.crashes_after = Some(num_writes);
        scenario(&mut world);
        assert_same(&final_state(&world, start), &expected, &format!("after {num_writes} writes"));
        if world.crashes_after.is_some() {
            assert!(num_writes > 2, "the scenario should write something");
            return;
        }
    }
    panic!("the scenario made more than {MAX_WRITES} writes");
}

#[test]
fn stateful_sets_converge() {
    for policy in ["OrderedReady", "Parallel"] {
        assert_converges(&|world| stateful_set_scenario(world, policy));
    }
}

#[test]
fn daemon_sets_converge() {
    for strategy in [
        json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 1}}),
        json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}),
    ] {
        assert_converges(&|world| daemon_set_scenario(world, &strategy));
    }
}

#[test]
fn claims_converge() {
    assert_converges(&claims_scenario);
}

#[test]
fn deployments_converge() {
    assert_converges(&deployment_scenario);
}

#[test]
fn jobs_converge() {
    assert_converges(&job_scenario);
}

#[test]
fn deletions_converge() {
    assert_converges(&deletion_scenario);
}
