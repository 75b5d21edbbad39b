//! Pod garbage collection: deletes pods of nodes that no longer exist, pods being deleted that have no node or whose node is
//! tainted as out of service, and finished pods above a threshold.

use k8s_openapi::api::core::v1::{Node, Pod, PodCondition};
use kontiki_state::Object;
use serde_json::json;

use crate::plan::{Plan, Propagation, to_value};
use crate::pods::{condition, is_finished};
use crate::view::{Found, View, ms_of};
use crate::{Controller, Error, Watch, WorkKey};

/// A node may come back within this time (upstream's `quarantineTime`).
const QUARANTINE_MS: u64 = 40_000;
/// Reason of the condition that a pod has while its node is gone.
const ORPHANED: &str = "DeletionByPodGC";
/// Ended pods kept (`--terminated-pod-gc-threshold`).
const ENDED: usize = 12_500;
/// Taint by which an operator says that a node is down for good: nothing runs there any more.
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";
/// How often the threshold is looked at.
const ENDED_PERIOD_MS: u64 = 60_000;

/// The controller.
pub struct PodGc;

impl Controller for PodGc {
    fn name(&self) -> &'static str {
        "pod-garbage-collector"
    }

    fn watches(&self) -> &'static [Watch] {
        &[
            Watch {
                resource: "nodes",
                map: pods_of_lost,
            },
            Watch {
                resource: "pods",
                map: suspects,
            },
        ]
    }

    fn initial(&self) -> Vec<WorkKey> {
        vec![WorkKey::all()]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        if *key == WorkKey::all() {
            return ended(view);
        }
        let mut plan = Plan::none();
        let Some(pod) = view.get::<Pod>(&key.namespace, &key.name)? else {
            return Ok(plan);
        };
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
        match node.filter(|name| !name.is_empty()) {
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

/// Not ready, and declared out of service.
pub(crate) fn is_out_of_service(node: &Node) -> bool {
    let spec = node.spec.as_ref();
    let mut taints = spec.into_iter().flat_map(|it| it.taints.iter().flatten());
    let status = node.status.as_ref();
    let mut conditions = status
        .into_iter()
        .flat_map(|it| it.conditions.iter().flatten());
    let is_ready = conditions.any(|it| it.type_ == "Ready" && it.status == "True");
    !is_ready && taints.any(|taint| taint.key == OUT_OF_SERVICE)
}

/// Nobody is left to tell that a pod has ended: it has.
fn collect_terminating(pod: &Found<Pod>, plan: &mut Plan) {
    if pod.metadata.deletion_timestamp.is_none() {
        return;
    }
    if is_finished(pod) {
        plan.delete_with(&pod.object, Some(0), Propagation::Background);
    } else {
        plan.edit_status(&pod.object, |value| {
            value["status"]["phase"] = json!("Failed")
        });
    }
}

/// Node that is gone or out of service, or that may have come back → its pods.
fn pods_of_lost(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let is_there = view.snapshot.get(&object.key).is_some();
    let node = object.typed::<Node>();
    if is_there && !node.is_ok_and(|node| is_out_of_service(&node) || is_new(view, &node)) {
        return Vec::new();
    }
    let pods = view
        .snapshot
        .by_field("pods", "spec.nodeName", &object.key.name);
    pods.iter().map(|pod| WorkKey::of(pod)).collect()
}

fn is_new(view: &View<'_>, node: &Node) -> bool {
    let created = node.metadata.creation_timestamp.as_ref();
    created.map_or(0, ms_of) + QUARANTINE_MS > view.now_ms
}

fn suspects(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let node = object
        .header
        .field("spec.nodeName")
        .filter(|name| !name.is_empty());
    let suspect = match node {
        None => object.header.deleting,
        Some(name) => match view.get::<Node>("", name) {
            Ok(Some(node)) => object.header.deleting && is_out_of_service(&node),
            Ok(None) => true,
            Err(_) => false, // the node's own controllers tell of it
        },
    };
    suspect.then(|| WorkKey::of(object)).into_iter().collect()
}

/// What says on a pod that its node is gone.
fn orphaned(pod: &Pod) -> Option<&PodCondition> {
    condition(pod, "DisruptionTarget")
        .filter(|target| target.status == "True" && target.reason.as_deref() == Some(ORPHANED))
}

/// The node came back in time. Were the note kept, it would pass for the reason of whatever ends the pod later: a Job's
/// failure policy would not count a true failure.
fn forget_orphan(pod: &Found<Pod>, plan: &mut Plan) {
    if orphaned(pod).is_none() {
        return;
    }
    plan.edit_status(&pod.object, |value| {
        if let Some(conditions) = value["status"]["conditions"].as_array_mut() {
            conditions.retain(|it| it["type"] != "DisruptionTarget");
        }
    });
}

fn collect_orphan(view: &View<'_>, pod: &Found<Pod>, plan: &mut Plan) {
    let Some(noted) = orphaned(pod) else {
        let message = "PodGC: node no longer exists";
        mark_disrupted(view, pod, ORPHANED, message, plan);
        plan.requeue_after_ms(QUARANTINE_MS);
        return;
    };
    let due = noted.last_transition_time.as_ref().map_or(0, ms_of) + QUARANTINE_MS;
    if due > view.now_ms {
        plan.requeue_after_ms(due - view.now_ms);
    } else if !is_finished(pod) {
        plan.edit_status(&pod.object, |value| {
            value["status"]["phase"] = json!("Failed")
        });
    } else {
        plan.delete_with(&pod.object, Some(0), Propagation::Background);
    }
}

/// Notes on a pod why it is about to be deleted.
pub fn mark_disrupted(
    view: &View<'_>,
    pod: &Found<Pod>,
    reason: &str,
    message: &str,
    plan: &mut Plan,
) {
    let condition = json!({
        "type": "DisruptionTarget",
        "status": "True",
        "reason": reason,
        "message": message,
        "lastTransitionTime": to_value(&view.now()),
    });
    plan.edit_status(&pod.object, |value| {
        let conditions = &mut value["status"]["conditions"];
        if let Some(conditions) = conditions.as_array_mut() {
            conditions.retain(|old| old["type"] != "DisruptionTarget");
            conditions.push(condition);
        } else {
            *conditions = json!([condition]);
        }
    });
}

/// Deletes the oldest ended pods beyond the threshold.
fn ended(view: &View<'_>) -> Result<Plan, Error> {
    let mut plan = Plan::none();
    plan.requeue_after_ms(ENDED_PERIOD_MS);
    if view.snapshot.count("pods") <= ENDED {
        return Ok(plan);
    }
    let ended = |object: &std::sync::Arc<Object>| {
        matches!(
            object.header.field("status.phase"),
            Some("Succeeded" | "Failed")
        )
    };
    let mut pods: Vec<_> = view
        .snapshot
        .list("pods", None, None)
        .filter(ended)
        .collect();
    pods.sort_by_key(|object| object.created);
    let excess = pods.len().saturating_sub(ENDED);
    for pod in pods.iter().take(excess) {
        plan.delete_with(pod, Some(0), Propagation::Background);
    }
    Ok(plan)
}
