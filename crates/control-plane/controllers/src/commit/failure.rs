//! Reports in the status of a set of pods that admission refuses its pods (condition
//! `ReplicaFailure`). For a Deployment, reports that it makes no progress if its ReplicaSet is
//! refused.
//!
//! A reconcile does not know yet whether admission accepts its pods, so it plans their creation and
//! removes the condition. If they are refused, this module adds the condition again in the same
//! write, so the status does not flap.

use kontiki_apimachinery::json::lenient::items;
use kontiki_base::resources::{DEPLOYMENTS, ResourceId};
use kontiki_scheme::kind::Subresource;
use kontiki_state::{Key, Snapshot};
use serde_json::{Value, json};

use crate::framework::plan::{Write, array_mut};

/// Type of the condition.
pub const REPLICA_FAILURE: &str = "ReplicaFailure";

/// Type, status and reason of the condition that reports the refusal, by the kind of the owner.
fn failure_condition(resource: &ResourceId) -> [&'static str; 3] {
    match resource {
        DEPLOYMENTS => ["Progressing", "False", "ReplicaSetCreateError"],
        _ => [REPLICA_FAILURE, "True", "FailedCreate"],
    }
}

/// Adds the failure condition to the owner's planned status update, or plans such an update.
pub fn set_condition(
    snapshot: &Snapshot,
    writes: &mut Vec<Write>,
    owner: &Key,
    message: &str,
    now: &str,
) {
    let Some(stored) = snapshot.get(owner) else {
        return;
    };
    let old = stored.value();
    let planned = writes.iter().position(
        |write| matches!(write, Write::Update { key, subresource: Some(Subresource::Status), .. } if key == owner),
    );
    let (revision, mut new) = match planned.map(|idx| writes.remove(idx)) {
        Some(Write::Update { revision, object, .. }) => (revision, object),
        _ => (stored.revision, old.clone()),
    };
    let [type_, status, reason] = failure_condition(&owner.resource);
    let is_ours = |it: &Value| it["type"] == type_;
    let previous = items(&old["status"]["conditions"])
        .iter()
        .rev()
        .find(|it| is_ours(it) && it["status"] == status && it["reason"] == reason);
    // As upstream, the message of the first rejection is kept until a create succeeds.
    let condition = previous.cloned().unwrap_or_else(|| {
        let mut condition = json!({"type": type_, "status": status, "reason": reason,
            "message": message, "lastTransitionTime": now});
        if type_ == "Progressing" {
            // The progress deadline counts from this time.
            condition["lastUpdateTime"] = json!(now);
        }
        condition
    });
    let conditions = array_mut(&mut new["status"]["conditions"]);
    conditions.retain(|it| !is_ours(it));
    conditions.push(condition);
    if new != old {
        writes.push(Write::Update {
            key: owner.clone(),
            revision,
            object: new,
            subresource: Some(Subresource::Status),
        });
    }
}
