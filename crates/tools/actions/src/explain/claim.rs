//! Why a PersistentVolumeClaim has no volume.

use kontiki_client::json::{items, text};
use serde_json::Value;

use super::reader::{Reader, name_of, namespace_of, newest};
use super::{Cause, Explanation};

const STORAGE_CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

pub async fn explain(reader: &Reader<'_>, claim: &Value) -> Explanation {
    let (name, phase) = (name_of(claim), text(&claim["status"]["phase"]));
    let state = match (phase, text(&claim["spec"]["volumeName"])) {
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

/// What keeps pods from using a claim. `None` if it is bound, or only waits for its first pod.
pub async fn cause(reader: &Reader<'_>, claim: &Value) -> Option<Cause> {
    let (namespace, name) = (namespace_of(claim), name_of(claim));
    let volume = text(&claim["spec"]["volumeName"]);
    if claim["metadata"]["deletionTimestamp"].is_string() {
        let finalizers = items(&claim["metadata"]["finalizers"]).iter().map(text);
        let finalizers = Vec::from_iter(finalizers).join(", ");
        let summary = format!("Claim {name} is being deleted, and waits for: {finalizers}");
        return Some(Cause::new(summary).remedy(format!(
            "Delete the pods that use it; `kubectl describe pvc -n {namespace} {name}` lists them."
        )));
    }
    match text(&claim["status"]["phase"]) {
        "Bound" => return None,
        "Lost" => {
            let summary = format!("Claim {name} has lost its volume {volume}.");
            return Some(Cause::new(summary).remedy("Restore the PersistentVolume."));
        }
        _ => {}
    }

    let class_name = text(&claim["spec"]["storageClassName"]);
    let classes = reader.list(STORAGE_CLASSES, "").await;
    let class = classes.iter().flatten().find(|it| name_of(it) == class_name);
    if let (None, Some(classes), "") = (class, &classes, volume) {
        return Some(without_class(name, class_name, classes));
    }
    let events = reader.events(claim).await;
    if let Some(warning) = newest(&events, |it| it["type"] == "Warning") {
        let message = text(&warning["message"]);
        return Some(Cause::new(format!("Claim {name} has no volume: {message}")));
    }
    let Some(class) = class else {
        return Some(Cause::new(format!("Claim {name} has no volume yet.")));
    };
    let has_node = claim["metadata"]["annotations"][SELECTED_NODE].is_string();
    if class["volumeBindingMode"] == "WaitForFirstConsumer" && !has_node {
        return None;
    }
    let provisioner = text(&class["provisioner"]);
    let summary = format!("Claim {name} waits for a volume from the provisioner {provisioner}.");
    Some(Cause::new(summary).remedy("If that lasts, check that the provisioner is running."))
}

fn without_class(name: &str, class_name: &str, classes: &[Value]) -> Cause {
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
