//! The writes of scheduling decisions, and their field managers.

use kontiki_base::resources::{NODES, PODS, ResourceId};
use kontiki_kinds::by_resource;
use kontiki_registry::testing::{component, create_op, ready};
use kontiki_registry::{Actor, header_of, render};
use kontiki_scheduler::ClaimUpdate;
use kontiki_state::{Command, Proposal, State};
use serde_json::Value;

use super::devices::{Binding, allocate, group};
use super::*;

/// A state with one pod that was created by a controller.
fn with_pod() -> (State, PodRef) {
    let mut pod = json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "web", "namespace": "default", "uid": "u1", "generation": 1},
        "spec": {"containers": [{"name": "c", "image": "i"}]}, "status": {"phase": "Pending"}});
    let kind = by_resource(PODS).unwrap();
    FieldManager::new(kind, "kube-controller-manager", "2026-01-01T00:00:00Z")
        .update(None, &mut pod);
    let op = create_op(kind, pod);
    let mut state = State::new();
    apply(&mut state, 1, vec![op]);
    let pod = PodRef { namespace: "default".into(), name: "web".into(), uid: "u1".into() };
    (state, pod)
}

fn scheduler(state: &State, now_ms: u64) -> Component {
    component(&state.snapshot(), now_ms, 0, Actor::Scheduler)
}

fn apply(state: &mut State, index: u64, ops: Vec<Op>) {
    let proposals = vec![Proposal::batch(ops)];
    let applied = state.apply(index, 1, &Command::Batch { proposals });
    assert!(applied.results[0].iter().all(|result| result.is_done()));
}

/// The manager and subresource of each `managedFields` entry of the pod.
fn managers(state: &State) -> Vec<(String, String)> {
    let pod = state.snapshot().find(PODS, "default", "web").unwrap().value();
    let entries = pod["metadata"]["managedFields"].as_array().unwrap();
    let text = |entry: &Value, field: &str| entry[field].as_str().unwrap_or_default().to_owned();
    entries.iter().map(|entry| (text(entry, "manager"), text(entry, "subresource"))).collect()
}

/// Asserts that a pod written by the fast path equals the result of encoding it in full.
fn assert_canonical(pod: &Object) {
    let kind = by_resource(PODS).unwrap();
    let whole = render(pod.key.clone(), header_of(kind, &pod.value()), pod.value(), 0, 0);
    assert_eq!((&whole.header, whole.bytes()), (&pod.header, pod.bytes()));
}

#[test]
fn scheduler_manages_its_condition_but_not_the_binding() {
    let (mut state, pod) = with_pod();
    let creator = ("kube-controller-manager".to_owned(), String::new());
    let waits = Decision::Unschedulable {
        pod: pod.clone(),
        reason: FailureReason::Unschedulable,
        message: "0/1 nodes are available".into(),
        nominated: None,
        victims: Vec::new(),
    };
    let generation = |state: &State| {
        let pod = state.snapshot().find(PODS, "default", "web").unwrap();
        pod.value()["status"]["conditions"][0]["observedGeneration"].clone()
    };
    let ops = ready(place(&mut scheduler(&state, 1_767_225_600_000), &waits)).ops;
    apply(&mut state, 2, ops);
    assert_eq!(generation(&state), 1);
    let owner = ("kube-scheduler".to_owned(), "status".to_owned());
    assert_eq!(managers(&state), [creator.clone(), owner]);
    let bind = Decision::Bind { pod, node: "n1".into() };
    let ops = ready(place(&mut scheduler(&state, 1_767_225_601_000), &bind)).ops;
    let before = managers(&state);
    apply(&mut state, 3, ops);
    assert_eq!(managers(&state), before);
    assert_eq!(generation(&state), Value::Null, "left to the node");
    let pod = state.snapshot().find(PODS, "default", "web").unwrap();
    assert_eq!(pod.header.field("spec.nodeName"), Some("n1"));
}

#[test]
fn scheduler_manages_the_condition_of_a_victim() {
    let (mut state, pod) = with_pod();
    let bind = Decision::Bind { pod, node: "n1".into() };
    let ops = ready(place(&mut scheduler(&state, 1_767_225_600_000), &bind)).ops;
    apply(&mut state, 2, ops);
    let victim = state.snapshot().find(PODS, "default", "web").unwrap();
    let ops = ready(preempt(&mut scheduler(&state, 1_767_225_601_000), &victim));
    apply(&mut state, 3, ops.unwrap());
    let creator = ("kube-controller-manager".to_owned(), String::new());
    let owner = ("kube-scheduler".to_owned(), "status".to_owned());
    assert_eq!(managers(&state), [creator, owner]);
}

#[test]
fn binding_clears_the_nominated_node() {
    let (mut state, pod) = with_pod();
    let preempts = Decision::Unschedulable {
        pod: pod.clone(),
        reason: FailureReason::Unschedulable,
        message: "0/1 nodes are available".into(),
        nominated: Some("n1".into()),
        victims: Vec::new(),
    };
    let nominated = |state: &State| {
        let pod = state.snapshot().find(PODS, "default", "web").unwrap();
        pod.value()["status"].get("nominatedNodeName").cloned()
    };
    let ops = ready(place(&mut scheduler(&state, 1_767_225_600_000), &preempts)).ops;
    apply(&mut state, 2, ops);
    assert_eq!(nominated(&state), Some(json!("n1")));
    let bind = Decision::Bind { pod, node: "n1".into() };
    let ops = ready(place(&mut scheduler(&state, 1_767_225_601_000), &bind)).ops;
    apply(&mut state, 3, ops);
    assert_eq!(nominated(&state), None);
    assert_canonical(&state.snapshot().find(PODS, "default", "web").unwrap());
}

#[test]
fn shared_claims_are_reserved_together_and_freed_ones_are_not() {
    const CLAIMS: &str = "resourceclaims.resource.k8s.io";
    let kind = by_resource(&ResourceId::new(CLAIMS)).unwrap();
    let allocation = json!({"devices": {"results": []}});
    let claims = [("shared", allocation), ("own", Value::Null), ("freed", Value::Null)];
    let create = |(name, allocation): (&str, Value)| {
        let claim = json!({"apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim",
            "metadata": {"name": name, "namespace": "default", "uid": name},
            "spec": {}, "status": {"allocation": allocation}});
        create_op(kind, claim)
    };
    let mut state = State::new();
    apply(&mut state, 1, claims.into_iter().map(create).collect());
    let binding = |name: &str, grants: &[(&str, bool)]| {
        let grant = |(claim, is_new): &(&str, bool)| ClaimUpdate {
            extended: None,
            claim: (*claim).to_owned(),
            allocation: is_new.then(Default::default),
        };
        Binding {
            pod: PodRef { namespace: "default".into(), name: name.into(), uid: name.into() },
            grants: grants.iter().map(grant).collect(),
            placement: Placement::default(),
        }
    };
    let bindings = vec![
        binding("a", &[("shared", false)]),
        binding("b", &[("freed", false)]),
        binding("c", &[("shared", false), ("own", true)]),
    ];
    let mut groups = group(bindings);
    assert_eq!(groups.len(), 2);
    let (ops, refused) = ready(allocate(&mut scheduler(&state, 0), &mut groups[0]));
    assert_eq!((ops.len(), refused.len()), (0, 1));
    let (ops, refused) = ready(allocate(&mut scheduler(&state, 0), &mut groups[1]));
    assert_eq!((ops.len(), refused.len()), (2, 0));
    apply(&mut state, 2, ops);
    let shared =
        state.snapshot().find(&ResourceId::new(CLAIMS), "default", "shared").unwrap().value();
    let consumers = shared["status"]["reservedFor"].as_array().unwrap().iter();
    let names: Vec<&Value> = consumers.map(|it| &it["name"]).collect();
    assert_eq!(names, ["a", "c"]);
}

#[test]
fn binding_copies_the_zone_label_of_the_node() {
    let (mut state, pod) = with_pod();
    let zone = "topology.kubernetes.io/zone";
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n1", "labels": {zone: "z1"}}});
    let kind = by_resource(NODES).unwrap();
    let op = create_op(kind, node);
    apply(&mut state, 2, vec![op]);
    let bind = Decision::Bind { pod, node: "n1".into() };
    let ops = ready(place(&mut scheduler(&state, 1_767_225_601_000), &bind)).ops;
    apply(&mut state, 3, ops);
    let pod = state.snapshot().find(PODS, "default", "web").unwrap();
    assert_eq!(pod.value()["metadata"]["labels"], json!({zone: "z1"}));
    assert_eq!(pod.header.label(zone), Some("z1"));
    assert_canonical(&pod);
}

#[test]
fn pod_that_was_bound_meanwhile_is_not_reported_as_unschedulable() {
    let (mut state, pod) = with_pod();
    let bind = Decision::Bind { pod: pod.clone(), node: "n1".into() };
    let ops = ready(place(&mut scheduler(&state, 1_767_225_600_000), &bind)).ops;
    apply(&mut state, 2, ops);
    let late = Decision::Unschedulable {
        pod,
        reason: FailureReason::Unschedulable,
        message: "0/1 nodes are available".into(),
        nominated: None,
        victims: Vec::new(),
    };
    let placement = ready(place(&mut scheduler(&state, 1_767_225_601_000), &late));
    assert!(placement.ops.is_empty() && placement.events.is_empty());
}

#[test]
fn pod_is_left_alone_until_its_claim_has_been_created() {
    let claims = json!([{"name": "gpu", "resourceClaimTemplateName": "missing"}]);
    let pod = json!({"apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "web", "namespace": "default", "uid": "u1"},
        "spec": {"containers": [{"name": "c", "image": "i"}], "resourceClaims": claims}});
    let mut state = State::new();
    apply(&mut state, 1, vec![create_op(by_resource(PODS).unwrap(), pod)]);
    let waits = Decision::Unschedulable {
        pod: PodRef { namespace: "default".into(), name: "web".into(), uid: "u1".into() },
        reason: FailureReason::Unschedulable,
        message: "ResourceClaim not created yet".into(),
        nominated: None,
        victims: Vec::new(),
    };
    let placement = ready(place(&mut scheduler(&state, 1_767_225_600_000), &waits));
    assert!(placement.ops.is_empty() && placement.events.is_empty(), "{placement:?}");
}
