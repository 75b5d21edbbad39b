//! `ResourceQuota`: adds the resources that a write uses to the quotas of its namespace, in the
//! same transaction.
//!
//! ```text
//! read the quotas ▸ charge (pure) ▸ update each quota's status, conditional on its revision ▸ commit
//!                                                            └ conflict: start again from the new state
//! ```
//! So concurrent writes cannot exceed a quota, even on different replicas. As upstream, the quota
//! controller accounts for released resources. Within one replica, writes to a namespace hold a
//! lock from here until their commit; otherwise all but one would conflict in every round.

use std::sync::Arc;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::ResourceQuota;
use kontiki_base::resources;
use kontiki_base::status::Status;
use kontiki_kinds::core::resource_quota;
use kontiki_policy::quota;
use kontiki_policy::quota::{Change, OwnedSubject};
use kontiki_scheme::kind::Subresource;
use kontiki_state::{Object, Op, Snapshot};
use serde_json::{Value, json};

use super::{Effects, Operation, Phase, Plugin, Request};

pub(super) struct ResourceQuotas;

impl Plugin for ResourceQuotas {
    fn only_phase(&self) -> Option<Phase> {
        Some(Phase::Validating)
    }

    fn handles(&self, request: &Request<'_>, snapshot: &Snapshot) -> bool {
        let resource = request.target.kind.resource();
        let counts = match (request.operation, request.target.subresource) {
            (Operation::Create, None) => {
                !matches!(resource.as_str(), "events" | "events.events.k8s.io")
            }
            // Only updates of these resources can increase usage.
            (Operation::Update, None) => {
                matches!(
                    resource,
                    resources::PODS | resources::SERVICES | resources::PERSISTENT_VOLUME_CLAIMS
                )
            }
            (Operation::Update, Some(Subresource::Resize)) => resource == resources::PODS,
            _ => false,
        };
        counts && request.has_any_in_namespace(snapshot, resources::RESOURCE_QUOTAS)
    }

    fn validate<'a>(
        &'a self,
        request: &'a Request<'a>,
        new: Option<&'a Value>,
        effects: &'a mut Effects,
    ) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let Some(new) = new else { return Ok(()) };
            if is_pod_update_within_scopes(request, new) {
                return Ok(());
            }
            if effects.may_wait {
                let locks = &request.server.0.quota_locks;
                effects.quota_lock = Some(locks.lock(&request.target.namespace).await);
            }
            charge(request, new, effects)
        })
    }
}

/// A plain update of a pod only matters to quotas if it sets the first `activeDeadlineSeconds`,
/// which moves the pod into the scope `Terminating`.
fn is_pod_update_within_scopes(request: &Request<'_>, new: &Value) -> bool {
    let has_deadline = |pod: &Value| !pod["spec"]["activeDeadlineSeconds"].is_null();
    request.target.kind.resource() == resources::PODS
        && request.target.subresource.is_none()
        && request.old.is_some_and(|old| has_deadline(old) == has_deadline(new))
}

/// A quota, including the charges of earlier writes in the same transaction.
struct PendingQuota {
    object: Arc<Object>,
    value: Value,
    typed: ResourceQuota,
}

fn charge(request: &Request<'_>, new: &Value, effects: &mut Effects) -> Result<(), Status> {
    let registry = request.server.registry();
    let quotas: Vec<PendingQuota> = registry
        .snapshot
        .list(resources::RESOURCE_QUOTAS, Some(&request.target.namespace), None)
        .map(|object| pending_quota(object, effects))
        .collect::<Result<_, _>>()?;
    let resource = request.target.kind.resource();
    let new_object = OwnedSubject::decode(resource, new);
    let old_object = request.old.map(|old| OwnedSubject::decode(resource, old));
    let change =
        Change { new: new_object.subject(), old: old_object.as_ref().map(OwnedSubject::subject) };
    let typed: Vec<&ResourceQuota> = quotas.iter().map(|quota| &quota.typed).collect();
    let charges = quota::charge(&typed, &change, request.server.now_unix_ms())
        .map_err(|error| request.forbidden(new, &error))?;
    for charge in charges {
        let PendingQuota { object, value, .. } = &quotas[charge.quota_idx];
        let mut charged = value.clone();
        for (name, amount) in charge.used {
            charged["status"]["used"][name] = json!(amount.to_string());
        }
        let charged = registry.validate_update(
            &resource_quota::KIND,
            Some(Subresource::Status),
            charged,
            value,
        )?;
        effects.ops.retain(|other| other.key() != &object.key);
        effects.ops.extend(charged.encode()?.update(object.revision));
    }
    Ok(())
}

fn pending_quota(object: Arc<Object>, effects: &Effects) -> Result<PendingQuota, Status> {
    let charged = effects.ops.iter().find_map(|op| match op {
        Op::Update { key, bytes, .. } if *key == object.key => Some(bytes),
        _ => None,
    });
    let bytes = charged.cloned().unwrap_or_else(|| object.bytes());
    let decode_error =
        |error| Status::internal(format!("failed to decode {}: {error}", object.key));
    let value: Value = kontiki_base::json::from_slice(&bytes).map_err(decode_error)?;
    let typed = kontiki_base::json::from_value(&value).map_err(decode_error)?;
    Ok(PendingQuota { object, value, typed })
}
