//! Turns the scheduler's decisions into writes: bindings, conditions and preemptions.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::devices::{ResolvedClaim, pod_claims, resolve_claim};
use kontiki_base::resources;
use kontiki_base::status::{Reason, Status};
use kontiki_controllers::EventRecord;
use kontiki_kinds::core::pod;
use kontiki_registry::{Component, LazyObject, set_pod_condition};
use kontiki_scheduler::{Decision, FailureReason, PodRef};
use kontiki_scheme::kind::Subresource;
use kontiki_scheme::managed_fields::FieldManager;
use kontiki_state::{Object, Op};
use serde_json::json;

pub mod devices;
mod volumes;

/// The operations of a decision, and the events that report it.
#[derive(Debug, Default)]
pub struct Placement {
    pub ops: Vec<Op>,
    /// Events to record once the operations have succeeded, or at once if there are none.
    pub events: Vec<EventRecord>,
    /// The pod is not bound yet, because its claims first have to be bound on the selected node.
    pub waits: bool,
    /// Admission or validation has rejected one of the writes.
    pub is_rejected: bool,
}

impl Placement {
    /// The approximate size in a proposal.
    pub fn size_bytes(&self) -> usize {
        self.ops.iter().map(Op::size_bytes).sum()
    }
}

/// The operations of a decision. There are none if the pod has changed, or if admission rejects the
/// write.
pub async fn place(scheduler: &mut Component, decision: &Decision) -> Placement {
    let (Decision::Bind { pod, .. } | Decision::Unschedulable { pod, .. }) = decision;
    // Someone else may have bound the pod since the decision.
    let is_unbound = |it: &Arc<Object>| it.header.field("spec.nodeName").is_none_or(str::is_empty);
    let Some(stored) = find(scheduler, pod).filter(is_unbound) else {
        return Placement::default();
    };
    let placement = match decision {
        Decision::Bind { node, .. } => bind(scheduler, &stored, node).await,
        Decision::Unschedulable { .. } if waits_for_claim_template(&stored) => {
            Ok(Placement::default())
        }
        Decision::Unschedulable { reason, message, nominated, victims, .. } => {
            unschedulable(scheduler, &stored, *reason, message, nominated.as_deref(), victims).await
        }
    };
    placement.unwrap_or_else(|status| match status.reason {
        // Someone else has bound or deleted the pod.
        Reason::Conflict => Placement::default(),
        _ => Placement {
            events: vec![EventRecord::new(&stored, true, "FailedScheduling", status.message)],
            is_rejected: true,
            ..Placement::default()
        },
    })
}

fn find(scheduler: &Component, pod: &PodRef) -> Option<Arc<Object>> {
    scheduler
        .snapshot()
        .find(resources::PODS, &pod.namespace, &pod.name)
        .filter(|stored| stored.header.uid == pod.uid)
}

/// Whether a ResourceClaim has yet to be created for the pod. Kubernetes does not try to schedule
/// such a pod, and so does not change the pod's status. A missing template is reported by the
/// controller that creates the claims.
fn waits_for_claim_template(stored: &Object) -> bool {
    stored.typed::<Pod>().is_ok_and(|pod| {
        pod_claims(&pod).iter().any(|entry| resolve_claim(&pod, entry) == ResolvedClaim::Pending)
    })
}

async fn bind(scheduler: &mut Component, stored: &Object, node: &str) -> Result<Placement, Status> {
    if stored.header.deleting {
        return Ok(Placement::default());
    }
    if let Some(ops) = volumes::select_node(scheduler, stored, node).await? {
        return Ok(Placement { ops, waits: true, ..Placement::default() });
    }
    let message =
        format!("Successfully assigned {}/{} to {node}", stored.key.namespace, stored.key.name);
    Ok(Placement {
        ops: scheduler.bind(stored, node).await?,
        events: vec![EventRecord::new(stored, false, "Scheduled", message)],
        ..Placement::default()
    })
}

/// Reports in the pod's status why it cannot be scheduled, and preempts the victims that make room
/// for it.
async fn unschedulable(
    scheduler: &mut Component,
    stored: &Object,
    reason: FailureReason,
    message: &str,
    nominated: Option<&str>,
    victims: &[PodRef],
) -> Result<Placement, Status> {
    let mut placement = Placement::default();
    let mut new = stored.value();
    let is_reported =
        new["status"]["conditions"].as_array().into_iter().flatten().any(|condition| {
            condition["type"] == "PodScheduled" && condition["message"] == message
        });
    if !is_reported {
        let condition = json!({"type": "PodScheduled", "status": "False", "reason": reason.as_str(), "message": message});
        set_pod_condition(&mut new, condition, &scheduler.registry.timestamp());
        placement.events.push(EventRecord::new(
            stored,
            true,
            "FailedScheduling",
            message.to_owned(),
        ));
    }
    if let Some(node) = nominated {
        new["status"]["nominatedNodeName"] = node.into();
    } else if let Some(status) = new["status"].as_object_mut() {
        status.remove("nominatedNodeName");
    }
    placement.ops = scheduler.update(&pod::KIND, stored, new, Some(Subresource::Status)).await?;
    for victim in victims {
        if let Some(victim) = find(scheduler, victim).filter(|victim| !victim.header.deleting) {
            placement.ops.extend(preempt(scheduler, &victim).await?);
            let message = format!(
                "Preempted by pod {} on node {}",
                stored.header.uid,
                nominated.unwrap_or_default()
            );
            placement.events.push(EventRecord::new(&victim, false, "Preempted", message));
        }
    }
    Ok(placement)
}

/// Deletes a victim with its grace period, and records the reason in its status.
async fn preempt(scheduler: &mut Component, victim: &Object) -> Result<Vec<Op>, Status> {
    let now = scheduler.registry.timestamp();
    let add_condition = |victim: &mut LazyObject| -> Result<(), Status> {
        let victim = victim.whole()?;
        let condition = json!({
            "type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler",
            "message": "default-scheduler: preempting to accommodate a higher priority pod",
        });
        let old = victim.clone();
        set_pod_condition(victim, condition, &now);
        let manager = kontiki_registry::Actor::Scheduler.field_manager();
        FieldManager::new(&pod::KIND, manager, &now)
            .with_subresource(Some(Subresource::Status))
            .update(Some(&old), victim);
        Ok(())
    };
    scheduler.delete(&pod::KIND, victim, None, None, add_condition).await
}

#[cfg(test)]
mod tests;
