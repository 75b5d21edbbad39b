//! Extended resources that DRA drivers provide: a container asks for `example.com/gpu: 1`, and gets
//! a device of the DeviceClass with that `extendedResourceName`. The scheduler creates one
//! ResourceClaim for all such requests of a pod.

use k8s_openapi::api::core::v1::{Pod, PodExtendedResourceClaimStatus};

/// Every DeviceClass provides the resource that consists of this prefix and the name of the class.
pub const CLASS_PREFIX: &str = "deviceclass.resource.kubernetes.io/";
/// The annotation of the claims that the scheduler creates.
pub const CLAIM_ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";

/// The claim for a pod's extended resources, and which of its requests belong to which container.
pub fn claim_status(pod: &Pod) -> Option<&PodExtendedResourceClaimStatus> {
    pod.status.as_ref()?.extended_resource_claim_status.as_ref()
}

pub fn claim_name(pod: &Pod) -> Option<&str> {
    claim_status(pod).map(|status| status.resource_claim_name.as_str())
}
