//! Why a PersistentVolumeClaim has no volume.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::annotation;
use kontiki_apimachinery::volumes::claim_volume_name;
use kontiki_client::typed::{is_warning, name_of, namespace_of};

use super::reader::{Reader, newest};
use super::{Cause, Explanation};

const STORAGE_CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

pub async fn explain(reader: &Reader<'_>, claim: &PersistentVolumeClaim) -> Explanation {
    let (name, phase) = (name_of(claim), phase_of(claim));
    let state = match (phase, claim_volume_name(claim)) {
        ("Bound", volume) => format!("persistentvolumeclaims/{name} is bound to {volume}"),
        _ => format!("persistentvolumeclaims/{name} is {}", phase.to_lowercase()),
    };
    let mut cause = cause(reader, claim).await;
    if cause.is_none() && phase != "Bound" {
        let summary = format!("Claim {name} gets its volume when a pod that uses it is scheduled.");
        cause = Some(Cause::new(summary).detail("Its class has the mode WaitForFirstConsumer."));
    }
    Explanation::of_state(state, Vec::from_iter(cause))
}

/// Why pods cannot use a claim. `None` if it is bound, or only waits for its first pod.
pub async fn cause(reader: &Reader<'_>, claim: &PersistentVolumeClaim) -> Option<Cause> {
    let (namespace, name) = (namespace_of(claim), name_of(claim));
    let volume = claim_volume_name(claim);
    if claim.metadata.deletion_timestamp.is_some() {
        let finalizers = claim.metadata.finalizers.or_empty().join(", ");
        let summary = format!("Claim {name} is being deleted, and waits for: {finalizers}");
        return Some(Cause::new(summary).remedy(format!(
            "Delete the pods that use it; `kubectl describe pvc -n {namespace} {name}` lists them."
        )));
    }
    match phase_of(claim) {
        "Bound" => return None,
        "Lost" => {
            let summary = format!("Claim {name} has lost its volume {volume}.");
            return Some(Cause::new(summary).remedy("Restore the PersistentVolume."));
        }
        _ => {}
    }

    let class_name = claim.spec.as_ref().map_or("", |it| it.storage_class_name.or_empty());
    let classes = reader.list::<StorageClass>(STORAGE_CLASSES, "").await;
    let class = classes.iter().flatten().find(|it| name_of(*it) == class_name);
    if let (None, Some(classes), "") = (class, &classes, volume) {
        return Some(without_class(name, class_name, classes));
    }
    let events = reader.events(&claim.metadata).await;
    if let Some(warning) = newest(&events, is_warning) {
        let message = warning.message.or_empty();
        return Some(Cause::new(format!("Claim {name} has no volume: {message}")));
    }
    let Some(class) = class else {
        return Some(Cause::new(format!("Claim {name} has no volume yet.")));
    };
    let has_node = annotation(&claim.metadata, SELECTED_NODE).is_some();
    if class.volume_binding_mode.or_empty() == "WaitForFirstConsumer" && !has_node {
        return None;
    }
    let provisioner = &class.provisioner;
    let summary = format!("Claim {name} waits for a volume from the provisioner {provisioner}.");
    Some(Cause::new(summary).remedy("If that lasts, check that the provisioner is running."))
}

fn phase_of(claim: &PersistentVolumeClaim) -> &str {
    claim.status.as_ref().map_or("", |it| it.phase.or_empty())
}

fn without_class(name: &str, class_name: &str, classes: &[StorageClass]) -> Cause {
    let summary = match class_name {
        "" => format!("Claim {name} has no StorageClass, and no PersistentVolume matches it."),
        _ => format!("Claim {name} asks for the StorageClass {class_name}, which does not exist."),
    };
    let remedy = match Vec::from_iter(classes.iter().map(name_of)).join(", ") {
        names if names.is_empty() => "Create a StorageClass or a PersistentVolume.".to_owned(),
        names => format!("Create the claim again with one of these classes: {names}."),
    };
    Cause::new(summary).remedy(remedy)
}
