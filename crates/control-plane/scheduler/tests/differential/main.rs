//! Random clusters and pods: what every filter says must be what a plain reading of the rules says, also after nodes
//! and pods came, changed and went; and the decision must be the best of the nodes that are left.
//!
//! `KONTIKI_DIFFERENTIAL=10000` tries so many clusters instead of a few.

#![allow(missing_docs, clippy::unwrap_used)]

mod generate;
mod reference;

use std::collections::BTreeSet;
use std::sync::Arc;

use generate::{CLASS, Dice};
use k8s_openapi::api::storage::v1::CSINode;
use kontiki_scheduler::{Decision, Report, Scheduler};
use reference::World;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

const CLUSTERS: u64 = 60;
const STEPS: u64 = 25;
/// Filters of which the random clusters have to reach a refusal.
const FILTERS: usize = 10;

fn typed<T: DeserializeOwned>(value: &Value) -> Arc<T> {
    Arc::new(serde_json::from_value(value.clone()).unwrap())
}

struct Pair {
    dice: Dice,
    scheduler: Scheduler,
    world: World,
    refused: BTreeSet<&'static str>,
}

impl Pair {
    fn new(seed: u64) -> Self {
        let mut pair = Self {
            dice: Dice::new(seed),
            scheduler: Scheduler::default(),
            world: World::default(),
            refused: BTreeSet::new(),
        };
        let class = json!({"metadata": {"name": CLASS}, "provisioner": "disks",
            "volumeBindingMode": "WaitForFirstConsumer"});
        pair.scheduler
            .storage_class_changed(CLASS, Some(typed(&class)), 0);
        for (name, labels) in [("a", json!({})), ("b", json!({"team": "red"}))] {
            let typed = serde_json::from_value(labels.clone()).unwrap();
            pair.scheduler.namespace_upserted(name, typed, 0);
            pair.world.namespaces.insert(name.into(), labels);
        }
        // Pods without constraints of their own are spread for it.
        let selector = [("app".to_owned(), "web".to_owned())].into();
        let scheduler = &mut pair.scheduler;
        scheduler.service_changed("a", "web", Some(selector));
        // One claim of those that pods name is missing.
        for idx in 0..4 {
            pair.claim(&format!("c{idx}"));
        }
        for idx in 0..2 + pair.dice.below(5) {
            pair.node(&format!("n{idx}"));
        }
        pair
    }

    fn claim(&mut self, name: &str) {
        let (claim, volume) = self.dice.claim(name);
        let scheduler = &mut self.scheduler;
        scheduler.claim_changed("a", name, Some(typed(&claim)), 0);
        self.world.claims.insert(name.into(), claim);
        if let Some(volume) = volume {
            let name = volume["metadata"]["name"].as_str().unwrap().to_owned();
            scheduler.volume_changed(&name, Some(typed(&volume)), 0);
            self.world.volumes.insert(name, volume);
        }
    }

    fn node(&mut self, name: &str) {
        let node = self.dice.node(name);
        self.scheduler.node_upserted(typed(&node), 0);
        self.world.nodes.insert(name.into(), node);
        if self.dice.one_in(3) {
            let limit = self.dice.below(3) as i64;
            let driver = json!({"name": "disks", "nodeID": name, "allocatable": {"count": limit}});
            let drivers = json!({"metadata": {"name": name}, "spec": {"drivers": [driver]}});
            let drivers: Arc<CSINode> = typed(&drivers);
            self.scheduler.csi_node_changed(name, Some(&drivers), 0);
            self.world.limits.insert(name.into(), limit);
        }
    }

    /// Something happens in the cluster.
    fn change(&mut self) {
        let nodes: Vec<String> = self.world.nodes.keys().cloned().collect();
        let pods: Vec<String> = self.world.pods.keys().cloned().collect();
        let node = &nodes[self.dice.below(nodes.len() as u64) as usize];
        let Some(pod) = pods.get(self.dice.below(pods.len() as u64) as usize) else {
            return;
        };
        match self.dice.below(8) {
            0 => self.node(node),
            1 if nodes.len() > 1 => {
                self.scheduler.node_removed(node, 0);
                self.world.nodes.remove(node);
            }
            2 | 3 => {
                self.scheduler.pod_removed(pod, 0);
                self.world.pods.remove(pod);
            }
            4 => {
                let (object, _) = self.world.pods.get_mut(pod).unwrap();
                object["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
                let object = typed(object);
                self.scheduler.pod_upserted(object, 0);
            }
            _ => {}
        }
    }

    /// A pod comes; both say what they think of each node, and it goes where the scheduler puts it.
    fn step(&mut self, name: &str) {
        let mut pod = self.dice.pod(name);
        let report = self.scheduler.report(typed(&pod));
        self.compare(&pod, &report);
        self.scheduler.pod_upserted(typed(&pod), 0);
        let decision = self.scheduler.schedule(0, 1).pop().unwrap();
        let feasible = report.nodes.iter().filter(|node| node.refusals.is_empty());
        let best = feasible.map(|node| node.total()).max();
        match decision {
            Decision::Bind { node, .. } => {
                let chosen = report.nodes.iter().find(|it| it.node == node).unwrap();
                assert!(chosen.refusals.is_empty(), "{node} refuses {pod:#}");
                assert_eq!(Some(chosen.total()), best, "{node} {report:#?} {pod:#}");
                pod["spec"]["nodeName"] = json!(node);
                self.scheduler.pod_upserted(typed(&pod), 0);
                self.world.pods.insert(name.into(), (pod, node));
            }
            Decision::Unschedulable { message, .. } => {
                let hopeless = report.everywhere.is_some() || best.is_none();
                assert!(hopeless, "{message} {report:#?} {pod:#}");
                self.scheduler.pod_removed(name, 0);
            }
        }
    }

    fn compare(&mut self, pod: &Value, report: &Report) {
        let hopeless = self.world.is_hopeless(pod);
        let conflict = "pod affinity terms conflict";
        let refused = report
            .everywhere
            .as_ref()
            .filter(|(_, why)| why != conflict);
        assert_eq!(refused.is_some(), hopeless, "{report:#?} {pod:#}");
        if report.everywhere.is_some() {
            return;
        }
        assert_eq!(report.nodes.len(), self.world.nodes.len());
        for node in &report.nodes {
            let said: BTreeSet<_> = node.refusals.iter().map(|it| it.plugin).collect();
            let expected = self.world.refusals(pod, &node.node);
            self.refused.extend(&expected);
            assert_eq!(
                said, expected,
                "{} {pod:#} {:#?}",
                node.node, self.world.nodes[&node.node]
            );
        }
    }
}

#[test]
fn every_filter_says_what_the_rules_say() {
    let clusters = std::env::var("KONTIKI_DIFFERENTIAL").ok();
    let clusters = clusters.map_or(CLUSTERS, |clusters| clusters.parse().unwrap());
    let mut refused = BTreeSet::new();
    for seed in 0..clusters {
        let mut pair = Pair::new(seed);
        for idx in 0..STEPS {
            pair.change();
            pair.step(&format!("p{idx}"));
        }
        refused.append(&mut pair.refused);
    }
    assert_eq!(refused.len(), FILTERS, "{refused:?}");
}
