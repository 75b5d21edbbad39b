//! Predicts what happens to new pods: which ones a quota refuses, where the others are scheduled,
//! and which pods they preempt. It runs the real scheduler on a copy of the cluster.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow};
use k8s_openapi::api::core::v1::{
    NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec, ResourceQuota,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::label_selector;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::json::from_value;
use kontiki_base::resources::{
    PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, PODS, REPLICA_SETS, RESOURCE_QUOTAS, ResourceId,
};
use kontiki_client::objects::ObjectClient;
use kontiki_client::typed::{name_of, namespace_of};
use kontiki_policy::quota::{Change as QuotaChange, OwnedSubject, charge};
use kontiki_scheduler::{Decision, NodeReport, Scheduler};
use serde_json::{Value, json};

use super::admission::Admission;
use super::changes::Change;
use super::pods::Batch;
use super::preceding::PrecedingChanges;
use crate::placement;
use crate::workload::Spec;

/// Scheduling decisions per call of the scheduler.
const BATCH: usize = 500;
/// Simulated time between two rounds. It is longer than any back-off.
const ROUND_MS: u64 = 60_000;
/// A pod needs one round to preempt and one to be bound. The other rounds allow for pods that take
/// the freed space first.
const MAX_ROUNDS: u64 = 5;
/// A DaemonSet creates no pod for a node that one of these filters rejects.
const DAEMON_SET_FILTERS: [&str; 3] = ["NodeUnschedulable", "TaintToleration", "NodeAffinity"];

/// Where the new pods of one object would be scheduled.
#[derive(Debug, Default)]
pub struct Placement {
    title: String,
    /// Number of pods by node.
    nodes: BTreeMap<String, u64>,
    /// Number of unschedulable pods by reason.
    waiting: BTreeMap<String, u64>,
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = self.nodes.iter().map(|(node, n)| format!("{n} on {node}"));
        let waiting = self.waiting.iter().map(|(reason, n)| format!("{n} unschedulable: {reason}"));
        let parts: Vec<_> = nodes.chain(waiting).collect();
        write!(f, "{}: {}", self.title, parts.join(", "))
    }
}

impl Placement {
    pub fn to_json(&self) -> Value {
        json!({"object": self.title, "nodes": self.nodes, "waiting": self.waiting})
    }
}

/// The predicted effect of a plan on pods.
#[derive(Debug, Default)]
pub struct Forecast {
    pub placements: Vec<Placement>,
    /// Pods that would be preempted, with their nodes.
    pub preempted: Vec<String>,
    /// The objects and pods that would be rejected, with the reasons.
    pub rejected: Vec<String>,
}

/// The quotas of each namespace. Their usage includes the planned objects.
type Quotas = BTreeMap<String, Vec<ResourceQuota>>;

impl Forecast {
    /// Fails if the JSON of all new pods would be larger than `max_pod_bytes`. Reads that are
    /// forbidden are reported in `notes`.
    pub async fn predict(
        objects: &ObjectClient,
        changes: &[Change],
        mut max_pod_bytes: usize,
        notes: &mut Vec<String>,
    ) -> Result<Self> {
        let mut forecast = Self::default();
        if !changes.iter().any(Change::is_change) {
            return Ok(forecast);
        }
        let mut quotas = quotas(objects, notes).await;
        let mut admission = Admission::read(objects, changes).await;
        if admission.is_partial && changes.iter().any(|it| !it.is_checked) {
            let note = "some classes or LimitRanges cannot be listed, so the prediction ignores \
                the default values that they would add";
            notes.push(note.to_owned());
        }
        let written = forecast.written(changes, &admission, &mut quotas);
        let mut batches: Vec<Batch> = Vec::new();
        for (change, new) in &written {
            let plan = PrecedingChanges(changes);
            batches.extend(Batch::from_change(objects, change, new, plan, &admission).await?);
        }
        if batches.is_empty() {
            return Ok(forecast);
        }
        let mut scheduler = placement::scheduler(objects, notes).await?;
        for (change, new) in written {
            observe(&mut scheduler, &mut admission, change, new);
        }
        let mut pods = BTreeMap::new();
        for (idx, batch) in batches.iter().enumerate() {
            if let Some(selector) = &batch.replaces {
                remove_replaced_pods(objects, &mut scheduler, &batch.pod, selector).await?;
            }
            for claim in &batch.pending_claims {
                placement::observe(&mut scheduler, PERSISTENT_VOLUME_CLAIMS, claim);
            }
            forecast
                .placements
                .push(Placement { title: batch.title.clone(), ..Placement::default() });
            let nodes = match batch.count {
                Some(_) => Vec::new(),
                None => nodes_for(&mut scheduler, &batch.pod),
            };
            let n_pods = batch.count.map_or(nodes.len(), |count| count as usize);
            max_pod_bytes = max_pod_bytes
                .checked_sub(n_pods.saturating_mul(json!(batch.pod).to_string().len()))
                .context("there are too many new pods to predict here. Use `kontiki plan`.")?;
            for pod in forecast.admitted(&mut quotas, batch, &nodes) {
                pods.insert(pod.metadata.uid.or_empty().to_owned(), idx);
                placement::observe(&mut scheduler, PODS, &json!(pod));
            }
        }
        forecast.schedule(&mut scheduler, pods).await;
        forecast.placements.retain(|it| !(it.nodes.is_empty() && it.waiting.is_empty()));
        Ok(forecast)
    }

    /// Returns the changes that neither admission nor a quota refuses, each with its admitted
    /// object. Records the other changes in `rejected`.
    fn written<'a>(
        &mut self,
        changes: &'a [Change],
        admission: &Admission,
        quotas: &mut Quotas,
    ) -> Vec<(&'a Change, Value)> {
        let mut written = Vec::new();
        for change in changes.iter().filter(|change| change.is_write()) {
            let charged = admission.admit(change).and_then(|new| {
                charge_quotas(quotas, &change.resource, &new, change.old.as_ref()).map(|()| new)
            });
            match charged {
                Ok(new) => {
                    if change.resource == RESOURCE_QUOTAS {
                        add_quota(quotas, &new);
                    }
                    written.push((change, new));
                }
                Err(reason) => self.rejected.push(format!("{}: {reason}", change.title)),
            }
        }
        written
    }

    /// The pods of a batch that no quota refuses.
    fn admitted(&mut self, quotas: &mut Quotas, batch: &Batch, nodes: &[String]) -> Vec<Pod> {
        let title = &batch.title;
        if let Some(reason) = &batch.rejected {
            self.rejected.push(format!("pods of {title}: {reason}"));
            return Vec::new();
        }
        let count = batch.count.unwrap_or(nodes.len() as u64);
        let mut pods = Vec::new();
        let charged = json!(batch.pod);
        for idx in 0..count {
            // A bare Pod has already been charged as a changed object.
            if !batch.is_bare_pod
                && let Err(reason) = charge_quotas(quotas, PODS, &charged, None)
            {
                let n_rejected = count - idx;
                self.rejected.push(format!("{n_rejected} of {count} pods of {title}: {reason}"));
                break;
            }
            let mut pod = batch.pod.clone();
            pod.metadata.name = Some(format!("{}-{idx}", name_of(&batch.pod)));
            pod.metadata.uid = Some(format!("planned {title} {idx}"));
            if let Some(spec) = &mut pod.spec {
                prepare_for_scheduling(spec, nodes.get(idx as usize));
            }
            pods.push(pod);
        }
        pods
    }

    /// Runs the scheduler until every pod is bound or unschedulable.
    async fn schedule(&mut self, scheduler: &mut Scheduler, mut pods: BTreeMap<String, usize>) {
        for now_ms in (1..=MAX_ROUNDS).map(|it| it * ROUND_MS) {
            let is_last = now_ms == MAX_ROUNDS * ROUND_MS;
            loop {
                let decisions = scheduler.schedule(now_ms, BATCH);
                if decisions.is_empty() {
                    break;
                }
                for decision in decisions {
                    self.record_decision(scheduler, decision, &mut pods, is_last, now_ms);
                }
                // Lets the caller's timeout end a long simulation.
                tokio::task::yield_now().await;
            }
            if pods.is_empty() {
                return;
            }
        }
    }

    fn record_decision(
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
            Decision::Unschedulable { pod, message, victims, nominated, .. } => {
                let Some(idx) = pods.get(&*pod.uid).copied() else {
                    return; // An existing pending pod, which is not part of the plan.
                };
                for victim in &victims {
                    let node = nominated.as_deref().unwrap_or_default();
                    let name = format!("{}/{} on {node}", victim.namespace, victim.name);
                    if !self.preempted.contains(&name) {
                        self.preempted.push(name); // Several pods may choose the same victim.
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

/// Adapts the spec of a planned pod to the simulation. The pod of a DaemonSet has a `node`.
fn prepare_for_scheduling(spec: &mut PodSpec, node: Option<&String>) {
    // Profiles are configured on the servers, so the forecast uses the default one.
    spec.scheduler_name = None;
    // Claims from templates are only created once the pod exists, and must not block it here.
    if let Some(volumes) = &mut spec.volumes {
        volumes.retain(|it| it.ephemeral.is_none());
    }
    if let Some(claims) = &mut spec.resource_claims {
        claims.retain(|it| it.resource_claim_template_name.is_none());
    }
    if let Some(node) = node {
        let field = NodeSelectorRequirement {
            key: "metadata.name".to_owned(),
            operator: "In".to_owned(),
            values: Some(vec![node.clone()]),
        };
        let term = NodeSelectorTerm { match_fields: Some(vec![field]), match_expressions: None };
        let affinity = spec.affinity.get_or_insert_default().node_affinity.get_or_insert_default();
        affinity.required_during_scheduling_ignored_during_execution =
            Some(NodeSelector { node_selector_terms: vec![term] });
    }
}

/// The quotas of the cluster; empty if the user may not list them.
async fn quotas(objects: &ObjectClient, notes: &mut Vec<String>) -> Quotas {
    let mut quotas = Quotas::new();
    let visit = |quota: &Value| match from_value::<ResourceQuota>(quota) {
        Ok(quota) => {
            let namespace = quota.metadata.namespace.clone().unwrap_or_default();
            quotas.entry(namespace).or_default().push(quota);
        }
        Err(error) => notes.push(format!("ignoring an invalid quota: {error}")),
    };
    if let Err(error) = placement::list(objects, RESOURCE_QUOTAS, visit).await {
        notes.push(format!("ignoring quotas: {error:#}"));
    }
    quotas
}

/// Adds a quota that the plan creates or changes. If the quota did not limit a resource before, the
/// usage of that resource starts at zero, as in a new namespace.
fn add_quota(quotas: &mut Quotas, quota: &Value) {
    let Ok(mut quota) = from_value::<ResourceQuota>(quota) else {
        return;
    };
    let hard = quota.spec.as_ref().and_then(|it| it.hard.clone()).unwrap_or_default();
    let status = quota.status.get_or_insert_default();
    let used = status.used.get_or_insert_default();
    for name in hard.keys() {
        used.entry(name.clone()).or_insert_with(|| Quantity("0".to_owned()));
    }
    status.hard = Some(hard);
    let others = quotas.entry(quota.metadata.namespace.clone().unwrap_or_default()).or_default();
    others.retain(|it| it.metadata.name != quota.metadata.name);
    others.push(quota);
}

/// Informs the scheduler of a changed object, and of what controllers would create for it. A new
/// claim may get a volume. A Deployment gets a ReplicaSet, which the scheduler needs in order to
/// spread its pods.
fn observe(scheduler: &mut Scheduler, admission: &mut Admission, change: &Change, mut new: Value) {
    if change.resource == PERSISTENT_VOLUME_CLAIMS
        && change.old.is_none()
        && let Some(volume) = admission.bind(&mut new)
    {
        placement::observe(scheduler, PERSISTENT_VOLUMES, &volume);
    }
    if change.resource != PODS {
        placement::observe(scheduler, &change.resource, &new);
    }
    if change.new["kind"] == "Deployment" {
        let meta = Meta::new(&change.new);
        let replica_set = json!({
            "metadata": {"name": meta.name(), "namespace": meta.namespace()},
            "spec": {"selector": Spec::of(&change.new).selector},
        });
        placement::observe(scheduler, REPLICA_SETS, &replica_set);
    }
}

/// The nodes for which a DaemonSet would create this pod.
fn nodes_for(scheduler: &mut Scheduler, pod: &Pod) -> Vec<String> {
    let nodes = scheduler.report(Arc::new(pod.clone())).nodes.into_iter();
    let is_eligible = |node: &NodeReport| {
        !node.filter_failures.iter().any(|it| DAEMON_SET_FILTERS.contains(&it.plugin))
    };
    nodes.filter(is_eligible).map(|node| node.node).collect()
}

/// Counts an object against the quotas of its namespace.
fn charge_quotas(
    quotas: &mut Quotas,
    resource: &ResourceId,
    new: &Value,
    old: Option<&Value>,
) -> Result<()> {
    let Some(quotas) = quotas.get_mut(Meta::new(new).namespace()) else {
        return Ok(());
    };
    let new = OwnedSubject::decode(resource, new);
    let old = old.map(|old| OwnedSubject::decode(resource, old));
    let change = QuotaChange { new: new.subject(), old: old.as_ref().map(OwnedSubject::subject) };
    let charges =
        charge(&quotas.iter().collect::<Vec<_>>(), &change, 0).map_err(|reason| anyhow!(reason))?;
    for charge in charges {
        let used =
            charge.used.iter().map(|(name, amount)| (name.clone(), Quantity(amount.to_string())));
        let status = quotas[charge.quota_idx].status.get_or_insert_default();
        status.used = Some(used.collect());
    }
    Ok(())
}

/// Removes the pods that a rollout would replace from the scheduler.
async fn remove_replaced_pods(
    objects: &ObjectClient,
    scheduler: &mut Scheduler,
    pod: &Pod,
    selector: &Value,
) -> Result<()> {
    let selector: LabelSelector = from_value(selector)?;
    let path = objects.resource_named(PODS)?.path(namespace_of(pod), "");
    objects
        .list(&path, |other| {
            let labels = from_value(&other["metadata"]["labels"]).ok();
            if label_selector::matches(&selector, labels.as_ref()) {
                scheduler.pod_removed(Meta::new(other).uid(), 0);
            }
        })
        .await
}
