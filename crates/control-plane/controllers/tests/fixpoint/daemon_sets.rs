//! DaemonSets: duplicate revisions, and replacement with `maxSurge`.

use serde_json::{Value, json};

use crate::with_node;
use crate::workloads::daemon_set;
use crate::world::World;

const DAEMONS: &str = "daemonsets.apps";
const REVISIONS: &str = "controllerrevisions.apps";
const HASH: &str = "controller-revision-hash";

fn names(world: &World) -> Vec<String> {
    let pods = world.list("pods", "default").into_iter();
    pods.map(|pod| pod["metadata"]["name"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn duplicate_revision_is_merged_without_restarting_pods() {
    let mut world = with_node();
    world.add_node("n2");
    world.create_and_settle(DAEMONS, daemon_set());
    let before = names(&world);
    let first = world.list(REVISIONS, "default").remove(0);
    let owners = &first["metadata"]["ownerReferences"];
    let labels = json!({"app": "agent", HASH: "twin"});
    let metadata = json!({"name": "agent-twin", "namespace": "default", "labels": labels,
        "ownerReferences": owners});
    let duplicate = json!({"metadata": metadata, "data": first["data"], "revision": 2});
    world.create_and_settle(REVISIONS, duplicate);
    // Both revisions are kept for a while, for the client that created the duplicate.
    assert_eq!(world.list(REVISIONS, "default").len(), 2);
    world.advance(30_000);
    assert_eq!(names(&world), before);
    let revisions = world.list(REVISIONS, "default");
    assert_eq!(revisions.len(), 1);
    let hash = |object: &Value| object["metadata"]["labels"][HASH].clone();
    assert_eq!(hash(&revisions[0]), "twin");
    let pods = world.list("pods", "default");
    assert!(pods.iter().all(|pod| hash(pod) == "twin"));
}

#[test]
fn surge_replaces_a_terminating_pod_at_once() {
    for (surge, num_pods) in [(0, 1), (1, 2)] {
        let mut world = with_node();
        let mut set = daemon_set();
        set["spec"]["updateStrategy"] = json!({"type": "RollingUpdate",
            "rollingUpdate": {"maxSurge": surge, "maxUnavailable": 1 - surge}});
        world.create_and_settle(DAEMONS, set);
        world.kubelet = false;
        let name = names(&world).remove(0);
        world.delete_and_settle("pods", "default", &name);
        assert_eq!(names(&world).len(), num_pods, "maxSurge {surge}");
    }
}
