//! Maintains a number of interchangeable pods, with adoption and release by selector. Shared by
//! ReplicaSets and ReplicationControllers, which differ only in their types.

mod summary;

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::ReplicaSetStatus;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::{Metadata, Resource};
use kontiki_apimachinery::label_selector;
use kontiki_scheme::kind::Subresource;
use serde::de::DeserializeOwned;
use summary::{Counts, Replica, Replicas, Rules, is_active};

use crate::commit::REPLICA_FAILURE;
use crate::framework::claimed_pods::claim_pods;
use crate::framework::pods::{burst, controller_ref, from_template, header_node_name, name_prefix};
use crate::framework::prelude::*;
use crate::framework::view::OwnerId;

/// The maximum number of pods created or deleted in one reconcile (upstream's `BurstReplicas`).
const BURST: usize = 500;

/// The parts of the spec that both kinds share.
pub struct ReplicaSpec<'a> {
    pub replicas: i32,
    pub min_ready_seconds: i32,
    pub selector: LabelSelector,
    pub template: Option<&'a PodTemplateSpec>,
    /// Whether the status contains the number of terminating pods.
    pub reports_terminating: bool,
}

/// A kind that maintains interchangeable pods.
pub trait Replicated:
    Resource + Metadata<Ty = ObjectMeta> + DeserializeOwned + Send + Sync + 'static
{
    /// `None` if the object has no spec.
    fn desired(&self) -> Option<ReplicaSpec<'_>>;
    /// The stored status, whose fields both kinds share.
    fn stored_status(&self) -> Result<Option<ReplicaSetStatus>, Error>;
}

pub fn reconcile<T: Replicated>(view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
    let mut plan = Plan::default();
    let Some(set) = view.get::<T>(&key.namespace, &key.name)? else {
        return Ok(plan);
    };
    let Some(desired) = set.desired() else {
        return Ok(plan);
    };
    if label_selector::is_empty(&desired.selector) {
        return Ok(plan);
    }
    let metadata = desired.template.and_then(|template| template.metadata.as_ref());
    let rules = Rules {
        template_labels: metadata.and_then(|metadata| metadata.labels.clone()).unwrap_or_default(),
        min_ready_seconds: desired.min_ready_seconds,
    };
    let pods = claim_pods::<T, Replicas>(view, &set, &desired.selector, rules, &mut plan)?;
    let mut counts = pods.counts;
    let n_active = pods.active.len();
    let count = usize::try_from(desired.replicas).unwrap_or(0);
    if set.metadata().deletion_timestamp.is_none() {
        if n_active < count {
            let missing = (count - n_active).min(burst(&set.object, BURST));
            create_pods(&set, &desired, missing, &mut plan);
        } else if n_active > count {
            for pod in doomed(view, &set, &pods, (n_active - count).min(BURST))? {
                plan.delete(&pod.object);
                let message = format!("Deleted pod: {}", pod.object.key.name);
                plan.event(&set, "SuccessfulDelete", message);
                // The status does not count deleted pods.
                counts.count(pod, -1);
            }
        }
    }
    let mut status = status(&set, &desired, counts, pods.terminating.len());
    let stored = set.stored_status()?;
    // `commit` adds this condition again if creations are refused.
    status.conditions = stored.as_ref().and_then(|it| it.conditions.clone());
    if let Some(conditions) = &mut status.conditions {
        conditions.retain(|condition| condition.type_.as_deref() != Some(REPLICA_FAILURE));
    }
    status.conditions.take_if(|conditions| conditions.is_empty());
    if stored.as_ref() != Some(&status) {
        plan.change(&set.object, Some(Subresource::Status), |value| {
            value["status"] = to_value(&status);
        });
    }
    Ok(plan)
}

fn create_pods<T: Replicated>(
    set: &Stored<T>,
    desired: &ReplicaSpec<'_>,
    count: usize,
    plan: &mut Plan,
) {
    let Some(template) = desired.template else {
        return;
    };
    let prefix = name_prefix(set.name());
    let pod = from_template(template, set.namespace(), &prefix, controller_ref(set));
    let report = CreateReport::pod(set).set_condition_on_failure();
    plan.create_copies_for_owner(&pod, report, count);
}

/// The `count` lowest-ranked pods, in the order in which they are deleted.
fn doomed<'a, T: Replicated>(
    view: &View<'_>,
    set: &Stored<T>,
    pods: &'a Replicas,
    count: usize,
) -> Result<Vec<&'a Replica>, Error> {
    if count == pods.active.len() {
        return Ok(pods.active.values().collect());
    }
    let related = related_per_node(view, set, pods)?;
    let mut ranked = Vec::with_capacity(pods.active.len());
    for pod in pods.active.values() {
        let n_related = header_node_name(&pod.object).and_then(|node| related.get(node));
        let rank = pod.deletion_order()?.rank(n_related.copied().unwrap_or(0), view.now_ms);
        ranked.push((rank, pod));
    }
    ranked.sort_by(|(a, _), (b, _)| a.cmp(b));
    Ok(ranked.into_iter().take(count).map(|(_, pod)| pod).collect())
}

/// Counts the active pods of this set and its siblings by node. Pods on fuller nodes are deleted
/// first.
fn related_per_node<T: Replicated>(
    view: &View<'_>,
    set: &Stored<T>,
    pods: &Replicas,
) -> Result<BTreeMap<String, usize>, Error> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut count = |pod: &Object| {
        if is_active(pod)
            && let Some(node) = header_node_name(pod)
        {
            *counts.entry(node.to_owned()).or_default() += 1;
        }
    };
    for pod in pods.active.values() {
        count(&pod.object);
    }
    if let Some(owner) = controller_of(set.metadata()) {
        let owner = OwnerId {
            namespace: set.namespace(),
            kind: &owner.kind,
            name: &owner.name,
            uid: &owner.uid,
        };
        for sibling in view.controlled::<T>(owner)? {
            if sibling.uid() != set.uid() {
                for pod in view.controlled_objects::<Pod>(sibling.as_owner()) {
                    count(&*pod?);
                }
            }
        }
    }
    Ok(counts)
}

/// The new status, which has the same fields for both kinds, without its conditions.
fn status<T: Replicated>(
    set: &Stored<T>,
    desired: &ReplicaSpec<'_>,
    counts: Counts,
    n_terminating: usize,
) -> ReplicaSetStatus {
    let some = |count: i32| (count > 0).then_some(count);
    ReplicaSetStatus {
        replicas: counts.active,
        fully_labeled_replicas: some(counts.fully_labeled),
        ready_replicas: some(counts.ready),
        available_replicas: some(counts.available),
        // Zero is reported too, because an absent field means unknown.
        terminating_replicas: desired.reports_terminating.then_some(n_terminating as i32),
        observed_generation: set.metadata().generation,
        conditions: None,
    }
}
