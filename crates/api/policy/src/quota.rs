//! ResourceQuota arithmetic: what an object uses, which quotas it counts against, and whether they
//! allow it.
//!
//! Admission uses it to charge writes, and the quota controller to recount existing objects. Names,
//! scopes and messages follow upstream (`pkg/quota/v1/evaluator/core`, plugin `ResourceQuota`). A
//! ResourceQuota itself is validated in `kontiki_kinds`.

mod names;
mod scopes;
mod usage;

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, ResourceQuota, Service};
use k8s_openapi::api::resource::v1::ResourceClaim;
use kontiki_apimachinery::json::decode;
use kontiki_apimachinery::messages::{EXCEEDED_QUOTA, FAILED_QUOTA, UNKNOWN_QUOTA_STATUS};
use kontiki_apimachinery::pod::totals::{Amounts, add, parse_list};
use kontiki_apimachinery::quantity::Quantity;
use kontiki_base::resources::{
    PERSISTENT_VOLUME_CLAIMS, PODS, RESOURCE_CLAIMS, ResourceId, SERVICES,
};
pub use names::{counted_resources, matching_names};
use serde_json::Value;
pub use usage::{charged_until_ms, is_charged, require_constrained_resources};

/// An object that may count against quotas.
pub enum Subject<'a> {
    Pod(&'a Pod),
    Service(&'a Service),
    Claim(&'a PersistentVolumeClaim),
    ResourceClaim(&'a ResourceClaim),
    /// An object of another resource, such as `jobs.batch`, for which quotas only count objects.
    Other(&'a ResourceId),
    /// A pod, Service or claim whose usage is unknown because it does not decode.
    Undecodable {
        resource: &'a ResourceId,
        error: &'a serde_json::Error,
    },
}

/// The owned counterpart of [`Subject`].
pub enum OwnedSubject {
    Pod(Box<Pod>),
    Service(Box<Service>),
    Claim(Box<PersistentVolumeClaim>),
    ResourceClaim(Box<ResourceClaim>),
    Other(ResourceId),
    Undecodable { resource: ResourceId, error: serde_json::Error },
}

impl OwnedSubject {
    /// Decodes `object` as far as quotas need for its `resource`.
    pub fn decode(resource: &ResourceId, object: &Value) -> Self {
        let decoded = match resource {
            PODS => decode(Some(object)).map(Self::Pod),
            SERVICES => decode(Some(object)).map(Self::Service),
            PERSISTENT_VOLUME_CLAIMS => decode(Some(object)).map(Self::Claim),
            RESOURCE_CLAIMS => decode(Some(object)).map(Self::ResourceClaim),
            other => Ok(Self::Other(other.clone())),
        };
        decoded.unwrap_or_else(|error| Self::Undecodable { resource: resource.clone(), error })
    }

    pub fn subject(&self) -> Subject<'_> {
        match self {
            Self::Pod(pod) => Subject::Pod(pod),
            Self::Service(service) => Subject::Service(service),
            Self::Claim(claim) => Subject::Claim(claim),
            Self::ResourceClaim(claim) => Subject::ResourceClaim(claim),
            Self::Other(resource) => Subject::Other(resource),
            Self::Undecodable { resource, error } => Subject::Undecodable { resource, error },
        }
    }
}

impl Subject<'_> {
    /// The object's usage, by quota resource name.
    pub fn usage(&self, now_ms: u64) -> Amounts {
        match self {
            Self::Pod(pod) => usage::pod_usage(pod, now_ms),
            Self::Service(service) => usage::service_usage(service),
            Self::Claim(claim) => usage::claim_usage(claim),
            Self::ResourceClaim(claim) => usage::device_usage(claim),
            Self::Other(resource) | Self::Undecodable { resource, .. } => {
                usage::object_count_usage(resource)
            }
        }
    }

    pub fn resource(&self) -> &ResourceId {
        match self {
            Self::Pod(_) => PODS,
            Self::Service(_) => SERVICES,
            Self::Claim(_) => PERSISTENT_VOLUME_CLAIMS,
            Self::ResourceClaim(_) => RESOURCE_CLAIMS,
            Self::Other(resource) | Self::Undecodable { resource, .. } => resource,
        }
    }

    /// Whether the object matches all scopes of `quota`.
    pub fn is_in_scope(&self, quota: &ResourceQuota) -> bool {
        scopes::matches_all(quota, self)
    }
}

/// A create or update of an object.
pub struct Change<'a> {
    pub new: Subject<'a>,
    /// `None` for a create.
    pub old: Option<Subject<'a>>,
}

/// The new usage of a quota that a change counts against.
#[derive(Debug, Clone, PartialEq)]
pub struct Charge {
    /// The index in the slice passed to [`charge`].
    pub quota_idx: usize,
    /// All of `status.used` after the change.
    pub used: Amounts,
}

/// Computes the new usage of each affected quota. The error is the message of a 403 response.
pub fn charge(
    quotas: &[&ResourceQuota],
    change: &Change<'_>,
    now_ms: u64,
) -> Result<Vec<Charge>, String> {
    if matches!(change.old, Some(Subject::Undecodable { .. })) {
        // The difference is unknown, and a stored object must stay updatable.
        return Ok(Vec::new());
    }
    let mut affected = Vec::new();
    for (quota_idx, quota) in quotas.iter().enumerate() {
        let hard = hard(quota);
        let restricted = matching_names(change.new.resource(), hard.keys().map(String::as_str));
        if restricted.is_empty() || !change.new.is_in_scope(quota) {
            continue;
        }
        let name = quota.metadata.name.as_deref().unwrap_or_default();
        if let Subject::Undecodable { error, .. } = change.new {
            return Err(format!("{FAILED_QUOTA}: {name}: failed to decode the object: {error}"));
        }
        if let Subject::Pod(pod) = change.new {
            require_constrained_resources(pod, &restricted)
                .map_err(|message| format!("{FAILED_QUOTA}: {name}: {message}"))?;
        }
        let used = used(quota);
        if restricted.iter().any(|name| !used.contains_key(*name)) {
            let resources = restricted.iter().copied().collect::<Vec<_>>().join(",");
            return Err(format!("{UNKNOWN_QUOTA_STATUS}: {name}, resources: {resources}"));
        }
        affected.push((quota_idx, quota, name, hard, used));
    }
    let mut charges = Vec::new();
    for (quota_idx, quota, name, hard, mut used) in affected {
        // An object that enters the quota's scope is charged in full.
        let counted = change.old.as_ref().filter(|old| old.is_in_scope(quota));
        let mut requested = delta(&change.new, counted, now_ms)?;
        requested.retain(|name, amount| amount.sign() != 0 && hard.contains_key(name));
        if requested.is_empty() {
            continue;
        }
        check_fits(name, &requested, &used, &hard)?;
        add(&mut used, &requested);
        charges.push(Charge { quota_idx, used });
    }
    Ok(charges)
}

/// The usage that a change adds, which is negative where it frees some.
fn delta(new: &Subject<'_>, old: Option<&Subject<'_>>, now_ms: u64) -> Result<Amounts, String> {
    let mut delta = new.usage(now_ms);
    let negative: Vec<&str> = delta
        .iter()
        .filter(|(_, amount)| amount.sign() < 0)
        .map(|(name, _)| name.as_str())
        .collect();
    if !negative.is_empty() {
        let resources = negative.join(",");
        return Err(format!("quota usage is negative for resource(s): {resources}"));
    }
    if let Some(old) = old {
        for (name, amount) in old.usage(now_ms) {
            let left = delta.get(&name).copied().unwrap_or_default();
            delta.insert(name, left.saturating_sub(amount));
        }
    }
    Ok(delta)
}

/// Rejects a request that exceeds the quota. A decrease is allowed even if the quota is already
/// exceeded.
fn check_fits(
    name: &str,
    requested: &Amounts,
    used: &Amounts,
    hard: &Amounts,
) -> Result<(), String> {
    let is_exceeded = |resource: &String, increase: &Quantity| {
        let used = used.get(resource).copied().unwrap_or_default();
        let limit = hard.get(resource);
        increase.sign() > 0 && limit.is_some_and(|limit| used.saturating_add(*increase) > *limit)
    };
    let exceeded: BTreeSet<&String> = requested
        .iter()
        .filter(|(resource, increase)| is_exceeded(resource, increase))
        .map(|(resource, _)| resource)
        .collect();
    if exceeded.is_empty() {
        return Ok(());
    }
    let format_exceeded = |amounts: &Amounts| {
        exceeded
            .iter()
            .filter_map(|resource| {
                let amount = amounts.get(*resource)?;
                Some(format!("{resource}={amount}"))
            })
            .collect::<Vec<_>>()
            .join(",")
    };
    let requested = format_exceeded(requested);
    let used = format_exceeded(used);
    let hard = format_exceeded(hard);
    Err(format!("{EXCEEDED_QUOTA}: {name}, requested: {requested}, used: {used}, limited: {hard}"))
}

/// `status.hard`: the limits that the quota controller has observed.
pub fn hard(quota: &ResourceQuota) -> Amounts {
    parse_list(quota.status.as_ref().and_then(|status| status.hard.as_ref()))
}

/// `status.used`. Resources that have not been counted yet are missing.
pub fn used(quota: &ResourceQuota) -> Amounts {
    parse_list(quota.status.as_ref().and_then(|status| status.used.as_ref()))
}

#[cfg(test)]
mod tests;
