//! Maintains a number of interchangeable pods, with adoption and release by selector. Shared by
//! ReplicaSets and ReplicationControllers, which differ only in their types.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::ReplicaSetStatus;
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::{Metadata, Resource};
use kontiki_apimachinery::label_selector;
use kontiki_queries::selector::selects;
use kontiki_scheme::kind::Subresource;
use serde::de::DeserializeOwned;

use crate::commit::REPLICA_FAILURE;
use crate::framework::ownership::claim_objects;
use crate::framework::pods::{
    Readiness, burst, controller_ref, deletion_rank, from_template, header_node_name, header_phase,
    name_prefix,
};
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
    let claimed = claim_objects::<T, Pod>(view, &set, &desired.selector, &|_| true, &mut plan)?;
    let terminating = claimed
        .iter()
        .filter(|pod| pod.header.deleting && !header_phase(pod).is_terminal())
        .count();
    let mut active: Vec<Arc<Object>> = claimed.into_iter().filter(|pod| is_active(pod)).collect();
    let count = usize::try_from(desired.replicas).unwrap_or(0);
    if set.metadata().deletion_timestamp.is_none() {
        if active.len() < count {
            let missing = (count - active.len()).min(burst(&set.object, BURST));
            create_pods(&set, &desired, missing, &mut plan);
        } else if active.len() > count {
            let excess = (active.len() - count).min(BURST);
            active = delete_pods(view, &set, &active, excess, &mut plan)?;
        }
    }
    let mut status = status(view, &set, &desired, &active, terminating, &mut plan)?;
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

/// Deletes the lowest-ranked pods. Returns the remaining ones, so that the status does not count
/// deleted pods.
fn delete_pods<T: Replicated>(
    view: &View<'_>,
    set: &Stored<T>,
    active: &[Arc<Object>],
    count: usize,
    plan: &mut Plan,
) -> Result<Vec<Arc<Object>>, Error> {
    let mut doomed =
        if count < active.len() { ranked(view, set, active)? } else { active.to_vec() };
    let remaining = doomed.split_off(count);
    for pod in doomed {
        plan.delete(&pod);
        plan.event(set, "SuccessfulDelete", format!("Deleted pod: {}", pod.key.name));
    }
    Ok(remaining)
}

/// The pods in the order in which they are deleted.
fn ranked<T: Replicated>(
    view: &View<'_>,
    set: &Stored<T>,
    active: &[Arc<Object>],
) -> Result<Vec<Arc<Object>>, Error> {
    let related = related_per_node(view, set, active)?;
    let decoded = active.iter().cloned().map(typed::<PartialPod>);
    let mut ranked = decoded.collect::<Result<Vec<_>, _>>()?;
    ranked.sort_by_cached_key(|pod| {
        let rank =
            header_node_name(&pod.object).and_then(|node| related.get(node)).copied().unwrap_or(0);
        deletion_rank(pod, rank, view.now_ms)
    });
    Ok(ranked.into_iter().map(|pod| pod.object).collect())
}

/// Whether a pod is neither finished nor being deleted.
fn is_active(pod: &Object) -> bool {
    !pod.header.deleting && !header_phase(pod).is_terminal()
}

/// Counts the active pods of this set and its siblings by node. Pods on fuller nodes are deleted
/// first.
fn related_per_node<T: Replicated>(
    view: &View<'_>,
    set: &Stored<T>,
    active: &[Arc<Object>],
) -> Result<BTreeMap<String, usize>, Error> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut count = |pods: &[Arc<Object>]| {
        for node in pods.iter().filter(|pod| is_active(pod)).filter_map(|pod| header_node_name(pod))
        {
            *counts.entry(node.to_owned()).or_default() += 1;
        }
    };
    count(active);
    if let Some(owner) = controller_of(set.metadata()) {
        let owner = OwnerId {
            namespace: set.namespace(),
            kind: &owner.kind,
            name: &owner.name,
            uid: &owner.uid,
        };
        for sibling in view.controlled::<T>(owner)? {
            if sibling.uid() != set.uid() {
                count(&view.controlled_objects::<Pod>(sibling.as_owner())?);
            }
        }
    }
    Ok(counts)
}

/// The new status, which has the same fields for both kinds, without its conditions.
fn status<T: Replicated>(
    view: &View<'_>,
    set: &Stored<T>,
    desired: &ReplicaSpec<'_>,
    active: &[Arc<Object>],
    terminating: usize,
    plan: &mut Plan,
) -> Result<ReplicaSetStatus, Error> {
    let template = LabelSelector {
        match_labels: desired
            .template
            .and_then(|template| template.metadata.as_ref())
            .and_then(|metadata| metadata.labels.clone()),
        match_expressions: None,
    };
    let readiness =
        active.iter().map(|pod| Readiness::of_stored(pod)).collect::<Result<Vec<_>, _>>()?;
    let available = readiness
        .iter()
        .filter(|it| it.is_available(desired.min_ready_seconds, view.now_ms, plan))
        .count();
    let some = |count: usize| (count > 0).then_some(count as i32);
    let labeled = active.iter().filter(|pod| selects(&template, &pod.header.labels));
    Ok(ReplicaSetStatus {
        replicas: active.len() as i32,
        fully_labeled_replicas: some(labeled.count()),
        ready_replicas: some(readiness.iter().filter(|it| it.since_ms.is_some()).count()),
        available_replicas: some(available),
        // Zero is reported too, because an absent field means unknown.
        terminating_replicas: desired.reports_terminating.then_some(terminating as i32),
        observed_generation: set.metadata().generation,
        conditions: None,
    })
}
