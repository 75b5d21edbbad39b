//! Pods of DaemonSets that are not to be replaced for nothing, nor to be waited for.

use kontiki_controllers::Propagation;
use serde_json::{Value, json};

use crate::with_node;
use crate::workloads::daemon_set;
use crate::world::World;

const DAEMONS: &str = "daemonsets.apps";
const REVISIONS: &str = "controllerrevisions.apps";
const HASH: &str = "controller-revision-hash";

fn names(world: &World) -> Vec<String> {
    let pods = world.list("pods", "default").into_iter();
    pods.map(|pod| pod["metadata"]["name"].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn a_second_revision_of_one_template_goes_and_restarts_nobody() {
    let mut world = with_node();
    world.add_node("n2");
    world.create(DAEMONS, daemon_set());
    world.settle();
    let before = names(&world);
    let first = world.list(REVISIONS, "default").remove(0);
    let owners = &first["metadata"]["ownerReferences"];
    let labels = json!({"app": "agent", HASH: "twin"});
    let metadata = json!({"name": "agent-twin", "namespace": "default", "labels": labels,
        "ownerReferences": owners});
    let twin = json!({"metadata": metadata, "data": first["data"], "revision": 2});
    world.create(REVISIONS, twin);
    world.settle();
    // Who made it finds both for a while.
    assert_eq!(world.list(REVISIONS, "default").len(), 2);
    world.now_ms += 30_000;
    world.settle();
    assert_eq!(names(&world), before);
    let revisions = world.list(REVISIONS, "default");
    assert_eq!(revisions.len(), 1);
    let hash = |object: &Value| object["metadata"]["labels"][HASH].clone();
    assert_eq!(hash(&revisions[0]), "twin");
    let pods = world.list("pods", "default");
    assert!(pods.iter().all(|pod| hash(pod) == "twin"));
}

#[test]
fn where_pods_may_be_added_the_next_does_not_wait_for_the_end_of_the_last() {
    for (surge, n_pods) in [(0, 1), (1, 2)] {
        let mut world = with_node();
        let mut set = daemon_set();
        set["spec"]["updateStrategy"] = json!({"type": "RollingUpdate",
            "rollingUpdate": {"maxSurge": surge, "maxUnavailable": 1 - surge}});
        world.create(DAEMONS, set);
        world.settle();
        world.kubelet = false;
        let name = names(&world).remove(0);
        world.delete("pods", "default", &name, Propagation::Background);
        world.settle();
        assert_eq!(names(&world).len(), n_pods, "maxSurge {surge}");
    }
}
