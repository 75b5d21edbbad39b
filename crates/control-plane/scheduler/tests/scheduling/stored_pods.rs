//! Stored pods: one is decoded per digest, and others only for their own scheduling cycle or for
//! preemption.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::pod::PodPhase;
use kontiki_scheduler::{Decision, PodHeader, PodSource, Scheduler};
use serde::Deserialize as _;
use serde_json::{Value, json};

#[derive(Debug)]
struct CountingSource {
    pod: Value,
    n_decoded: Arc<AtomicUsize>,
}

impl PodSource for CountingSource {
    fn name(&self) -> &str {
        self.pod["metadata"]["name"].as_str().unwrap()
    }

    fn decode(&self) -> Option<Arc<Pod>> {
        self.n_decoded.fetch_add(1, Ordering::Relaxed);
        Pod::deserialize(&self.pod).ok().map(Arc::new)
    }
}

/// A scheduler with the node `n1`, which has 100 CPUs.
struct Cluster {
    scheduler: Scheduler,
    n_decoded: Arc<AtomicUsize>,
}

impl Cluster {
    fn new() -> Self {
        let node = json!({"metadata": {"name": "n1", "labels": {"host": "n1"}},
            "status": {"allocatable": {"cpu": "100", "memory": "1Ti", "pods": "1000"}}});
        let mut scheduler = Scheduler::default();
        scheduler.node_upserted(Arc::new(serde_json::from_value(node).unwrap()), 0);
        let n_decoded = Arc::default();
        Self { scheduler, n_decoded }
    }

    fn store(&mut self, pod: Value, digest: Option<&str>) {
        let text = |pointer: &str| pod.pointer(pointer).and_then(Value::as_str).unwrap();
        let header = PodHeader {
            uid: &text("/metadata/uid").into(),
            namespace: &"default".into(),
            labels: &[("version".into(), text("/metadata/labels/version").into())],
            node: text("/spec/nodeName"),
            nominated_node: "",
            phase: PodPhase::Pending,
            is_terminating: false,
            digest,
        };
        let source = CountingSource { pod: pod.clone(), n_decoded: Arc::clone(&self.n_decoded) };
        self.scheduler.stored_pod_upserted(&header, Box::new(source), 0);
    }

    fn n_decoded(&self) -> usize {
        self.n_decoded.load(Ordering::Relaxed)
    }

    /// For each decision, whether it binds its pod.
    fn bindings(&mut self) -> Vec<bool> {
        let decisions = self.scheduler.schedule(0, 10).into_iter();
        decisions.map(|it| matches!(it, Decision::Bind { .. })).collect()
    }
}

fn pod(name: &str, node: &str, cpu: &str) -> Value {
    json!({
        "metadata": {"name": name, "namespace": "default", "uid": name, "labels": {"version": "1"}},
        "spec": {"nodeName": node, "containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]},
    })
}

#[test]
fn one_pod_is_decoded_per_digest_and_all_are_counted() {
    let mut cluster = Cluster::new();
    for idx in 0..99 {
        cluster.store(pod(&format!("bound-{idx}"), "n1", "1"), Some("small"));
    }
    for name in ["fits", "too-many", "too-many"] {
        cluster.store(pod(name, "", "1"), Some("small"));
    }
    assert_eq!(cluster.n_decoded(), 1);
    assert_eq!(cluster.bindings(), [true, false]);
    assert_eq!(cluster.n_decoded(), 3);
}

#[test]
fn pod_that_loses_its_digest_is_decoded_again() {
    let mut cluster = Cluster::new();
    cluster.store(pod("resized", "n1", "1"), Some("small"));
    cluster.store(pod("resized", "n1", "100"), None);
    cluster.store(pod("next", "", "1"), Some("small"));
    assert_eq!(cluster.bindings(), [false]);
}

#[test]
fn constraints_that_use_labels_are_only_shared_within_a_label_group() {
    let mut cluster = Cluster::new();
    let term = json!({"topologyKey": "host", "labelSelector": {}, "matchLabelKeys": ["version"]});
    for (name, node, version) in [("a", "n1", "1"), ("b", "", "2"), ("c", "", "1")] {
        let mut pod = pod(name, node, "1");
        pod["metadata"]["labels"]["version"] = json!(version);
        pod["spec"]["affinity"] =
            json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
        cluster.store(pod, Some("alone"));
    }
    assert_eq!(cluster.n_decoded(), 2);
    assert_eq!(cluster.bindings(), [true, false]);
}

#[test]
fn preemption_reads_the_start_times_of_its_candidates() {
    let mut cluster = Cluster::new();
    for (name, start) in [("a", "2026-01-02T00:00:00Z"), ("b", "2026-01-01T00:00:00Z")] {
        let mut pod = pod(name, "n1", "50");
        pod["status"] = json!({"startTime": start});
        cluster.store(pod, Some("half"));
    }
    let mut urgent = pod("urgent", "", "1");
    urgent["spec"]["priority"] = json!(10);
    cluster.store(urgent, Some("urgent"));
    let decisions = cluster.scheduler.schedule(0, 10);
    let [Decision::Unschedulable { victims, .. }] = &decisions[..] else {
        panic!("{decisions:?}");
    };
    assert_eq!(Vec::from_iter(victims.iter().map(|it| &*it.name)), ["a"]);
}

#[test]
fn undecodable_pending_pod_is_skipped() {
    let mut cluster = Cluster::new();
    cluster.store(pod("first", "", "1"), Some("small"));
    let mut odd = pod("odd", "", "1");
    odd["status"] = json!("odd");
    cluster.store(odd, Some("small"));
    cluster.store(pod("last", "", "1"), Some("small"));
    assert_eq!(cluster.bindings(), [true, true]);
}
