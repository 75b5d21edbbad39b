//! Predicts what happens to new pods: which ones a quota refuses, where the others are scheduled, and which pods they preempt.
//! It runs the real scheduler on a copy of the cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use anyhow::Result;
use k8s_openapi::api::core::v1::ResourceQuota;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kontiki_apimachinery::selector::typed;
use kontiki_policy::quota::{Change as Use, Owned, charge};
use kontiki_scheduler::{Decision, NodeReport, Scheduler};
use serde_json::{Value, json};

use super::changes::Change;
use super::placement;
use super::pods::Batch;
use crate::objects::Objects;

/// Decisions taken at once.
const BATCH: usize = 500;
/// Time between two tries of a pod: longer than any back-off, in milliseconds.
const LATER_MS: u64 = 60_000;
/// Tries at most: one to find no room, one after somebody was sent away for it, and some for others in between.
const TRIES: u64 = 5;
/// Filters by which a node is none of a DaemonSet's.
const NOT_FOR_DAEMONS: [&str; 3] = ["NodeUnschedulable", "TaintToleration", "NodeAffinity"];

/// Where the pods of one object land.
#[derive(Debug, Default)]
pub struct Placement {
    title: String,
    /// Pods by node.
    nodes: BTreeMap<String, u64>,
    /// Pods without a node, by the reason.
    waiting: BTreeMap<String, u64>,
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = self.nodes.iter().map(|(node, n)| format!("{n} on {node}"));
        let waiting = self.waiting.iter();
        let waiting = waiting.map(|(why, n)| format!("{n} without a node: {why}"));
        let parts: Vec<_> = nodes.chain(waiting).collect();
        write!(f, "{}: {}", self.title, parts.join(", "))
    }
}

impl Placement {
    /// For machines.
    pub fn to_json(&self) -> Value {
        json!({"object": self.title, "nodes": self.nodes, "waiting": self.waiting})
    }
}

/// What is to be expected.
#[derive(Debug, Default)]
pub struct Forecast {
    /// By object.
    pub placements: Vec<Placement>,
    /// Pods that would be preempted, with their nodes.
    pub preempted: Vec<String>,
    /// What would be refused, and why.
    pub refused: Vec<String>,
}

/// Quotas by namespace, with what the plan uses of them.
type Quotas = BTreeMap<String, Vec<ResourceQuota>>;

impl Forecast {
    /// Follows the changes to the nodes.
    pub async fn make(objects: &mut Objects, changes: &[Change]) -> Result<Self> {
        let mut forecast = Self::default();
        let mut quotas = quotas(objects).await;
        let changes: Vec<&Change> = changes.iter().filter(|change| change.will_be()).collect();
        let batches = forecast.batches(objects, &changes, &mut quotas).await?;
        if batches.is_empty() {
            return Ok(forecast);
        }
        let mut scheduler = placement::scheduler(objects).await?;
        for change in changes {
            observe(&mut scheduler, change);
        }
        let mut pods = BTreeMap::new();
        for (idx, batch) in batches.iter().enumerate() {
            if let Some(selector) = &batch.replaces {
                forget(objects, &mut scheduler, &batch.pod, selector).await?;
            }
            forecast.placements.push(Placement {
                title: batch.title.clone(),
                ..Placement::default()
            });
            let nodes = match batch.count {
                Some(_) => Vec::new(),
                None => nodes_for(&mut scheduler, &batch.pod)?,
            };
            for pod in forecast.admitted(&mut quotas, batch, &nodes) {
                let uid = pod["metadata"]["uid"].as_str().unwrap_or_default();
                pods.insert(uid.to_owned(), idx);
                placement::observe(&mut scheduler, "pods", &pod);
            }
        }
        forecast.schedule(&mut scheduler, pods);
        forecast
            .placements
            .retain(|it| !(it.nodes.is_empty() && it.waiting.is_empty()));
        Ok(forecast)
    }

    /// The pods that the changes bring, where no quota refuses the changed object itself.
    async fn batches(
        &mut self,
        objects: &mut Objects,
        changes: &[&Change],
        quotas: &mut Quotas,
    ) -> Result<Vec<Batch>> {
        let mut batches = Vec::new();
        for change in changes {
            match take(quotas, &change.resource, &change.new, change.old.as_ref()) {
                Ok(()) => batches.extend(Batch::of(objects, change).await?),
                Err(why) => self.refused.push(format!("{}: {why}", change.title)),
            }
        }
        Ok(batches)
    }

    /// The pods of a batch that no quota refuses.
    fn admitted(&mut self, quotas: &mut Quotas, batch: &Batch, nodes: &[String]) -> Vec<Value> {
        let title = &batch.title;
        if let Some(why) = &batch.refused {
            self.refused.push(format!("pods of {title}: {why}"));
            return Vec::new();
        }
        let count = batch.count.unwrap_or(nodes.len() as u64);
        let mut pods = Vec::new();
        for idx in 0..count {
            // A Pod was counted already, as the object that it is.
            if !title.starts_with("Pod ")
                && let Err(why) = take(quotas, "pods", &batch.pod, None)
            {
                let left = count - idx;
                self.refused
                    .push(format!("{left} of {count} pods of {title}: {why}"));
                break;
            }
            let mut pod = batch.pod.clone();
            let name = pod["metadata"]["name"].as_str().unwrap_or_default();
            pod["metadata"]["name"] = json!(format!("{name}-{idx}"));
            pod["metadata"]["uid"] = json!(format!("planned {title} {idx}"));
            if let Some(spec) = pod["spec"].as_object_mut() {
                spec.remove("schedulerName"); // profiles are the servers': here all go by the default's rules
                // What is made for a pod once it is there is not to be missed before.
                for (list, template) in [
                    ("volumes", "ephemeral"),
                    ("resourceClaims", "resourceClaimTemplateName"),
                ] {
                    if let Some(list) = spec.get_mut(list).and_then(Value::as_array_mut) {
                        list.retain(|it| it[template].is_null());
                    }
                }
            }
            if batch.count.is_none() {
                let node = &nodes[idx as usize];
                let field = json!({"key": "metadata.name", "operator": "In", "values": [node]});
                let terms = json!({"nodeSelectorTerms": [{"matchFields": [field]}]});
                let rule = "requiredDuringSchedulingIgnoredDuringExecution";
                pod["spec"]["affinity"]["nodeAffinity"][rule] = terms;
            }
            pods.push(pod);
        }
        pods
    }

    /// Lets the scheduler decide until every pod has a node or none to hope for.
    fn schedule(&mut self, scheduler: &mut Scheduler, mut pods: BTreeMap<String, usize>) {
        for now_ms in (1..=TRIES).map(|it| it * LATER_MS) {
            let is_last = now_ms == TRIES * LATER_MS;
            loop {
                let decisions = scheduler.schedule(now_ms, BATCH);
                if decisions.is_empty() {
                    break;
                }
                for decision in decisions {
                    self.settle(scheduler, decision, &mut pods, is_last, now_ms);
                }
            }
            if pods.is_empty() {
                return;
            }
        }
    }

    fn settle(
        &mut self,
        scheduler: &mut Scheduler,
        decision: Decision,
        pods: &mut BTreeMap<String, usize>,
        is_last: bool,
        now_ms: u64,
    ) {
        match decision {
            Decision::Bind { pod, node } => {
                if let Some(idx) = pods.remove(&*pod.uid) {
                    *self.placements[idx].nodes.entry(node).or_default() += 1;
                }
            }
            Decision::Unschedulable {
                pod,
                message,
                victims,
                nominated,
            } => {
                let Some(idx) = pods.get(&*pod.uid).copied() else {
                    return; // it waits with or without the plan
                };
                for victim in &victims {
                    let node = nominated.as_deref().unwrap_or_default();
                    let name = format!("{}/{} on {node}", victim.namespace, victim.name);
                    if !self.preempted.contains(&name) {
                        self.preempted.push(name); // several may have asked for its room at once
                    }
                    scheduler.pod_removed(&victim.uid, now_ms);
                }
                if victims.is_empty() || is_last {
                    pods.remove(&*pod.uid);
                    scheduler.pod_removed(&pod.uid, now_ms);
                    *self.placements[idx].waiting.entry(message).or_default() += 1;
                }
            }
        }
    }
}

/// The quotas of the cluster. Without the right to list them, the forecast goes on.
async fn quotas(objects: &mut Objects) -> Quotas {
    let mut quotas = Quotas::new();
    let listed = placement::list(objects, "resourcequotas", |quota| {
        if let Ok(quota) = serde_json::from_value::<ResourceQuota>(quota.clone()) {
            let namespace = quota.metadata.namespace.clone().unwrap_or_default();
            quotas.entry(namespace).or_default().push(quota);
        }
    });
    if let Err(error) = listed.await {
        eprintln!("note: quotas are not looked at: {error:#}");
    }
    quotas
}

/// Shows a changed object to the scheduler. A Deployment's pods are a ReplicaSet's, and are spread as such.
fn observe(scheduler: &mut Scheduler, change: &Change) {
    if change.resource != "pods" {
        placement::observe(scheduler, &change.resource, &change.new);
    }
    if change.new["kind"] == "Deployment" {
        let replica_set = json!({
            "metadata": {
                "name": change.new["metadata"]["name"],
                "namespace": change.new["metadata"]["namespace"],
            },
            "spec": {"selector": change.new["spec"]["selector"]},
        });
        placement::observe(scheduler, "replicasets.apps", &replica_set);
    }
}

/// The nodes on which a DaemonSet has a pod.
fn nodes_for(scheduler: &mut Scheduler, pod: &Value) -> Result<Vec<String>> {
    let pod = serde_json::from_value(pod.clone())?;
    let nodes = scheduler.report(Arc::new(pod)).nodes.into_iter();
    let is_one = |node: &NodeReport| {
        let mut refusals = node.refusals.iter();
        !refusals.any(|it| NOT_FOR_DAEMONS.contains(&it.plugin))
    };
    Ok(nodes.filter(is_one).map(|node| node.node).collect())
}

/// Counts an object against the quotas of its namespace.
fn take(
    quotas: &mut Quotas,
    resource: &str,
    new: &Value,
    old: Option<&Value>,
) -> Result<(), String> {
    let namespace = new["metadata"]["namespace"].as_str().unwrap_or_default();
    let Some(quotas) = quotas.get_mut(namespace) else {
        return Ok(());
    };
    let new = Owned::of(resource, new);
    let old = old.map(|old| Owned::of(resource, old));
    let change = Use {
        new: new.subject(),
        old: old.as_ref().map(Owned::subject),
    };
    let charges = charge(&quotas.iter().collect::<Vec<_>>(), &change, 0)?;
    for charge in charges {
        let used = charge.used.iter();
        let used = used.map(|(name, amount)| (name.clone(), Quantity(amount.to_string())));
        let status = quotas[charge.quota_idx].status.get_or_insert_default();
        status.used = Some(used.collect());
    }
    Ok(())
}

/// Takes pods away that will be replaced.
async fn forget(
    objects: &mut Objects,
    scheduler: &mut Scheduler,
    pod: &Value,
    selector: &Value,
) -> Result<()> {
    let selector: LabelSelector = serde_json::from_value(selector.clone())?;
    let namespace = &pod["metadata"]["namespace"];
    placement::list(objects, "pods", |other| {
        let labels = serde_json::from_value(other["metadata"]["labels"].clone()).ok();
        if other["metadata"]["namespace"] == *namespace
            && typed::matches(&selector, labels.as_ref())
        {
            let uid = other["metadata"]["uid"].as_str().unwrap_or_default();
            scheduler.pod_removed(uid, 0);
        }
    })
    .await
}
