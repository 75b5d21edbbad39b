//! Explains why a PersistentVolumeClaim has no volume.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use kontiki_apimachinery::volumes::claim_volume_name;
use kontiki_client::typed::name_of;
use kontiki_findings::claim::{self, phase_of};

use super::reader::Reader;
use super::{Cause, Explanation};

const STORAGE_CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";

pub async fn explain(reader: &Reader<'_>, claim: &PersistentVolumeClaim) -> Explanation {
    let name = name_of(claim);
    let phase = phase_of(claim);
    let state = match (phase, claim_volume_name(claim)) {
        ("Bound", volume) => format!("persistentvolumeclaims/{name} is bound to {volume}"),
        _ => format!("persistentvolumeclaims/{name} is {}", phase.to_lowercase()),
    };
    let mut cause = cause(reader, claim).await;
    if cause.is_none() && phase != "Bound" {
        let summary = format!("Claim {name} gets its volume when a pod that uses it is scheduled.");
        cause = Some(
            Cause::new(summary)
                .detail("The claim's StorageClass has the binding mode WaitForFirstConsumer."),
        );
    }
    Explanation::of_state(state, Vec::from_iter(cause))
}

/// Why pods cannot use a claim. `None` if it is bound, or only waits for its first pod.
pub async fn cause(reader: &Reader<'_>, claim: &PersistentVolumeClaim) -> Option<Cause> {
    if !claim::is_pending(claim) {
        return claim::cause(claim, None, &[]);
    }
    let classes = reader.list::<StorageClass>(STORAGE_CLASSES, "").await;
    claim::cause(claim, classes.as_deref(), &reader.events(&claim.metadata).await)
}
