//! A differential test on random clusters. Every filter must agree with a naive reference
//! implementation while nodes and pods are added, changed and removed, and the scheduler must pick
//! a feasible node with the highest score.
//!
//! `KONTIKI_DIFFERENTIAL=10000` sets the number of clusters.

mod generate;
mod reference;

use std::collections::BTreeSet;
use std::sync::Arc;

use generate::{CLASS, Generator};
use k8s_openapi::api::storage::v1::CSINode;
use kontiki_scheduler::{Decision, Report, Scheduler};
use reference::Reference;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

const CLUSTERS: u64 = 60;
const STEPS: u64 = 25;
/// The number of filter plugins that must each reject at least one node during the test.
const FILTERS: usize = 10;

fn typed<T: DeserializeOwned>(value: &Value) -> Arc<T> {
    Arc::new(serde_json::from_value(value.clone()).unwrap())
}

struct Harness {
    generator: Generator,
    scheduler: Scheduler,
    reference: Reference,
    rejected: BTreeSet<&'static str>,
}

impl Harness {
    fn new(seed: u64) -> Self {
        let mut harness = Self {
            generator: Generator::new(seed),
            scheduler: Scheduler::default(),
            reference: Reference::default(),
            rejected: BTreeSet::new(),
        };
        let class = json!({"metadata": {"name": CLASS}, "provisioner": "disks",
            "volumeBindingMode": "WaitForFirstConsumer"});
        harness.scheduler.storage_class_changed(CLASS, Some(typed(&class)), 0);
        for (name, labels) in [("a", json!({})), ("b", json!({"team": "red"}))] {
            let typed = serde_json::from_value(labels.clone()).unwrap();
            harness.scheduler.namespace_upserted(name, typed, 0);
            harness.reference.namespaces.insert(name.into(), labels);
        }
        // This Service makes the default spread constraints apply.
        let selector = [("app".to_owned(), "web".to_owned())].into();
        let scheduler = &mut harness.scheduler;
        scheduler.service_changed("a", "web", Some(selector));
        // Pods refer to five claims, so one of them is missing.
        for idx in 0..4 {
            harness.claim(&format!("c{idx}"));
        }
        for idx in 0..2 + harness.generator.below(5) {
            harness.node(&format!("n{idx}"));
        }
        harness
    }

    fn claim(&mut self, name: &str) {
        let (claim, volume) = self.generator.claim(name);
        let scheduler = &mut self.scheduler;
        scheduler.claim_changed("a", name, Some(typed(&claim)), 0);
        self.reference.claims.insert(name.into(), claim);
        if let Some(volume) = volume {
            let name = volume["metadata"]["name"].as_str().unwrap().to_owned();
            scheduler.volume_changed(&name, Some(typed(&volume)), 0);
            self.reference.volumes.insert(name, volume);
        }
    }

    fn node(&mut self, name: &str) {
        let node = self.generator.node(name);
        self.scheduler.node_upserted(typed(&node), 0);
        self.reference.nodes.insert(name.into(), node);
        if self.generator.one_in(3) {
            let limit = self.generator.below(3) as i64;
            let driver = json!({"name": "disks", "nodeID": name, "allocatable": {"count": limit}});
            let drivers = json!({"metadata": {"name": name}, "spec": {"drivers": [driver]}});
            let drivers: Arc<CSINode> = typed(&drivers);
            self.scheduler.csi_node_changed(name, Some(&drivers), 0);
            self.reference.limits.insert(name.into(), limit);
        }
    }

    /// Applies a random change to the cluster.
    fn change(&mut self) {
        let nodes: Vec<String> = self.reference.nodes.keys().cloned().collect();
        let pods: Vec<String> = self.reference.pods.keys().cloned().collect();
        let node = &nodes[self.generator.below(nodes.len() as u64) as usize];
        let Some(pod) = pods.get(self.generator.below(pods.len() as u64) as usize) else {
            return;
        };
        match self.generator.below(8) {
            0 => self.node(node),
            1 if nodes.len() > 1 => {
                self.scheduler.node_removed(node, 0);
                self.reference.nodes.remove(node);
            }
            2 | 3 => {
                self.scheduler.pod_removed(pod, 0);
                self.reference.pods.remove(pod);
            }
            4 => {
                let (object, _) = self.reference.pods.get_mut(pod).unwrap();
                object["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
                let object = typed(object);
                self.scheduler.pod_upserted(object, 0);
            }
            _ => {}
        }
    }

    /// Creates a pod, compares the filter results for every node, and binds the pod where the
    /// scheduler decides.
    fn step(&mut self, name: &str) {
        let mut pod = self.generator.pod(name);
        let report = self.scheduler.report(typed(&pod));
        self.compare(&pod, &report);
        self.scheduler.pod_upserted(typed(&pod), 0);
        let decision = self.scheduler.schedule(0, 1).pop().unwrap();
        let feasible = report.nodes.iter().filter(|node| node.filter_failures.is_empty());
        let best = feasible.map(|node| node.total()).max();
        match decision {
            Decision::Bind { node, .. } => {
                let chosen = report.nodes.iter().find(|it| it.node == node).unwrap();
                assert_eq!(chosen.filter_failures, [], "{node} fails a filter for {pod:#}");
                assert_eq!(Some(chosen.total()), best, "{node} {report:#?} {pod:#}");
                pod["spec"]["nodeName"] = json!(node);
                self.scheduler.pod_upserted(typed(&pod), 0);
                self.reference.pods.insert(name.into(), (pod, node));
            }
            Decision::Unschedulable { message, .. } => {
                let unschedulable = report.pre_filter_failure.is_some() || best.is_none();
                assert!(unschedulable, "{message} {report:#?} {pod:#}");
                self.scheduler.pod_removed(name, 0);
            }
        }
    }

    fn compare(&mut self, pod: &Value, report: &Report) {
        let unschedulable = self.reference.fails_pre_filter(pod);
        let conflict = "pod affinity terms conflict";
        let rejected = report.pre_filter_failure.as_ref().filter(|(_, reason)| reason != conflict);
        assert_eq!(rejected.is_some(), unschedulable, "{report:#?} {pod:#}");
        if report.pre_filter_failure.is_some() {
            return;
        }
        assert_eq!(report.nodes.len(), self.reference.nodes.len());
        for node in &report.nodes {
            let actual: BTreeSet<_> = node.filter_failures.iter().map(|it| it.plugin).collect();
            let expected = self.reference.failed_filters(pod, &node.node);
            self.rejected.extend(&expected);
            assert_eq!(
                actual, expected,
                "{} {pod:#} {:#?}",
                node.node, self.reference.nodes[&node.node]
            );
        }
    }
}

#[test]
fn filters_match_the_reference_implementation() {
    let clusters = std::env::var("KONTIKI_DIFFERENTIAL").ok();
    let clusters = clusters.map_or(CLUSTERS, |clusters| clusters.parse().unwrap());
    let mut rejected = BTreeSet::new();
    for seed in 0..clusters {
        let mut harness = Harness::new(seed);
        for idx in 0..STEPS {
            harness.change();
            harness.step(&format!("p{idx}"));
        }
        rejected.append(&mut harness.rejected);
    }
    assert_eq!(rejected.len(), FILTERS, "{rejected:?}");
}
