//! Benchmark workloads: those of upstream's `scheduler_perf`, with the same names, nodes, pods and sizes, and one with the pods
//! of Deployments. There is no clock here; the caller measures the time.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::{Value, json};

use crate::decide::Decision;
use crate::scheduler::Scheduler;

const ZONE: &str = "topology.kubernetes.io/zone";
const HOST: &str = "kubernetes.io/hostname";
/// Decisions taken at once, as on a leader.
const BATCH: usize = 500;

/// One workload.
#[derive(Debug, Clone, Copy)]
pub struct Case {
    /// Upstream's name, if it has such a workload.
    pub name: &'static str,
    /// Zones that the nodes are in.
    zones: &'static [&'static str],
    /// What the pods are that are there before.
    before: Kind,
    /// What the pods are that are scheduled.
    measured: Kind,
    /// Whether nodes, Services and urgent pods come and go meanwhile.
    churn: bool,
    /// Whether a Service selects the pods, which are spread for it.
    has_service: bool,
}

/// What a pod asks for besides cpu and memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Plain,
    AntiAffinity,
    Affinity,
    PreferredAffinity,
    PreferredAntiAffinity,
    NodeAffinity,
    Spread,
    PreferredSpread,
}

const fn case(name: &'static str, before: Kind, measured: Kind) -> Case {
    Case {
        name,
        zones: &["zone1"],
        before,
        measured,
        churn: false,
        has_service: false,
    }
}

/// All workloads.
pub const CASES: &[Case] = &[
    case("SchedulingBasic", Kind::Plain, Kind::Plain),
    case(
        "SchedulingPodAntiAffinity",
        Kind::AntiAffinity,
        Kind::AntiAffinity,
    ),
    case("SchedulingPodAffinity", Kind::Affinity, Kind::Affinity),
    case(
        "SchedulingPreferredPodAffinity",
        Kind::Plain,
        Kind::PreferredAffinity,
    ),
    case(
        "SchedulingPreferredPodAntiAffinity",
        Kind::Plain,
        Kind::PreferredAntiAffinity,
    ),
    case("SchedulingNodeAffinity", Kind::Plain, Kind::NodeAffinity),
    Case {
        zones: &["moon-1", "moon-2", "moon-3"],
        ..case("TopologySpreading", Kind::Plain, Kind::Spread)
    },
    Case {
        zones: &["moon-1", "moon-2", "moon-3"],
        ..case(
            "PreferredTopologySpreading",
            Kind::Plain,
            Kind::PreferredSpread,
        )
    },
    Case {
        churn: true,
        ..case("SchedulingWithMixedChurn", Kind::Plain, Kind::Plain)
    },
    Case {
        zones: &["moon-1", "moon-2", "moon-3"],
        has_service: true,
        ..case("DefaultTopologySpreading", Kind::Plain, Kind::Plain)
    },
];

impl Kind {
    fn spec(self) -> (&'static str, Value) {
        let term = |color: &str, key: &str| {
            json!({"topologyKey": key, "namespaces": ["sched-0", "sched-1"],
                "labelSelector": {"matchLabels": {"color": color}}})
        };
        let required =
            |term: Value| json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
        let preferred = |term: Value| {
            let weighted = json!({"weight": 1, "podAffinityTerm": term});
            json!({"preferredDuringSchedulingIgnoredDuringExecution": [weighted]})
        };
        let affinity = |rule: &str, rules: Value| json!({"affinity": {rule: rules}});
        let spread = |when: &str| {
            json!({"topologySpreadConstraints": [{"maxSkew": 5, "topologyKey": ZONE,
                "whenUnsatisfiable": when, "labelSelector": {"matchLabels": {"color": "blue"}}}]})
        };
        match self {
            Self::Plain => ("none", json!({})),
            Self::AntiAffinity => (
                "green",
                affinity("podAntiAffinity", required(term("green", HOST))),
            ),
            Self::Affinity => (
                "blue",
                affinity("podAffinity", required(term("blue", ZONE))),
            ),
            Self::PreferredAffinity => {
                ("red", affinity("podAffinity", preferred(term("red", HOST))))
            }
            Self::PreferredAntiAffinity => (
                "yellow",
                affinity("podAntiAffinity", preferred(term("yellow", HOST))),
            ),
            Self::NodeAffinity => {
                let zones = json!({"key": ZONE, "operator": "In", "values": ["zone1", "zone2"]});
                let terms = json!({"nodeSelectorTerms": [{"matchExpressions": [zones]}]});
                let rules = json!({"requiredDuringSchedulingIgnoredDuringExecution": terms});
                ("none", affinity("nodeAffinity", rules))
            }
            Self::Spread => ("blue", spread("DoNotSchedule")),
            Self::PreferredSpread => ("blue", spread("ScheduleAnyway")),
        }
    }

    fn pod(self, namespace: &str, name: &str) -> Result<Arc<Pod>, serde_json::Error> {
        let (color, mut spec) = self.spec();
        let requests = json!({"cpu": "100m", "memory": "500Mi"});
        spec["containers"] = json!([{"name": "pause", "image": "registry.k8s.io/pause:3.10",
            "resources": {"requests": requests, "limits": requests}}]);
        let metadata = json!({"name": name, "namespace": namespace, "uid": name,
            "labels": {"color": color}});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec})).map(Arc::new)
    }
}

fn node(name: &str, zone: &str) -> Result<Arc<Node>, serde_json::Error> {
    serde_json::from_value(json!({
        "metadata": {"name": name, "labels": {HOST: name, ZONE: zone}}, "spec": {},
        "status": {"allocatable": {"cpu": "4", "memory": "32Gi", "pods": "110"}},
    }))
    .map(Arc::new)
}

/// A workload that is ready to be measured.
#[derive(Debug)]
pub struct Run {
    scheduler: Scheduler,
    pods: Vec<Arc<Pod>>,
    churn: bool,
}

impl Case {
    /// Makes the nodes, the pods that are there before and `n_pods` to be scheduled.
    pub fn prepare(
        &self,
        n_nodes: usize,
        n_before: usize,
        n_pods: usize,
    ) -> Result<Run, serde_json::Error> {
        let mut scheduler = Scheduler::default();
        for idx in 0..n_nodes {
            let zone = self.zones[idx % self.zones.len()];
            scheduler.node_upserted(node(&format!("node-{idx}"), zone)?, 0);
        }
        if self.has_service {
            let (color, _) = self.measured.spec();
            let selector = [("color".to_owned(), color.to_owned())].into();
            scheduler.service_changed("sched-1", "all", Some(selector));
        }
        let pods = |kind: Kind, namespace: &str, n: usize| -> Result<Vec<_>, _> {
            let names = (0..n).map(|idx| format!("{namespace}-{idx}"));
            names.map(|name| kind.pod(namespace, &name)).collect()
        };
        let mut run = Run {
            scheduler,
            pods: pods(self.before, "sched-0", n_before)?,
            churn: false,
        };
        run.go();
        run.pods = pods(self.measured, "sched-1", n_pods)?;
        run.churn = self.churn;
        Ok(run)
    }
}

impl Run {
    /// Lets the pods be scheduled and shows them to the scheduler once they are bound; answers how many were.
    pub fn go(&mut self) -> usize {
        let mut n_bound = 0;
        let pods = std::mem::take(&mut self.pods);
        for (round, batch) in pods.chunks(BATCH).enumerate() {
            if self.churn {
                self.disturb(round);
            }
            let uid = |pod: &Arc<Pod>| pod.metadata.uid.clone().unwrap_or_default();
            let by_uid: BTreeMap<String, &Arc<Pod>> =
                batch.iter().map(|it| (uid(it), it)).collect();
            for pod in batch {
                self.scheduler.pod_upserted(pod.clone(), 0);
            }
            for decision in self.scheduler.schedule(0, 2 * BATCH) {
                let Decision::Bind { pod: bound, node } = decision else {
                    continue;
                };
                let Some(pod) = by_uid.get(&*bound.uid) else {
                    continue;
                };
                let mut pod = Pod::clone(pod);
                // As a binding does.
                if let Some(zone) = self.zone(&node) {
                    let labels = pod.metadata.labels.get_or_insert_default();
                    labels.insert(ZONE.to_owned(), zone);
                }
                if let Some(spec) = &mut pod.spec {
                    spec.node_name = Some(node);
                }
                self.scheduler.pod_upserted(Arc::new(pod), 0);
                n_bound += 1;
            }
        }
        n_bound
    }

    fn zone(&self, node: &str) -> Option<String> {
        let table = &self.scheduler.cache.table;
        table.labels(table.find(node)?)?.get(ZONE).cloned()
    }

    /// A node, a Service and a pod that is large and urgent come and go.
    fn disturb(&mut self, round: usize) {
        let name = format!("churn-{round}");
        if let Ok(node) = node(&name, "zone1") {
            self.scheduler.node_upserted(node, 0);
        }
        let selector = [("app".to_owned(), name.clone())].into();
        self.scheduler
            .service_changed("sched-1", &name, Some(selector));
        if let Ok(pod) = Kind::Plain.pod("sched-1", &name) {
            let mut pod = Pod::clone(&pod);
            if let Some(spec) = &mut pod.spec {
                spec.priority = Some(10);
                spec.node_selector = Some([("no".to_owned(), "where".to_owned())].into());
            }
            self.scheduler.pod_upserted(Arc::new(pod), 0);
        }
        if let Some(before) = round.checked_sub(1) {
            let name = format!("churn-{before}");
            self.scheduler.node_removed(&name, 0);
            self.scheduler.service_changed("sched-1", &name, None);
            self.scheduler.pod_removed(&name, 0);
        }
    }
}
