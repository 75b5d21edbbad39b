//! Preemption, nominated nodes, default spreading and scheduler profiles.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use kontiki_scheduler::{Decision, Profile, Scheduler, ScoringStrategy};
use serde_json::{Value, json};

fn node(name: &str, zone: &str) -> Arc<Node> {
    let labels = json!({"kubernetes.io/hostname": name, "topology.kubernetes.io/zone": zone});
    let node = json!({
        "metadata": {"name": name, "labels": labels}, "spec": {},
        "status": {"allocatable": {"cpu": "2", "memory": "16Gi", "pods": "110"}},
    });
    Arc::new(serde_json::from_value(node).unwrap())
}

fn pod(name: &str, cpu: &str, extra_spec: Value) -> Arc<Pod> {
    let mut pod = json!({
        "metadata": {"name": name, "namespace": "default", "uid": name, "labels": {"app": name}},
        "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]},
    });
    for (field, value) in extra_spec.as_object().unwrap() {
        pod["spec"][field] = value.clone();
    }
    Arc::new(serde_json::from_value(pod).unwrap())
}

fn cluster(profiles: Vec<Profile>) -> Scheduler {
    let mut scheduler = Scheduler::new(profiles);
    for (name, zone) in [("n1", "a"), ("n2", "b")] {
        scheduler.node_upserted(node(name, zone), 0);
    }
    scheduler
}

fn bound_to(node: &str, priority: i32) -> Value {
    json!({"nodeName": node, "priority": priority})
}

fn schedule(scheduler: &mut Scheduler, pod: Arc<Pod>) -> (String, Option<String>, Vec<String>) {
    scheduler.pod_upserted(pod, 0);
    match scheduler.schedule(0, 1).remove(0) {
        Decision::Bind { node, .. } => (String::new(), Some(node), Vec::new()),
        Decision::Unschedulable { message, nominated, victims, .. } => {
            let victims = victims.into_iter().map(|victim| victim.name);
            (message, nominated, victims.collect())
        }
    }
}

#[test]
fn preemption_prefers_victims_without_a_disruption_budget() {
    let mut scheduler = cluster(Vec::new());
    scheduler.pod_upserted(pod("kept", "2", bound_to("n1", 1)), 0);
    scheduler.pod_upserted(pod("free", "2", bound_to("n2", 5)), 0);
    let budget = json!({"metadata": {"name": "b", "namespace": "default"},
        "spec": {"selector": {"matchLabels": {"app": "kept"}}},
        "status": {"disruptionsAllowed": 0, "currentHealthy": 1, "desiredHealthy": 1, "expectedPods": 1}});
    let budget = Arc::new(serde_json::from_value(budget).unwrap());
    scheduler.budget_changed("default", "b", Some(budget));
    let urgent = pod("urgent", "1", json!({"priority": 10}));
    let (_, node, victims) = schedule(&mut scheduler, urgent);
    assert_eq!(node.as_deref(), Some("n2"));
    assert_eq!(victims, ["free"]);
}

#[test]
fn budget_with_an_empty_selector_protects_all_pods_of_its_namespace() {
    let mut scheduler = cluster(Vec::new());
    let mut kept = Arc::unwrap_or_clone(pod("kept", "2", bound_to("n1", 1)));
    kept.metadata.namespace = Some("protected".into());
    kept.metadata.labels = None;
    scheduler.pod_upserted(Arc::new(kept), 0);
    scheduler.pod_upserted(pod("free", "2", bound_to("n2", 5)), 0);
    let budget =
        json!({"metadata": {"name": "b", "namespace": "protected"}, "spec": {"selector": {}}});
    let budget = Arc::new(serde_json::from_value(budget).unwrap());
    scheduler.budget_changed("protected", "b", Some(budget));
    let (_, _, victims) = schedule(&mut scheduler, pod("urgent", "1", json!({"priority": 10})));
    assert_eq!(victims, ["free"]);
}

#[test]
fn preemption_policy_never_and_equal_priority_prevent_preemption() {
    let mut scheduler = cluster(Vec::new());
    scheduler.pod_upserted(pod("a", "2", bound_to("n1", 1)), 0);
    scheduler.pod_upserted(pod("b", "2", bound_to("n2", 1)), 0);
    let spec = json!({"priority": 10, "preemptionPolicy": "Never"});
    let (message, node, victims) = schedule(&mut scheduler, pod("non-preempting", "1", spec));
    assert_eq!((node, victims.len()), (None, 0));
    assert_eq!(
        message,
        "0/2 nodes are available: 2 Insufficient cpu. \
         preemption: not eligible due to preemptionPolicy=Never."
    );
    let equal = pod("equal", "1", json!({"priority": 1}));
    let (message, _, _) = schedule(&mut scheduler, equal);
    let expected = "2 No preemption victims found for incoming pod.";
    assert!(message.ends_with(expected), "{message}");
}

#[test]
fn new_leader_restores_nominations() {
    let mut scheduler = cluster(Vec::new());
    scheduler.pod_upserted(pod("full", "2", bound_to("n2", 20)), 0);
    let mut leaving = Pod::clone(&pod("leaving", "1", bound_to("n1", 1)));
    leaving.metadata.deletion_timestamp =
        serde_json::from_value(json!("2026-01-01T00:00:00Z")).unwrap();
    leaving.status = serde_json::from_value(json!({"conditions": [
        {"type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler"},
    ]}))
    .unwrap();
    scheduler.pod_upserted(Arc::new(leaving), 0);
    let mut waiting = Pod::clone(&pod("waiting", "2", json!({"priority": 10})));
    waiting.status = serde_json::from_value(json!({"nominatedNodeName": "n1"})).unwrap();
    let (message, node, victims) = schedule(&mut scheduler, Arc::new(waiting));
    assert_eq!((node.as_deref(), victims.len()), (Some("n1"), 0));
    let expected = "not eligible due to a terminating pod on the nominated node.";
    assert!(message.ends_with(expected), "{message}");
    let (message, node, _) = schedule(&mut scheduler, pod("thief", "500m", json!({})));
    assert_eq!(node, None, "{message}");
    scheduler.pod_removed("leaving", 60_000);
    let decisions = scheduler.schedule(60_000, 1);
    assert!(
        matches!(&decisions[0], Decision::Bind { pod, node } if pod.name == "waiting" && node == "n1")
    );
}

#[test]
fn pod_pinned_by_name_is_only_filtered_on_that_node() {
    let mut scheduler = cluster(Vec::new());
    let field = json!({"key": "metadata.name", "operator": "In", "values": ["n1"]});
    let required = json!({"nodeSelectorTerms": [{"matchFields": [field]}]});
    let rule = "requiredDuringSchedulingIgnoredDuringExecution";
    let affinity = json!({"affinity": {"nodeAffinity": {rule: required}}});
    let (message, _, _) = schedule(&mut scheduler, pod("daemon", "3", affinity));
    let expected = "0/2 nodes are available: 1 Insufficient cpu, \
        1 node(s) didn't satisfy plugin(s) [NodeAffinity].";
    assert!(message.starts_with(expected), "{message}");
}

#[test]
fn pods_of_a_service_are_spread_by_default() {
    let mut scheduler = cluster(Vec::new());
    // A third node in zone a, emptier than the one in zone b.
    scheduler.node_upserted(node("n3", "a"), 0);
    let selector = BTreeMap::from([("app".to_owned(), "web".to_owned())]);
    scheduler.service_changed("default", "web", Some(selector));
    let web = |name: &str, extra_spec: Value| {
        let mut pod = Pod::clone(&pod(name, "100m", extra_spec));
        pod.metadata.labels = Some([("app".to_owned(), "web".to_owned())].into());
        Arc::new(pod)
    };
    scheduler.pod_upserted(web("first", bound_to("n1", 0)), 0);
    scheduler.pod_upserted(pod("other", "200m", bound_to("n2", 0)), 0);
    let (_, node, _) = schedule(&mut scheduler, web("second", json!({})));
    assert_eq!(node.as_deref(), Some("n2"));
}

#[test]
fn most_allocated_profile_packs_pods() {
    let none = BTreeSet::new();
    let weights = BTreeMap::new();
    let unbalanced = BTreeSet::from(["NodeResourcesBalancedAllocation".to_owned()]);
    let packing =
        Profile::new("packing", ScoringStrategy::MostAllocated, &unbalanced, &weights).unwrap();
    let mut scheduler = cluster(vec![packing]);
    scheduler.pod_upserted(pod("there", "1", bound_to("n2", 0)), 0);
    let (_, node, _) = schedule(&mut scheduler, pod("a", "500m", json!({})));
    assert_eq!(node.as_deref(), Some("n1"));
    let packed = pod("b", "500m", json!({"schedulerName": "packing"}));
    let (_, node, _) = schedule(&mut scheduler, packed);
    assert_eq!(node.as_deref(), Some("n2"));
    let unknown = pod("c", "500m", json!({"schedulerName": "other-scheduler"}));
    scheduler.pod_upserted(unknown, 0);
    assert!(!scheduler.has_work(), "another scheduler's pod is ignored");
    for (plugin, weight) in [("NodePorts", 2), ("ImageLocality", 30_000_000)] {
        let weights = BTreeMap::from([(plugin.to_owned(), weight)]);
        assert!(Profile::new("p", ScoringStrategy::default(), &none, &weights).is_err());
    }
}

#[test]
fn gated_nominee_holds_its_room_until_it_is_bound_elsewhere() {
    let mut scheduler = cluster(Vec::new());
    scheduler.pod_upserted(pod("full", "2", bound_to("n2", 20)), 0);
    let spec = json!({"priority": 10, "schedulingGates": [{"name": "gate"}]});
    let mut gated = Pod::clone(&pod("nominee", "2", spec));
    gated.status = serde_json::from_value(json!({"nominatedNodeName": "n1"})).unwrap();
    scheduler.pod_upserted(Arc::new(gated), 0);
    assert!(!scheduler.has_work());
    let (message, node, _) = schedule(&mut scheduler, pod("small", "500m", json!({})));
    assert_eq!(node, None, "{message}");
    scheduler.pod_upserted(pod("nominee", "2", bound_to("n2", 10)), 60_000);
    let decisions = scheduler.schedule(60_000, 1);
    assert!(matches!(&decisions[..], [Decision::Bind { node, .. }] if node == "n1"));
}

#[test]
fn balanced_allocation_scores_the_change_of_balance() {
    let mut scheduler = cluster(Vec::new());
    scheduler.pod_upserted(pod("busy", "2", bound_to("n1", 0)), 0);
    let containers = json!([{"name": "c", "resources": {"requests": {"memory": "8Gi"}}}]);
    let report = scheduler.report(pod("cache", "0", json!({"containers": containers})));
    let scores: Vec<i64> = report
        .nodes
        .iter()
        .flat_map(|node| &node.scores)
        .filter(|(plugin, _)| *plugin == "NodeResourcesBalancedAllocation")
        .map(|(_, score)| *score)
        .collect();
    assert_eq!(scores, [87, 62], "both nodes end at 75, from 50 and from 100");
}
