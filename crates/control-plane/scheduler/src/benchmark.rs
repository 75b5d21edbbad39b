//! Benchmark workloads: those of upstream's `scheduler_perf`, with the same names, nodes, pods and
//! sizes, and one with the pods of Deployments. There is no clock here; the caller measures the
//! time.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::{Value, json};

use self::PodTemplate::{
    Affinity, AntiAffinity, NodeAffinity, Plain, PreferredAffinity, PreferredAntiAffinity,
    PreferredSpread, Spread,
};
use crate::pod_info::terms::{HOSTNAME, ZONE};
use crate::scheduler::Scheduler;
use crate::scheduler::schedule_one::Decision;

const THREE_ZONES: &[&str] = &["moon-1", "moon-2", "moon-3"];
/// Decisions per batch, as on the leader.
const BATCH: usize = 500;

/// A benchmark workload.
#[derive(Debug, Clone, Copy)]
pub struct Case {
    /// The name in upstream's `scheduler_perf`, if the workload exists there.
    pub name: &'static str,
    /// Nodes are distributed evenly over these zones.
    zones: &'static [&'static str],
    /// The pods that are placed before the measurement starts.
    initial: PodTemplate,
    /// The pods whose scheduling is measured.
    measured: PodTemplate,
    /// Whether nodes, Services and high-priority pods are created and deleted during the
    /// measurement.
    churn: bool,
    /// Whether a Service selects the pods, so that the default spread constraints apply.
    has_service: bool,
}

/// The scheduling constraints of a benchmark pod, besides its CPU and memory requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PodTemplate {
    Plain,
    AntiAffinity,
    Affinity,
    PreferredAffinity,
    PreferredAntiAffinity,
    NodeAffinity,
    Spread,
    PreferredSpread,
}

const fn case(name: &'static str, initial: PodTemplate, measured: PodTemplate) -> Case {
    Case { name, zones: &["zone1"], initial, measured, churn: false, has_service: false }
}

pub const CASES: &[Case] = &[
    case("SchedulingBasic", Plain, Plain),
    case("SchedulingPodAntiAffinity", AntiAffinity, AntiAffinity),
    case("SchedulingPodAffinity", Affinity, Affinity),
    case("SchedulingPreferredPodAffinity", Plain, PreferredAffinity),
    case("SchedulingPreferredPodAntiAffinity", Plain, PreferredAntiAffinity),
    case("SchedulingNodeAffinity", Plain, NodeAffinity),
    Case { zones: THREE_ZONES, ..case("TopologySpreading", Plain, Spread) },
    Case { zones: THREE_ZONES, ..case("PreferredTopologySpreading", Plain, PreferredSpread) },
    Case { churn: true, ..case("SchedulingWithMixedChurn", Plain, Plain) },
    Case {
        zones: THREE_ZONES,
        has_service: true,
        ..case("DefaultTopologySpreading", Plain, Plain)
    },
];

impl PodTemplate {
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
        let pod_affinity = |rules: Value| json!({"affinity": {"podAffinity": rules}});
        let anti_affinity = |rules: Value| json!({"affinity": {"podAntiAffinity": rules}});
        let spread = |when: &str| {
            json!({"topologySpreadConstraints": [{"maxSkew": 5, "topologyKey": ZONE,
                "whenUnsatisfiable": when, "labelSelector": {"matchLabels": {"color": "blue"}}}]})
        };
        match self {
            Plain => ("none", json!({})),
            AntiAffinity => ("green", anti_affinity(required(term("green", HOSTNAME)))),
            Affinity => ("blue", pod_affinity(required(term("blue", ZONE)))),
            PreferredAffinity => ("red", pod_affinity(preferred(term("red", HOSTNAME)))),
            PreferredAntiAffinity => ("yellow", anti_affinity(preferred(term("yellow", HOSTNAME)))),
            NodeAffinity => {
                let zones = json!({"key": ZONE, "operator": "In", "values": ["zone1", "zone2"]});
                let terms = json!({"nodeSelectorTerms": [{"matchExpressions": [zones]}]});
                let rules = json!({"requiredDuringSchedulingIgnoredDuringExecution": terms});
                ("none", json!({"affinity": {"nodeAffinity": rules}}))
            }
            Spread => ("blue", spread("DoNotSchedule")),
            PreferredSpread => ("blue", spread("ScheduleAnyway")),
        }
    }

    fn pod(self, namespace: &str, name: &str) -> Result<Arc<Pod>, serde_json::Error> {
        let (color, mut spec) = self.spec();
        let requests = json!({"cpu": "100m", "memory": "500Mi"});
        spec["containers"] = json!([{"name": "pause", "image": "registry.k8s.io/pause:3.10",
            "resources": {"requests": requests, "limits": requests}}]);
        let metadata = json!({"name": name, "namespace": namespace, "uid": name,
            "labels": {"color": color}});
        kontiki_base::json::from_value(&json!({"metadata": metadata, "spec": spec})).map(Arc::new)
    }
}

fn node(name: &str, zone: &str) -> Result<Arc<Node>, serde_json::Error> {
    kontiki_base::json::from_value(&json!({
        "metadata": {"name": name, "labels": {HOSTNAME: name, ZONE: zone}}, "spec": {},
        "status": {"allocatable": {"cpu": "4", "memory": "32Gi", "pods": "110"}},
    }))
    .map(Arc::new)
}

/// A workload that is ready to be measured.
#[derive(Debug)]
pub struct PreparedCase {
    scheduler: Scheduler,
    pods: Vec<Arc<Pod>>,
    churn: bool,
}

impl Case {
    /// Creates the nodes, places `n_initial` pods, and generates `n_pods` pods to schedule.
    pub fn prepare(
        &self,
        n_nodes: usize,
        n_initial: usize,
        n_pods: usize,
    ) -> Result<PreparedCase, serde_json::Error> {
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
        let pods = |template: PodTemplate, namespace: &str, n: usize| -> Result<Vec<_>, _> {
            let names = (0..n).map(|idx| format!("{namespace}-{idx}"));
            names.map(|name| template.pod(namespace, &name)).collect()
        };
        let mut run = PreparedCase {
            scheduler,
            pods: pods(self.initial, "sched-0", n_initial)?,
            churn: false,
        };
        run.schedule_all();
        run.pods = pods(self.measured, "sched-1", n_pods)?;
        run.churn = self.churn;
        Ok(run)
    }
}

impl PreparedCase {
    /// Schedules the pods and feeds each bound pod back to the scheduler. Returns the number of
    /// bound pods.
    pub fn schedule_all(&mut self) -> usize {
        let mut n_bound = 0;
        let pods = std::mem::take(&mut self.pods);
        for (round, batch) in pods.chunks(BATCH).enumerate() {
            if self.churn {
                self.apply_churn(round);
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
                // Binding copies the node's zone label to the pod.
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

    /// Creates a node, a Service and an unschedulable high-priority pod, and deletes those of the
    /// previous round.
    fn apply_churn(&mut self, round: usize) {
        let name = format!("churn-{round}");
        if let Ok(node) = node(&name, "zone1") {
            self.scheduler.node_upserted(node, 0);
        }
        let selector = [("app".to_owned(), name.clone())].into();
        self.scheduler.service_changed("sched-1", &name, Some(selector));
        if let Ok(pod) = PodTemplate::Plain.pod("sched-1", &name) {
            let mut pod = Pod::clone(&pod);
            if let Some(spec) = &mut pod.spec {
                spec.priority = Some(10);
                spec.node_selector = Some([("no".to_owned(), "where".to_owned())].into());
            }
            self.scheduler.pod_upserted(Arc::new(pod), 0);
        }
        if let Some(previous) = round.checked_sub(1) {
            let name = format!("churn-{previous}");
            self.scheduler.node_removed(&name, 0);
            self.scheduler.service_changed("sched-1", &name, None);
            self.scheduler.pod_removed(&name, 0);
        }
    }
}
