//! Tests of which problems of pods are blamed on a failing node, and which problems a failing node
//! must not hide.

use kontiki_findings::ObjectRef;

use super::*;
use crate::testing::cordoned;

fn on_b(mut pod: Value) -> Value {
    pod["spec"]["nodeName"] = json!("b");
    pod
}

fn lost() -> Value {
    on_b(pod("lost", OLD_S, running(OLD_S, false)))
}

#[test]
fn pods_of_a_dead_node_and_their_replacements_are_its_effects() {
    let replacement = || unscheduled("new", 200, "1 node(s) had untolerated taint(s)");
    let mut with_volume = replacement();
    with_volume["spec"]["volumes"] =
        json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
    let claim = json!({"metadata": {"annotations": {"volume.kubernetes.io/selected-node": "b"}}, "status": {"phase": "Bound"}});
    let others =
        vec![node("b", "Unknown", 500), object("v1", "PersistentVolumeClaim", "shop/data", claim)];
    for pods in [
        vec![lost()],
        vec![terminating(lost(), 170), replacement()],
        vec![terminating(lost(), 170), healthy("new")],
        vec![terminating(lost(), 170), pod("new", 200, waiting("ContainerCreating", ""))],
        vec![with_volume],
    ] {
        let finding = only([deployment(1, pods), others.clone()].concat());
        assert_eq!(finding.caused_by, Some(ObjectRef::node("b")), "{finding:?}");
    }
    for pods in
        [vec![terminating(lost(), 170), pod("new", 200, crash_loop("Error"))], vec![replacement()]]
    {
        let finding = only([deployment(1, pods), others.clone()].concat());
        assert!(is_sent(&finding, 60), "a dead node hides {finding:?}");
    }
}

#[test]
fn pods_are_effects_if_no_node_can_take_them() {
    let full = with_condition(node("b", "True", OLD_S), "DiskPressure", "True", "", 300);
    for (nodes, expected) in [(vec![], ObjectRef::cluster()), (vec![full], ObjectRef::node("b"))] {
        let objects =
            [deployment(1, [unscheduled("p", 200, "no nodes available")]), nodes].concat();
        assert_eq!(check(&snapshot(objects), NOW_MS).findings[0].caused_by, Some(expected));
    }
}

#[test]
fn pods_get_time_to_recover_when_their_node_returns_or_is_deleted() {
    let crashing = || on_b(pod("p", OLD_S, crash_loop("Error")));
    for pod in [lost(), crashing(), on_b(pod("p", OLD_S, waiting("ContainerCreating", "")))] {
        assert_silent([deployment(1, [pod.clone()]), vec![node("b", "True", 100)]].concat());
        assert_silent(deployment(1, [pod]));
    }
    let finding = only([deployment(1, [crashing()]), vec![node("b", "True", 120)]].concat());
    assert!(is_sent(&finding, 60));
}

#[test]
fn drain_sends_nothing_while_the_workload_serves() {
    let evicted = || unscheduled("new", 300, "1 node(s) were unschedulable");
    let drained = vec![cordoned(node("b", "True", OLD_S), 310)];
    assert_silent([deployment(2, [healthy("p"), evicted()]), drained.clone()].concat());
    assert!(is_sent(&only([deployment(1, [evicted()]), drained].concat()), 0));
}
