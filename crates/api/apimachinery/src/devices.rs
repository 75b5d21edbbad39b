//! Rules of dynamic resource allocation that the scheduler, controllers, the dispatcher and agents
//! share. This module resolves a pod's `resourceClaims` (upstream's `resourceclaim` package).

pub mod extended;
pub mod taints;

use k8s_openapi::api::core::v1::{Pod, PodResourceClaim};
use k8s_openapi::api::resource::v1::ResourceClaim;
use kontiki_base::resources::ResourceId;

pub const CLAIMS: &ResourceId = kontiki_base::resources::RESOURCE_CLAIMS;
/// The finalizer of an allocated claim.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// The annotation of a claim created from a template, with the claim's name in the pod's
/// `resourceClaims`.
pub const POD_CLAIM_ANNOTATION: &str = "resource.kubernetes.io/pod-claim-name";
/// The maximum number of pods that a claim can be reserved for.
pub const MAX_CONSUMERS: usize = 256;

/// The ResourceClaim that an entry of a pod's `resourceClaims` resolves to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResolvedClaim<'a> {
    /// The name of the claim.
    Claim(&'a str),
    /// The claim has not been created from its template yet.
    Pending,
    /// The pod's status records that no claim is needed.
    NotNeeded,
}

pub fn resolve_claim<'a>(pod: &'a Pod, entry: &'a PodResourceClaim) -> ResolvedClaim<'a> {
    if let Some(name) = &entry.resource_claim_name {
        return ResolvedClaim::Claim(name);
    }
    let status = pod.status.as_ref();
    let mut statuses =
        status.into_iter().flat_map(|status| status.resource_claim_statuses.iter().flatten());
    match statuses.find(|statuses| statuses.name == entry.name) {
        Some(statuses) => match &statuses.resource_claim_name {
            Some(name) => ResolvedClaim::Claim(name),
            None => ResolvedClaim::NotNeeded,
        },
        None => ResolvedClaim::Pending,
    }
}

/// The entries of a pod's `spec.resourceClaims`.
pub fn pod_claims(pod: &Pod) -> &[PodResourceClaim] {
    pod.spec.as_ref().and_then(|spec| spec.resource_claims.as_deref()).unwrap_or_default()
}

pub fn is_reserved_for(claim: &ResourceClaim, pod_uid: &str) -> bool {
    let status = claim.status.as_ref();
    let mut consumers = status.into_iter().flat_map(|status| status.reserved_for.iter().flatten());
    consumers.any(|consumer| consumer.uid == pod_uid)
}
