//! Pod garbage collection: deletes pods of nodes that no longer exist, pods being deleted that have
//! no node or whose node is tainted as out of service, and finished pods above a threshold.

use k8s_openapi::api::core::v1::{Node, Pod, PodCondition};
use kontiki_apimachinery::pod::node_name;
use kontiki_base::resources::{NODES, PODS};
use serde_json::json;

use crate::framework::nodes::is_out_of_service;
use crate::framework::plan::Propagation;
use crate::framework::pods::{
    condition, header_node_name, header_phase, is_finished, mark_disrupted,
};
use crate::framework::prelude::*;

/// How long a deleted node may take to come back before its pods are deleted (upstream's
/// `quarantineTime`).
const QUARANTINE_MS: u64 = 40_000;
/// The reason of the `DisruptionTarget` condition of a pod whose node is gone.
const ORPHANED: &str = "DeletionByPodGC";
/// The number of finished pods that are kept (`--terminated-pod-gc-threshold`).
const MAX_FINISHED_PODS: usize = 12_500;
/// How often the threshold is checked.
const THRESHOLD_CHECK_MS: u64 = 60_000;

pub struct PodGc;

impl Controller for PodGc {
    fn name(&self) -> &'static str {
        "pod-garbage-collector"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![NODES => pods_of_lost_node, PODS => if_collectable]
    }

    fn initial_keys(&self) -> Vec<WorkKey> {
        vec![WorkKey::singleton()]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        if *key == WorkKey::singleton() {
            return finished(view);
        }
        let mut plan = Plan::default();
        let Some(pod) = view.get::<Pod>(&key.namespace, &key.name)? else {
            return Ok(plan);
        };
        match node_name(&pod) {
            None if pod.metadata.deletion_timestamp.is_some() => {
                plan.delete_with(&pod.object, Some(0), Propagation::Background);
            }
            Some(name) => match view.get::<Node>("", name)? {
                None => collect_orphan(view, &pod, &mut plan),
                Some(node) if is_out_of_service(&node) => collect_terminating(&pod, &mut plan),
                Some(_) => forget_orphan(&pod, &mut plan),
            },
            None => {}
        }
        Ok(plan)
    }
}

/// Fails and then removes a terminating pod on an out-of-service node, which will never report the
/// pod's end.
fn collect_terminating(pod: &Stored<Pod>, plan: &mut Plan) {
    if pod.metadata.deletion_timestamp.is_none() {
        return;
    }
    if is_finished(pod) {
        plan.delete_with(&pod.object, Some(0), Propagation::Background);
    } else {
        plan.edit_status(&pod.object, |value| value["status"]["phase"] = json!("Failed"));
    }
}

/// Maps a node to its pods if it is gone, out of service, or so new that it may have come back.
fn pods_of_lost_node(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let exists = view.snapshot.get(&object.key).is_some();
    let node = object.typed::<Node>();
    if exists && !node.is_ok_and(|node| is_out_of_service(&node) || is_new(view, &node)) {
        return Vec::new();
    }
    let pods = view.snapshot.by_field(PODS, "spec.nodeName", &object.key.name);
    pods.iter().map(|pod| WorkKey::for_object(pod)).collect()
}

fn is_new(view: &View<'_>, node: &Node) -> bool {
    created_ms(&node.metadata) + QUARANTINE_MS > view.now_ms
}

fn if_collectable(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let is_collectable = match header_node_name(object) {
        None => object.header.deleting,
        Some(name) => match view.get::<Node>("", name) {
            Ok(Some(node)) => object.header.deleting && is_out_of_service(&node),
            Ok(None) => true,
            Err(_) => false, // the node controller reports undecodable nodes
        },
    };
    is_collectable.then(|| WorkKey::for_object(object)).into_iter().collect()
}

/// The condition that marks a pod whose node is gone.
fn orphaned(pod: &Pod) -> Option<&PodCondition> {
    condition(pod, "DisruptionTarget")
        .filter(|target| target.status == "True" && target.reason.as_deref() == Some(ORPHANED))
}

/// Removes that condition after the node came back. Otherwise it would be mistaken for the cause of
/// a later failure, which a Job's failure policy might then ignore.
fn forget_orphan(pod: &Stored<Pod>, plan: &mut Plan) {
    if orphaned(pod).is_none() {
        return;
    }
    plan.edit_status(&pod.object, |value| {
        if let Some(conditions) = value["status"]["conditions"].as_array_mut() {
            conditions.retain(|it| it["type"] != "DisruptionTarget");
        }
    });
}

fn collect_orphan(view: &View<'_>, pod: &Stored<Pod>, plan: &mut Plan) {
    let Some(condition) = orphaned(pod) else {
        let message = "PodGC: node no longer exists";
        mark_disrupted(view, pod, ORPHANED, message, plan);
        plan.requeue_after_ms(QUARANTINE_MS);
        return;
    };
    let due = condition.last_transition_time.as_ref().map_or(0, unix_ms) + QUARANTINE_MS;
    if due > view.now_ms {
        plan.requeue_after_ms(due - view.now_ms);
    } else if !is_finished(pod) {
        plan.edit_status(&pod.object, |value| value["status"]["phase"] = json!("Failed"));
    } else {
        plan.delete_with(&pod.object, Some(0), Propagation::Background);
    }
}

/// Deletes the oldest finished pods beyond the threshold.
fn finished(view: &View<'_>) -> Result<Plan, Error> {
    let mut plan = Plan::default();
    plan.requeue_after_ms(THRESHOLD_CHECK_MS);
    if view.snapshot.count(PODS) <= MAX_FINISHED_PODS {
        return Ok(plan);
    }
    let finished = |object: &std::sync::Arc<Object>| header_phase(object).is_terminal();
    let mut pods: Vec<_> = view.snapshot.list(PODS, None, None).filter(finished).collect();
    pods.sort_by_key(|object| object.created);
    let excess = pods.len().saturating_sub(MAX_FINISHED_PODS);
    for pod in pods.iter().take(excess) {
        plan.delete_with(pod, Some(0), Propagation::Background);
    }
    Ok(plan)
}
