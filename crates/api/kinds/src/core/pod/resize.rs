//! The `resize` subresource of a pod: changes the CPU and memory of running containers (upstream
//! `ValidatePodResize`).

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PodSpec, PodStatus};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty};
use kontiki_apimachinery::json::{list, semantic_eq, text};
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::pod::qos::qos_class;
use kontiki_apimachinery::pod::sidecars::is_sidecar;
use serde_json::Value;

use super::update::validate_metadata_and_spec;
use crate::pod_spec::annotations::MIRROR_ANNOTATION;
use crate::validation::{OBJECT, SPEC, decode_new, decode_old};

const RESIZABLE: [&str; 2] = ["cpu", "memory"];

/// Copies the containers' resources from the request into the stored pod. If containers were added,
/// removed or renamed, they are copied whole, so that validation rejects them.
pub(super) fn apply(stored: &mut Value, requested: &mut Value) {
    let mut lists = Vec::new();
    for name in ["containers", "initContainers"] {
        let old = list(stored, &format!("/spec/{name}"));
        let new = list(requested, &format!("/spec/{name}"));
        if new.len() != old.len() {
            stored["spec"] = requested["spec"].take();
            return;
        }
        let is_same = |(a, b): (&Value, &Value)| a["name"] == b["name"];
        let merged: Vec<Value> = if new.iter().zip(old).all(is_same) {
            new.iter().zip(old).map(|(new, old)| resized(old, new)).collect()
        } else {
            new.to_vec()
        };
        if !merged.is_empty() {
            lists.push((name, merged));
        }
    }
    for (name, merged) in lists {
        stored["spec"][name] = merged.into();
    }
}

fn resized(old: &Value, new: &Value) -> Value {
    let mut container = old.clone();
    for field in ["resources", "resizePolicy"] {
        match new.get(field) {
            Some(value) => container[field] = value.clone(),
            None => {
                container.as_object_mut().map(|fields| fields.remove(field));
            }
        }
    }
    container
}

pub(super) fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(new_spec) = decode_new::<PodSpec>(&mut errors, new, Some(old), "/spec") else {
        return errors.0;
    };
    let Some(old_spec) = decode_old::<PodSpec>(old, "/spec") else {
        // Without the old spec, only the checks that compare JSON can run.
        validate_metadata_and_spec(&mut errors, new, Some(old));
        if validate_same_containers(&mut errors, new, old) {
            validate_only_cpu_and_memory_changed(&mut errors, new, old);
        }
        return errors.0;
    };
    let unsupported = if has_pod_level_resources(&old_spec) || has_pod_level_resources(&new_spec) {
        "pods with pod-level resources cannot be resized"
    } else if Meta::new(old).annotation(MIRROR_ANNOTATION).is_some() {
        "static pods cannot be resized"
    } else if text(old, "/spec/os/name") == "windows" {
        "windows pods cannot be resized"
    } else {
        ""
    };
    if !unsupported.is_empty() {
        errors.forbidden(OBJECT, unsupported);
        return errors.0;
    }
    validate_metadata_and_spec(&mut errors, new, Some(old));
    let previous = match text(old, "/status/qosClass") {
        "" => qos_class(&old_spec),
        class => class,
    };
    if previous != qos_class(&new_spec) {
        let detail = "Pod QOS Class may not change as a result of resizing";
        errors.invalid(SPEC, text(new, "/status/qosClass"), detail);
    }
    if decode_old(old, "/status").is_some_and(|status| !node_supports_resize(&status)) {
        errors.forbidden(SPEC, "Pod running on node without support for resize");
    }
    if !validate_same_containers(&mut errors, new, old) {
        return errors.0;
    }
    validate_no_resources_removed(&mut errors, &new_spec, &old_spec);
    validate_init_containers_keep_running(&mut errors, &new_spec, &old_spec);
    validate_only_cpu_and_memory_changed(&mut errors, new, old);
    errors.0
}

fn has_pod_level_resources(spec: &PodSpec) -> bool {
    let resources = spec.resources.iter();
    let mut lists =
        resources.flat_map(|resources| resources.requests.iter().chain(&resources.limits));
    lists.any(|amounts| !amounts.is_empty())
}

/// A node that supports resizing reports the resources of running containers.
fn node_supports_resize(status: &PodStatus) -> bool {
    let running = status
        .container_statuses
        .or_empty()
        .iter()
        .find(|status| status.state.as_ref().is_some_and(|state| state.running.is_some()));
    running.is_none_or(|status| status.resources.is_some())
}

/// Rejects added, removed, renamed or reordered containers, and returns whether there were none.
fn validate_same_containers(errors: &mut Errors, new: &Value, old: &Value) -> bool {
    // The error count cannot be used instead, because it is capped.
    let mut are_same = true;
    for name in ["containers", "initContainers"] {
        let pointer = format!("/spec/{name}");
        let new = list(new, &pointer);
        let old = list(old, &pointer);
        if new.len() != old.len() {
            are_same = false;
            let detail = format!("{name} may not be added or removed on resize");
            errors.forbidden(SPEC, detail);
            continue;
        }
        let path = SPEC.child(name);
        for (i, (new, old)) in new.iter().zip(old).enumerate() {
            if new["name"] != old["name"] {
                are_same = false;
                let detail = format!("{name} may not be renamed or reordered on resize");
                errors.forbidden(path.index(i).child("name"), detail);
            }
        }
    }
    are_same
}

fn validate_no_resources_removed(errors: &mut Errors, new: &PodSpec, old: &PodSpec) {
    let init = new.init_containers.or_empty().iter().zip(old.init_containers.or_empty());
    let regular = new.containers.iter().zip(&old.containers);
    let init = init.enumerate().map(|(i, pair)| ("initContainers", i, pair));
    let regular = regular.enumerate().map(|(i, pair)| ("containers", i, pair));
    for (name, i, (new, old)) in init.chain(regular) {
        let empty = Default::default();
        let new = new.resources.as_ref().unwrap_or(&empty);
        let old = old.resources.as_ref().unwrap_or(&empty);
        let list_path = SPEC.child(name);
        let item = list_path.index(i);
        let path = item.child("resources");
        if removes(new.requests.as_ref(), old.requests.as_ref()) {
            let detail = "resource requests cannot be removed";
            errors.forbidden(path.child("requests"), detail);
        }
        if removes(new.limits.as_ref(), old.limits.as_ref()) {
            errors.forbidden(path.child("limits"), "resource limits cannot be removed");
        }
    }
}

/// An init container that is not a sidecar must not be stopped for a resize, because that would
/// count as a failure.
fn validate_init_containers_keep_running(errors: &mut Errors, new: &PodSpec, old: &PodSpec) {
    let list_path = SPEC.child("initContainers");
    let pairs = list_path.items(new.init_containers.or_empty());
    for ((path, new), old) in pairs.zip(old.init_containers.or_empty()) {
        let mut policies = new.resize_policy.or_empty().iter();
        let restarts = policies.any(|policy| policy.restart_policy == "RestartContainer");
        if restarts && !is_sidecar(new) && new.resources != old.resources {
            let detail = "non-sidecar init containers with a resize policy of RestartContainer cannot be resized";
            errors.forbidden(path.child("resources"), detail);
        }
    }
}

type ResourceList<'a> = Option<&'a BTreeMap<String, Quantity>>;

fn removes(new: ResourceList<'_>, old: ResourceList<'_>) -> bool {
    let mut names = old.into_iter().flat_map(BTreeMap::keys);
    names.any(|name| new.is_none_or(|new| !new.contains_key(name)))
}

/// Only CPU and memory may change.
fn validate_only_cpu_and_memory_changed(errors: &mut Errors, new: &Value, old: &Value) {
    let previous_error_count = errors.0.len();
    let mut munged = new["spec"].clone();
    for name in ["containers", "initContainers"] {
        let pointer = format!("/spec/{name}");
        for (i, previous) in list(old, &pointer).iter().enumerate() {
            let current = &mut munged[name][i];
            let is_sidecar = text(current, "/restartPolicy") == "Always";
            let detail = match (name, is_sidecar) {
                ("containers", _) => "only cpu and memory resources are mutable",
                (_, true) => "only cpu and memory resources for sidecar containers are mutable",
                (_, false) => "only cpu and memory resources for init containers are mutable",
            };
            restore(current, previous);
            if !semantic_eq(current, previous) {
                errors.forbidden(SPEC, detail);
            }
        }
    }
    if errors.0.len() == previous_error_count && !semantic_eq(&munged, &old["spec"]) {
        errors.forbidden(SPEC, "only cpu and memory resources are mutable");
    }
}

/// Resets the container's CPU and memory to their old values.
fn restore(container: &mut Value, old: &Value) {
    for list in ["requests", "limits"] {
        for name in RESIZABLE {
            let previous = old["resources"][list].get(name).cloned();
            let has_list = container["resources"][list].is_object();
            match previous {
                Some(previous) => container["resources"][list][name] = previous,
                None if has_list => {
                    let amounts = container["resources"][list].as_object_mut();
                    amounts.map(|amounts| amounts.remove(name));
                }
                None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_scheme::kind::Subresource;
    use serde_json::json;

    use super::*;
    use crate::core::pod::KIND;
    use crate::testing::texts;

    const SUBRESOURCE: Subresource = Subresource::Resize;

    fn pod(resources: Value) -> Value {
        let mut pod = json!({"metadata": {"name": "a", "namespace": "n", "uid": "u", "generation": 1,
                "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"containers": [{"name": "app", "image": "x", "resources": resources}]}});
        KIND.default(&mut pod);
        pod
    }

    fn burstable() -> Value {
        pod(json!({"requests": {"cpu": "1", "memory": "1Gi"}, "limits": {"cpu": "2"}}))
    }

    /// The errors of an update through the `resize` subresource.
    fn resize_errors(old: &Value, mut new: Value) -> Vec<String> {
        KIND.prepare_subresource(SUBRESOURCE, &mut new, old);
        texts(&KIND.validate_subresource(SUBRESOURCE, &new, old))
    }

    #[test]
    fn resize_only_takes_resources() {
        let old = burstable();
        let mut new =
            pod(json!({"requests": {"cpu": "1500m", "memory": "512Mi"}, "limits": {"cpu": "3"}}));
        new["spec"]["containers"][0]["image"] = json!("other");
        KIND.prepare_subresource(SUBRESOURCE, &mut new, &old);
        let container = &new["spec"]["containers"][0];
        assert_eq!(container["image"], "x");
        assert_eq!(container["resources"]["requests"]["cpu"], "1500m");
        assert_eq!(new["metadata"]["generation"], 2);
        assert_eq!(resize_errors(&old, new), [""; 0]);
    }

    #[test]
    #[rustfmt::skip]
    fn forbidden_resizes_are_rejected() {
        let old = burstable();
        let with = |resources: Value| pod(resources);
        let mut renamed = burstable();
        renamed["spec"]["containers"][0]["name"] = json!("other");
        let mut more = burstable();
        more["spec"]["containers"] =
            json!([more["spec"]["containers"][0], {"name": "b", "image": "x"}]);
        KIND.default(&mut more);
        let guaranteed = json!({"requests": {"cpu": "2", "memory": "1Gi"}, "limits": {"cpu": "2", "memory": "1Gi"}});
        for (new, expected) in [
            (with(json!({"requests": {"cpu": "1"}, "limits": {"cpu": "2"}})),
             "spec.containers[0].resources.requests: Forbidden: resource requests cannot be removed"),
            (with(guaranteed), "spec: Invalid value: \"\": Pod QOS Class may not change as a result of resizing"),
            (with(
                 json!({"requests": {"cpu": "1", "memory": "1Gi", "ephemeral-storage": "1Gi"}, "limits": {"cpu": "2"}}),
             ),
             "spec: Forbidden: only cpu and memory resources are mutable"),
            (renamed, "spec.containers[0].name: Forbidden: containers may not be renamed or reordered on resize"),
            (more, "spec: Forbidden: containers may not be added or removed on resize"),
        ] {
            assert_eq!(resize_errors(&old, new), [expected]);
        }
    }

    #[test]
    fn resize_is_rejected_when_the_error_cap_is_reached() {
        let mut old = burstable();
        old["spec"]["containers"] =
            json!([old["spec"]["containers"][0], {"name": "b", "image": "x"}]);
        KIND.default(&mut old);
        let mut new = burstable();
        new["spec"]["volumes"] = json!(vec![json!({"name": "v"}); 1_001]);
        KIND.default(&mut new);
        assert!(!resize_errors(&old, new).is_empty());
    }

    #[test]
    fn resize_requires_node_to_report_container_resources() {
        let mut old = burstable();
        let mut status = json!({"name": "app", "image": "x", "imageID": "", "ready": true, "restartCount": 0,
            "state": {"running": {}}});
        old["status"] = json!({"containerStatuses": [status]});
        let expected = "spec: Forbidden: Pod running on node without support for resize";
        assert_eq!(resize_errors(&old, burstable()), [expected]);
        status["resources"] = json!({"requests": {"cpu": "1"}});
        old["status"]["containerStatuses"][0] = status;
        assert_eq!(resize_errors(&old, burstable()), [""; 0]);
    }
}
