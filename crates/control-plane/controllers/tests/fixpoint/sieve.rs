//! Sieve's patterns: the manager dies after any write, misses any state that there was, or acts on a view of the past. All
//! come to the same end.

use kontiki_controllers::Propagation;
use kontiki_state::{Revision, Snapshot};
use serde_json::{Value, json};

use crate::workloads::{count_template, daemon_set, stateful_set};
use crate::world::{World, deployment, template};

/// Who works on the stories: the others have nothing to say in them.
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
/// More writes than any story takes.
const MOST_WRITES: usize = 400;

/// Without what tells of when, how often and by whom.
fn plain(value: Value) -> Value {
    const TOLD: [&str; 5] = [
        "generation",
        "managedFields",
        "observedGeneration",
        "resourceVersion",
        "uid",
    ];
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter();
            let kept = fields.filter(|(name, _)| !TOLD.contains(&&**name));
            kept.map(|(name, value)| (name, plain(value))).collect()
        }
        Value::Array(items) => items.into_iter().map(plain).collect(),
        other => other,
    }
}

/// What a story must come to: all that it changed, but for who wrote it and names and uids that are drawn.
fn ending(world: &World, begun: Revision) -> Vec<String> {
    let snapshot = world.snapshot();
    let mut drawn: Vec<(String, &str)> = Vec::new();
    let objects = snapshot.objects().filter(|object| object.revision > begun);
    let objects: Vec<Value> = objects.map(|object| object.value()).collect();
    for metadata in objects.iter().map(|object| &object["metadata"]) {
        let text = |field: &str| metadata[field].as_str();
        drawn.extend(text("uid").map(|uid| (uid.to_owned(), "")));
        if let (Some(name), Some(stem)) = (text("name"), text("generateName")) {
            drawn.push((name.to_owned(), stem));
        }
    }
    let line = |object: &Value| {
        let (observed, now) = (&object["status"]["observedGeneration"], &object["metadata"]);
        assert!(
            observed.is_null() || *observed == now["generation"],
            "{object}"
        );
        let text = plain(object.clone()).to_string();
        let drawn = drawn.iter();
        drawn.fold(text, |text, (name, stem)| text.replace(name, stem))
    };
    let mut lines: Vec<String> = objects.iter().map(line).collect();
    lines.sort();
    lines
}

/// Panics with what is only in one of two endings.
fn assert_same(found: &[String], expected: &[String], when: &str) {
    let more: Vec<_> = found
        .iter()
        .filter(|line| !expected.contains(line))
        .collect();
    let less: Vec<_> = expected
        .iter()
        .filter(|line| !found.contains(line))
        .collect();
    assert!(found == expected, "{when}: {more:#?} instead of {less:#?}");
}

fn image(world: &mut World, resource: &str, name: &str, image: &str) {
    world.edit(resource, "default", name, |it| {
        it["spec"]["template"]["spec"]["containers"][0]["image"] = json!(image);
        count_template(it);
    });
}

/// An ordered set grows, is updated and shrinks, and its claims go with what is scaled away.
fn of_stateful_set(world: &mut World, policy: &str) {
    const SETS: &str = "statefulsets.apps";
    let mut set = stateful_set(2, policy);
    set["spec"]["persistentVolumeClaimRetentionPolicy"] =
        json!({"whenScaled": "Delete", "whenDeleted": "Delete"});
    world.create(SETS, set);
    world.settle();
    image(world, SETS, "db", "v2");
    world.settle();
    world.edit(SETS, "default", "db", |it| {
        it["spec"]["replicas"] = json!(1)
    });
    world.settle();
}

/// A daemon set meets a new node, is updated, and rolls back.
fn of_daemon_set(world: &mut World, strategy: &Value) {
    const SETS: &str = "daemonsets.apps";
    let mut set = daemon_set();
    set["spec"]["updateStrategy"] = strategy.clone();
    world.create(SETS, set);
    world.settle();
    world.add_node("n2");
    image(world, SETS, "agent", "v2");
    world.settle();
    image(world, SETS, "agent", "v1");
    world.settle();
}

/// One claim takes a volume that is there, another gets a directory; then both go.
fn of_claims(world: &mut World) {
    const CLAIMS: &str = "persistentvolumeclaims";
    let claim = |name: &str, class: &str| {
        json!({
            "metadata": {"name": name, "namespace": "default"},
            "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": class,
                "resources": {"requests": {"storage": "1Gi"}}},
        })
    };
    for (name, policy) in [("kept", "Retain"), ("spare", "Delete")] {
        let volume = json!({
            "metadata": {"name": name},
            "spec": {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"],
                "storageClassName": "manual", "persistentVolumeReclaimPolicy": policy,
                "hostPath": {"path": "/data"}},
        });
        world.create("persistentvolumes", volume);
        world.settle();
    }
    world.create(CLAIMS, claim("found", "manual"));
    world.create(CLAIMS, claim("made", "local-path"));
    world.settle();
    world.edit(CLAIMS, "default", "made", |claim| {
        claim["metadata"]["annotations"] = json!({"volume.kubernetes.io/selected-node": "n1"});
    });
    world.settle();
    world.create(CLAIMS, claim("other", "manual"));
    world.settle();
    for name in ["found", "made"] {
        world.delete(CLAIMS, "default", name, Propagation::Background);
    }
    world.settle();
}

/// A rollout and its undoing, under a Service and a budget.
fn of_deployment(world: &mut World) {
    const WEB: &str = "deployments.apps";
    let metadata = json!({"name": "web", "namespace": "default"});
    let selector = json!({"app": "web"});
    let service = json!({"selector": selector, "ports": [{"port": 80}]});
    world.create("services", json!({"metadata": metadata, "spec": service}));
    let budget = json!({"selector": {"matchLabels": selector}, "minAvailable": 1});
    let budget = json!({"metadata": metadata, "spec": budget});
    world.create("poddisruptionbudgets.policy", budget);
    world.create(WEB, deployment("web", 3, "v1"));
    world.settle();
    image(world, WEB, "web", "v2");
    world.settle();
    image(world, WEB, "web", "v1");
    world.edit(WEB, "default", "web", |it| {
        it["spec"]["replicas"] = json!(2)
    });
    world.settle();
}

/// Pods of a job fail and succeed.
fn of_job(world: &mut World) {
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

/// A namespace goes with all that is in it, and an owner after his dependents.
fn of_deletions(world: &mut World) {
    world.create("namespaces", json!({"metadata": {"name": "team"}}));
    for namespace in ["team", "default"] {
        let mut web = deployment("web", 2, "v1");
        web["metadata"]["namespace"] = json!(namespace);
        world.create("deployments.apps", web);
    }
    world.settle();
    world.delete("namespaces", "", "team", Propagation::Background);
    world.delete(
        "deployments.apps",
        "default",
        "web",
        Propagation::Foreground,
    );
    world.settle();
}

fn sift(story: &dyn Fn(&mut World)) {
    sift_of(CONTROLLERS, story);
}

/// Runs a story of some controllers undisturbed, then with each view of the past shown again at the end, with each state
/// missed, and with the manager's death after each write.
pub fn sift_of(controllers: &'static [&'static str], story: &dyn Fn(&mut World)) {
    let mut base = World::of(controllers);
    base.add_node("n1");
    base.settle();
    let begun = base.snapshot().revision();
    let mut world = base.fork();
    world.past = Some(Vec::new());
    story(&mut world);
    let expected = ending(&world, begun);
    let past: Vec<Snapshot> = world.past.take().unwrap();
    for view in &past {
        world.reconcile(view, true);
        world.settle();
        assert_same(
            &ending(&world, begun),
            &expected,
            "after a look at the past",
        );
    }
    for n_steps in 0..past.len() {
        let mut world = base.fork();
        world.misses = Some(n_steps);
        story(&mut world);
        assert_same(
            &ending(&world, begun),
            &expected,
            &format!("without state {n_steps}"),
        );
    }
    for n_writes in 0..MOST_WRITES {
        let mut world = base.fork();
        world.dies_after = Some(n_writes);
        story(&mut world);
        assert_same(
            &ending(&world, begun),
            &expected,
            &format!("after {n_writes} writes"),
        );
        if world.dies_after.is_some() {
            assert!(n_writes > 2, "the story writes");
            return;
        }
    }
    panic!("the story is too long");
}

#[test]
fn stateful_sets_come_to_the_same_end() {
    for policy in ["OrderedReady", "Parallel"] {
        sift(&|world| of_stateful_set(world, policy));
    }
}

#[test]
fn daemon_sets_come_to_the_same_end() {
    for strategy in [
        json!({"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 1}}),
        json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}}),
    ] {
        sift(&|world| of_daemon_set(world, &strategy));
    }
}

#[test]
fn claims_come_to_the_same_end() {
    sift(&of_claims);
}

#[test]
fn deployments_come_to_the_same_end() {
    sift(&of_deployment);
}

#[test]
fn jobs_come_to_the_same_end() {
    sift(&of_job);
}

#[test]
fn deletions_come_to_the_same_end() {
    sift(&of_deletions);
}
