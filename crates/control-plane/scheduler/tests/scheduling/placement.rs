//! Placement decisions and failure messages for each filter, and the consistency of the equivalence
//! cache.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use kontiki_base::random::{Random as _, SeededRandom};
use kontiki_scheduler::{Decision, Scheduler};
use serde_json::{Value, json};

const ZONE: &str = "topology.kubernetes.io/zone";

fn node(name: &str, cpu: &str, edit: impl FnOnce(&mut Value)) -> Arc<Node> {
    let mut node = json!({
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
        "spec": {},
        "status": {"allocatable": {"cpu": cpu, "memory": "16Gi", "pods": "110"}},
    });
    edit(&mut node);
    Arc::new(serde_json::from_value(node).unwrap())
}

fn pod(name: &str, cpu: &str, edit: impl FnOnce(&mut Value)) -> Arc<Pod> {
    let mut pod = json!({
        "metadata": {"name": name, "namespace": "default", "uid": name, "labels": {"app": "web"}},
        "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]},
    });
    edit(&mut pod);
    Arc::new(serde_json::from_value(pod).unwrap())
}

fn unchanged(_: &mut Value) {}

/// Gives a pod a required `podAffinity` or `podAntiAffinity` to pods with a label on the same host.
fn host_rule(rule: &str, key: &str, value: &str) -> impl Fn(&mut Value) + Copy {
    move |pod| {
        let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {key: value}}});
        pod["spec"]["affinity"][rule]["requiredDuringSchedulingIgnoredDuringExecution"] =
            json!([term]);
    }
}

fn cluster(nodes: &[Arc<Node>]) -> Scheduler {
    let mut scheduler = Scheduler::default();
    for node in nodes {
        scheduler.node_upserted(node.clone(), 0);
    }
    scheduler
}

fn schedule(scheduler: &mut Scheduler, pod: Arc<Pod>) -> Result<String, String> {
    scheduler.pod_upserted(pod, 0);
    match scheduler.schedule(0, 1).pop().unwrap() {
        Decision::Bind { node, .. } => Ok(node),
        Decision::Unschedulable { message, .. } => Err(message),
    }
}

#[track_caller]
fn assert_unschedulable(scheduler: &mut Scheduler, pod: Arc<Pod>, reason: &str) {
    let message = schedule(scheduler, pod).unwrap_err();
    assert!(message.contains(reason), "{message}");
}

fn bound(pod: &Pod, node: &str) -> Arc<Pod> {
    let mut pod = pod.clone();
    pod.spec.as_mut().unwrap().node_name = Some(node.into());
    Arc::new(pod)
}

#[test]
fn failure_messages_match_upstream() {
    let mut scheduler = cluster(&[
        node("n1", "1", unchanged),
        node("n2", "1", |node| {
            node["spec"]["taints"] = json!([{"key": "k", "effect": "NoSchedule"}]);
        }),
        node("n3", "4", |node| node["spec"]["unschedulable"] = json!(true)),
    ]);
    let message = schedule(&mut scheduler, pod("big", "2", unchanged)).unwrap_err();
    assert_eq!(
        message,
        "0/3 nodes are available: 1 Insufficient cpu, 1 node(s) had untolerated taint(s), \
         1 node(s) were unschedulable. preemption: 0/3 nodes are available: \
         3 Preemption is not helpful for scheduling."
    );
}

#[test]
fn pending_pod_is_scheduled_when_the_first_node_joins() {
    let mut scheduler = cluster(&[]);
    let none = schedule(&mut scheduler, pod("p", "1", unchanged));
    assert_eq!(none.unwrap_err(), "no nodes available to schedule pods");
    scheduler.node_upserted(node("n1", "1", unchanged), 60_000);
    let decisions = scheduler.schedule(60_000, 1);
    assert!(matches!(&decisions[..], [Decision::Bind { node, .. }] if node == "n1"));
}

#[test]
fn least_allocated_node_wins_and_assumed_pods_count() {
    let mut scheduler = cluster(&[node("n1", "4", unchanged), node("n2", "4", unchanged)]);
    for idx in 0..8 {
        scheduler.pod_upserted(pod(&format!("p{idx}"), "1", unchanged), 0);
    }
    let decisions = scheduler.schedule(0, 100);
    let on = |name: &str| {
        let bound =
            |decision: &&Decision| matches!(decision, Decision::Bind { node, .. } if node == name);
        decisions.iter().filter(bound).count()
    };
    assert_eq!((on("n1"), on("n2")), (4, 4));
    let late = pod("late", "1", unchanged);
    assert_unschedulable(&mut scheduler, late, "2 Insufficient cpu");
    assert_eq!(scheduler.n_unschedulable(), 1);
    scheduler.pod_removed("p0", 0);
    assert_eq!(scheduler.next_deadline_ms(), Some(1_000), "backoff");
    assert_eq!(scheduler.schedule(1_000, 1).len(), 1);
    assert_eq!(scheduler.n_unschedulable(), 0);
}

#[test]
fn failed_binding_frees_resources() {
    let mut scheduler = cluster(&[node("n1", "1", unchanged)]);
    schedule(&mut scheduler, pod("a", "1", unchanged)).unwrap();
    assert!(schedule(&mut scheduler, pod("b", "1", unchanged)).is_err());
    scheduler.bind_failed("a", 0);
    scheduler.pod_removed("a", 0);
    let decisions = scheduler.schedule(2_000, 1);
    assert!(matches!(decisions[0], Decision::Bind { .. }));
}

#[test]
fn labels_added_by_binding_are_counted_without_requeueing() {
    let mut scheduler = cluster(&[node("n1", "1", unchanged)]);
    let first = pod("a", "1", unchanged);
    schedule(&mut scheduler, first.clone()).unwrap();
    assert!(schedule(&mut scheduler, pod("b", "1", unchanged)).is_err());
    let mut first = Pod::clone(&bound(&first, "n1"));
    let labels = first.metadata.labels.get_or_insert_default();
    labels.insert(ZONE.into(), "z".into());
    scheduler.pod_upserted(Arc::new(first), 60_000);
    assert!(scheduler.schedule(60_000, 1).is_empty());
    let repelled = pod("c", "0", host_rule("podAntiAffinity", ZONE, "z"));
    assert_unschedulable(&mut scheduler, repelled, "anti-affinity");
}

#[test]
fn overflowing_requests_are_unschedulable() {
    let mut scheduler = cluster(&[node("n1", "1", unchanged)]);
    let huge = pod("huge", "0", |pod| {
        let half = json!({"name": "c", "resources": {"requests": {"memory": "6Ei"}}});
        pod["spec"]["containers"] = json!([half, half]);
    });
    assert_unschedulable(&mut scheduler, huge, "1 Insufficient memory");
    assert!(schedule(&mut scheduler, pod("small", "1", unchanged)).is_ok());
}

#[test]
fn pod_deleted_during_binding_is_not_retried() {
    let mut scheduler = cluster(&[node("n1", "1", unchanged)]);
    schedule(&mut scheduler, pod("a", "1", unchanged)).unwrap();
    let terminating = |pod: &mut Value| {
        pod["metadata"]["deletionTimestamp"] = json!("2026-01-02T03:04:05Z");
    };
    scheduler.pod_upserted(pod("a", "1", terminating), 0);
    scheduler.bind_failed("a", 0);
    assert!(scheduler.schedule(60_000, 1).is_empty());
}

#[test]
fn node_selector_and_host_ports_filter_nodes() {
    let mut scheduler = cluster(&[
        node("n1", "4", |node| node["metadata"]["labels"]["disk"] = json!("ssd")),
        node("n2", "4", unchanged),
    ]);
    let select = |pod: &mut Value| pod["spec"]["nodeSelector"] = json!({"disk": "ssd"});
    let selected = schedule(&mut scheduler, pod("a", "1", select));
    assert_eq!(selected.unwrap(), "n1");
    let port = |pod: &mut Value| {
        pod["spec"]["containers"][0]["ports"] = json!([{"containerPort": 80, "hostPort": 80}]);
    };
    let first = schedule(&mut scheduler, pod("b", "1", port)).unwrap();
    let second = schedule(&mut scheduler, pod("c", "1", port)).unwrap();
    assert_ne!(first, second);
    let reason = "2 node(s) didn't have free ports for the requested pod ports";
    assert_unschedulable(&mut scheduler, pod("d", "1", port), reason);
}

#[test]
fn anti_affinity_is_symmetric() {
    let anti_affinity = host_rule("podAntiAffinity", "app", "web");
    let mut scheduler = cluster(&[node("n1", "4", unchanged), node("n2", "4", unchanged)]);
    let first = schedule(&mut scheduler, pod("a", "1", anti_affinity)).unwrap();
    let second = schedule(&mut scheduler, pod("b", "1", unchanged)).unwrap();
    assert_ne!(first, second, "the placed pod repels a pod without rules");
    let reason = "2 node(s) didn't match pod anti-affinity rules";
    assert_unschedulable(&mut scheduler, pod("c", "1", anti_affinity), reason);
}

#[test]
fn first_pod_with_affinity_to_itself_is_schedulable() {
    let affinity = host_rule("podAffinity", "app", "web");
    let mut scheduler = cluster(&[node("n1", "4", unchanged), node("n2", "4", unchanged)]);
    let first = schedule(&mut scheduler, pod("a", "1", affinity)).unwrap();
    for name in ["b", "c", "d"] {
        let node = schedule(&mut scheduler, pod(name, "1", affinity));
        assert_eq!(node.unwrap(), first);
    }
    assert_unschedulable(&mut scheduler, pod("e", "1", affinity), "Insufficient cpu");
}

#[test]
fn pod_is_requeued_when_its_affinity_peer_is_bound() {
    let mut scheduler = cluster(&[node("n1", "4", unchanged), node("n2", "4", unchanged)]);
    let waiting = pod("a", "1", host_rule("podAffinity", "app", "db"));
    assert!(schedule(&mut scheduler, waiting).is_err());
    let peer = pod("b", "1", |pod| pod["metadata"]["labels"] = json!({"app": "db"}));
    let peer_node = schedule(&mut scheduler, peer.clone()).unwrap();
    let decisions = scheduler.schedule(60_000, 1);
    assert_eq!(decisions, [], "the peer is only assumed, not bound");
    scheduler.pod_upserted(bound(&peer, &peer_node), 60_000);
    match &scheduler.schedule(60_000, 1)[..] {
        [Decision::Bind { node, .. }] => assert_eq!(*node, peer_node),
        other => panic!("{other:?}"),
    }
}

#[test]
fn hard_spread_constraint_enforces_max_skew() {
    let spread = |pod: &mut Value| {
        pod["spec"]["topologySpreadConstraints"] = json!([{
            "maxSkew": 1, "topologyKey": "kubernetes.io/hostname",
            "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": {"matchLabels": {"app": "web"}},
        }]);
    };
    let mut scheduler = cluster(&[node("n1", "8", unchanged), node("n2", "1", unchanged)]);
    for name in ["a", "b", "c"] {
        schedule(&mut scheduler, pod(name, "1", spread)).unwrap();
    }
    let reason = "1 node(s) didn't match pod topology spread constraints";
    assert_unschedulable(&mut scheduler, pod("d", "1", spread), reason);
    scheduler.node_removed("n2", 60_000);
    let decisions = scheduler.schedule(60_000, 1);
    assert!(
        matches!(&decisions[..], [Decision::Bind { node, .. }] if node == "n1"),
        "n1 is now the only domain: {decisions:?}"
    );
}

#[test]
fn preemption_evicts_the_lowest_priority_pod() {
    let priority = |priority: i32| move |pod: &mut Value| pod["spec"]["priority"] = json!(priority);
    let mut scheduler = cluster(&[node("n1", "2", unchanged), node("n2", "2", unchanged)]);
    scheduler.pod_upserted(bound(&pod("low", "2", priority(1)), "n1"), 0);
    scheduler.pod_upserted(bound(&pod("mid", "2", priority(5)), "n2"), 0);
    scheduler.pod_upserted(pod("high", "1", priority(10)), 0);
    let Decision::Unschedulable { nominated, victims, message, .. } =
        scheduler.schedule(0, 1).remove(0)
    else {
        panic!("the pod must be unschedulable until its victim is gone");
    };
    assert_eq!(nominated.as_deref(), Some("n1"), "the node of `low`");
    assert_eq!(victims.len(), 1);
    assert_eq!(victims[0].name, "low");
    assert_eq!(message, "0/2 nodes are available: 2 Insufficient cpu.");
    scheduler.pod_removed("low", 100);
    scheduler.pod_upserted(pod("thief", "2", priority(1)), 100);
    let decisions = scheduler.schedule(100, 1);
    let is_reserved = matches!(decisions[0], Decision::Unschedulable { .. });
    assert!(is_reserved, "the nominated pod keeps the freed resources");
    let decisions = scheduler.schedule(2_000, 10);
    assert!(
        matches!(&decisions[0], Decision::Bind { pod, node } if pod.name == "high" && node == "n1")
    );
}

/// Schedules each pod both in a long-lived scheduler and in a new one with an empty equivalence
/// cache.
#[test]
fn equivalence_cache_agrees_with_a_fresh_scheduler() {
    let generator = SeededRandom::new(7);
    let random = |bound: u64| generator.below(bound);
    let mut nodes = Vec::new();
    for idx in 0..12 {
        let zone = random(3);
        let cpu = 2 + random(6);
        let tainted = random(5) == 0;
        nodes.push(node(&format!("n{idx}"), &cpu.to_string(), |node| {
            node["metadata"]["labels"][ZONE] = json!(format!("z{zone}"));
            if tainted {
                node["spec"]["taints"] = json!([{"key": "k", "effect": "PreferNoSchedule"}]);
            }
        }));
    }
    let mut cached = cluster(&nodes);
    let mut placed: Vec<Arc<Pod>> = Vec::new();
    for idx in 0..80 {
        let app = random(4);
        let kind = random(4);
        let cpu = ["100m", "500m", "1"][random(3) as usize];
        let new = pod(&format!("p{idx}"), cpu, |pod| {
            pod["metadata"]["labels"]["app"] = json!(format!("a{app}"));
            pod["metadata"]["ownerReferences"] = json!([{"apiVersion": "apps/v1",
                "kind": "ReplicaSet", "name": "r", "uid": format!("r{app}"), "controller": true}]);
            let selector = json!({"matchLabels": {"app": format!("a{app}")}});
            if kind == 1 {
                pod["spec"]["affinity"] = json!({"podAntiAffinity": {
                    "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 50,
                        "podAffinityTerm": {"topologyKey": ZONE, "labelSelector": selector}}]}});
            } else if kind == 2 {
                pod["spec"]["topologySpreadConstraints"] = json!([{"maxSkew": 2, "topologyKey": ZONE,
                    "whenUnsatisfiable": "DoNotSchedule", "labelSelector": selector}]);
            }
        });
        let mut fresh = cluster(&nodes);
        for pod in &placed {
            fresh.pod_upserted(pod.clone(), 0);
        }
        let report = fresh.report(new.clone());
        let score = |name: &str| {
            let node = report.nodes.iter().find(|it| it.node == name).unwrap();
            assert_eq!(node.filter_failures, [], "pod {idx} does not fit on {name}");
            node.total()
        };
        let from_cache = schedule(&mut cached, new.clone());
        match (from_cache, schedule(&mut fresh, new.clone())) {
            // Ties are broken round-robin, so the two schedulers may pick different nodes with the
            // same score.
            (Ok(node), Ok(fresh_node)) => {
                assert_eq!(score(&node), score(&fresh_node), "pod {idx}: {report:#?}");
                placed.push(bound(&new, &node));
                cached.pod_upserted(bound(&new, &node), 0);
            }
            (Err(left), Err(right)) => {
                assert_eq!(left, right);
                cached.pod_removed(&format!("p{idx}"), 0);
            }
            (left, right) => panic!("pod {idx}: cached {left:?}, fresh {right:?}"),
        }
    }
    assert!(placed.len() > 20);
}
