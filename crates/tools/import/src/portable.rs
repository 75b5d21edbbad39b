//! Makes an object portable: removes the fields that its cluster has filled in, and the values that
//! are only valid there.

use kontiki_client::json::text;
use serde_json::Value;

use crate::object::{CLAIM, JOB, NAMESPACE, Object, POD, RBAC, SERVICE, SERVICE_ACCOUNT, VOLUME};

/// The beginnings of the annotations that controllers write.
const CONTROLLER_ANNOTATIONS: [&str; 17] = [
    "autoscaling.kontiki.io/",
    "batch.kubernetes.io/job-tracking",
    "cni.projectcalico.org/containerID",
    "cni.projectcalico.org/podIP",
    "control-plane.alpha.kubernetes.io/leader",
    "cronjob.kontiki.io/",
    "deployment.kubernetes.io/",
    "deprecated.daemonset.template.generation",
    "endpoints.kubernetes.io/",
    "import.kontiki.io/",
    "kontiki.kubernetes.io/",
    "kubernetes.io/service-account.uid",
    "pv.kubernetes.io/",
    "storage.kontiki.io/directory",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-",
];
const JOB_UID_LABELS: [&str; 2] = ["batch.kubernetes.io/controller-uid", "controller-uid"];
/// The length of the random suffix of a generated name.
const SUFFIX_LENGTH: usize = 5;

/// The object without its status, owners, finalizers and field managers, and without the values
/// that its cluster has allocated.
pub fn portable(object: &Object) -> Value {
    let mut json = object.json.clone();
    remove(&mut json, "", &["status"]);
    retain_members(&mut json, "/metadata", |name| {
        ["name", "namespace", "labels", "annotations"].contains(&name)
    });
    retain_members(&mut json, "/metadata/annotations", |name| {
        !CONTROLLER_ANNOTATIONS.iter().any(|prefix| name.starts_with(prefix))
    });
    match object.kind() {
        NAMESPACE => remove(&mut json, "", &["spec"]),
        SERVICE if object.spec()["clusterIP"] == "None" => {
            remove(&mut json, "/spec", &["ipFamilies"])
        }
        SERVICE => remove(&mut json, "/spec", &["clusterIP", "clusterIPs", "ipFamilies"]),
        CLAIM => remove(&mut json, "/spec", &["volumeName", "dataSource", "dataSourceRef"]),
        VOLUME => remove(&mut json, "/spec/claimRef", &["uid", "resourceVersion"]),
        POD => remove_admitted_fields(&mut json),
        JOB if object.spec()["manualSelector"] != true => {
            remove(&mut json, "/spec", &["selector"]);
            remove(&mut json, "/spec/template/metadata/labels", &JOB_UID_LABELS);
            remove(&mut json, "/metadata/labels", &JOB_UID_LABELS);
        }
        SERVICE_ACCOUNT => {
            retain_items(&mut json, "/secrets", |it| {
                !is_generated_token(text(&it["name"]), &object.key.name)
            });
        }
        (RBAC, "ClusterRole") if object.json["aggregationRule"].is_object() => {
            remove(&mut json, "", &["rules"]);
        }
        _ if object.is_token_secret() => {
            remove(&mut json, "/data", &["token", "ca.crt", "namespace"]);
            retain_members(&mut json, "/metadata/labels", |name| {
                !name.starts_with("kubernetes.io/legacy-token-")
            });
            remove_if_empty(&mut json, "", "data");
        }
        _ => {}
    }
    remove_if_empty(&mut json, "/metadata", "labels");
    remove_if_empty(&mut json, "/metadata", "annotations");
    json
}

/// Whether a Secret has the name that Kubernetes before 1.24 generated for an account's token.
pub fn is_generated_token(secret: &str, account: &str) -> bool {
    let suffix = secret.strip_prefix(account).and_then(|it| it.strip_prefix("-token-"));
    // Generated names have no vowels.
    suffix.is_some_and(|it| it.len() == SUFFIX_LENGTH && !it.contains(['a', 'e', 'i', 'o', 'u']))
}

/// Whether a finalizer is one of Kubernetes or k3s. The target adds those that it needs, and would
/// never remove the others.
pub fn is_cluster_finalizer(name: &str) -> bool {
    let domain = name.split_once('/').map_or(name, |(domain, _)| domain);
    ["orphan", "foregroundDeletion", "kubernetes.io"].contains(&domain)
        || [".kubernetes.io", ".k8s.io", ".k3s.cattle.io"].iter().any(|it| domain.ends_with(it))
}

/// Removes what admission and the scheduler have added to a pod.
fn remove_admitted_fields(pod: &mut Value) {
    let added = ["nodeName", "priority", "preemptionPolicy", "overhead", "ephemeralContainers"];
    remove(pod, "/spec", &added);
    let is_declared = |it: &Value| !text(&it["name"]).starts_with("kube-api-access-");
    retain_items(pod, "/spec/volumes", is_declared);
    for list in ["/spec/containers", "/spec/initContainers"] {
        for container in pod.pointer_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            retain_items(container, "/volumeMounts", is_declared);
        }
    }
}

/// Removes members from the JSON object at `pointer`, if there is one.
pub fn remove(json: &mut Value, pointer: &str, names: &[&str]) {
    retain_members(json, pointer, |name| !names.contains(&name));
}

pub fn remove_if_empty(json: &mut Value, pointer: &str, name: &str) {
    let value = json.pointer(pointer).and_then(|it| it[name].as_object());
    if value.is_some_and(|it| it.is_empty()) {
        remove(json, pointer, &[name]);
    }
}

fn retain_members(json: &mut Value, pointer: &str, keep: impl Fn(&str) -> bool) {
    if let Some(members) = json.pointer_mut(pointer).and_then(Value::as_object_mut) {
        members.retain(|name, _| keep(name));
    }
}

/// Filters the list at `pointer`, and removes it if nothing is left.
fn retain_items(json: &mut Value, pointer: &str, keep: impl Fn(&Value) -> bool) {
    let Some(list) = json.pointer_mut(pointer).and_then(Value::as_array_mut) else {
        return;
    };
    list.retain(keep);
    if list.is_empty()
        && let Some((parent, name)) = pointer.rsplit_once('/')
    {
        remove(json, parent, &[name]);
    }
}
