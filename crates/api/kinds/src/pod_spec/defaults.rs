//! Defaults of a pod spec, both in pods and in templates (upstream `pkg/apis/core/v1/defaults.go`).
//!
//! Defaults that only Pods get are in `core::pod::strategy`, and those of volumes are in
//! `default_volumes`.

use kontiki_apimachinery::json::{
    Fields, child_mut, default_if_empty, default_if_null, default_if_zero, ensure_object, is_unset,
    items_mut, object_mut,
};
use kontiki_apimachinery::pod::image::pull_policy;
use serde_json::{Map, Value, json};

use super::default_volumes;
use crate::disabled;

pub const CONTAINER_LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];

pub fn pod_spec(spec: &mut Fields) {
    default_if_empty(spec, "dnsPolicy", "ClusterFirst");
    default_if_empty(spec, "restartPolicy", "Always");
    default_if_empty(spec, "schedulerName", "default-scheduler");
    default_if_null(spec, "securityContext", json!({}));
    default_if_null(spec, "terminationGracePeriodSeconds", 30);
    mirror_service_account(spec);
    disabled::drop_from_pod_spec(spec);
    for volume in items_mut(spec, "volumes") {
        default_volumes::default_volume(volume);
        disabled::drop_from_volume(volume);
    }
    for list in CONTAINER_LISTS {
        items_mut(spec, list).for_each(default_container);
    }
    // Upstream accepts an entry without a name. Go clients omit an empty name when they write a pod
    // back, which must not count as a change of the immutable spec.
    for secret in items_mut(spec, "imagePullSecrets") {
        default_if_null(secret, "name", "");
    }
}

pub fn template(template: &mut Fields) {
    ensure_object(template, "metadata");
    let spec = ensure_object(template, "spec");
    drop_empty_overhead(spec);
    pod_spec(spec);
}

/// An empty `overhead` only matters to the admission of a new pod, and is never stored.
pub fn drop_empty_overhead(spec: &mut Fields) {
    if child_mut(spec, "overhead").is_some_and(|overhead| overhead.is_empty()) {
        spec.remove("overhead");
    }
}

/// Sets the defaults of a workload's `spec.template`.
pub fn workload_template(object: &mut Value) {
    let spec = ensure_object(object_mut(object), "spec");
    template(ensure_object(spec, "template"));
}

/// Syncs the deprecated `serviceAccount` with `serviceAccountName`, which takes precedence.
fn mirror_service_account(spec: &mut Fields) {
    let old = spec.get("serviceAccount").cloned().unwrap_or_default();
    if is_unset(spec, "serviceAccountName") && old.as_str().is_some_and(|old| !old.is_empty()) {
        spec.insert("serviceAccountName".to_owned(), old);
    }
    match spec.get("serviceAccountName").cloned() {
        Some(name) => spec.insert("serviceAccount".to_owned(), name),
        None => spec.remove("serviceAccount"),
    };
}

fn default_container(container: &mut Fields) {
    disabled::drop_from_container(container);
    if is_unset(container, "imagePullPolicy") {
        let image = container.get("image").and_then(Value::as_str).unwrap_or_default();
        let policy = pull_policy(image);
        container.insert("imagePullPolicy".to_owned(), policy.into());
    }
    default_if_null(container, "resources", json!({}));
    default_if_empty(container, "terminationMessagePath", "/dev/termination-log");
    default_if_empty(container, "terminationMessagePolicy", "File");
    for port in items_mut(container, "ports") {
        default_if_empty(port, "protocol", "TCP");
    }
    for variable in items_mut(container, "env") {
        default_env(variable);
    }
    for name in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if let Some(value) = child_mut(container, name) {
            default_probe(value);
        }
    }
    if let Some(lifecycle) = child_mut(container, "lifecycle") {
        for name in ["postStart", "preStop"] {
            if let Some(handler) = child_mut(lifecycle, name) {
                default_http_get(handler);
            }
        }
    }
}

fn default_env(variable: &mut Fields) {
    let Some(source) = child_mut(variable, "valueFrom") else {
        return;
    };
    default_volumes::default_downward_item(source);
    if let Some(reference) = child_mut(source, "fileKeyRef") {
        default_if_null(reference, "optional", false);
    }
}

fn default_probe(probe: &mut Fields) {
    default_if_zero(probe, "timeoutSeconds", 1);
    default_if_zero(probe, "periodSeconds", 10);
    default_if_zero(probe, "successThreshold", 1);
    default_if_zero(probe, "failureThreshold", 3);
    default_http_get(probe);
    if let Some(grpc) = child_mut(probe, "grpc") {
        default_if_null(grpc, "service", "");
    }
}

fn default_http_get(handler: &mut Fields) {
    if let Some(action) = child_mut(handler, "httpGet") {
        default_if_empty(action, "path", "/");
        default_if_empty(action, "scheme", "HTTP");
    }
}

/// Defaults a container's requests to its limits. Only applied to pods, so that templates keep what
/// users wrote.
pub fn requests_from_limits(container: &mut Fields) {
    let Some(resources) = child_mut(container, "resources") else {
        return;
    };
    let Some(limits) = resources.get("limits").and_then(Value::as_object).cloned() else {
        return;
    };
    if limits.is_empty() {
        return;
    }
    let requests = resources.entry("requests").or_insert_with(|| Value::Object(Map::new()));
    let requests = object_mut(requests);
    for (name, limit) in limits {
        requests.entry(name).or_insert(limit);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minimal_spec_gets_upstreams_defaults() {
        let mut spec = json!({
            "serviceAccount": "robot",
            "containers": [{
                "name": "a",
                "image": "nginx",
                "ports": [{"containerPort": 80}],
                "env": [{"name": "X", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
                "readinessProbe": {"httpGet": {"port": 80}, "periodSeconds": 0},
            }],
            "volumes": [{"name": "v"}],
            "imagePullSecrets": [{}, {"name": "s"}],
        });
        pod_spec(object_mut(&mut spec));
        let expected = json!({
            "containers": [{
                "name": "a",
                "image": "nginx",
                "imagePullPolicy": "Always",
                "ports": [{"containerPort": 80, "protocol": "TCP"}],
                "env": [{"name": "X", "valueFrom": {
                    "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.name"},
                }}],
                "readinessProbe": {
                    "httpGet": {"path": "/", "port": 80, "scheme": "HTTP"},
                    "timeoutSeconds": 1, "periodSeconds": 10,
                    "successThreshold": 1, "failureThreshold": 3,
                },
                "resources": {},
                "terminationMessagePath": "/dev/termination-log",
                "terminationMessagePolicy": "File",
            }],
            "dnsPolicy": "ClusterFirst",
            "imagePullSecrets": [{"name": ""}, {"name": "s"}],
            "restartPolicy": "Always",
            "schedulerName": "default-scheduler",
            "securityContext": {},
            "serviceAccount": "robot",
            "serviceAccountName": "robot",
            "terminationGracePeriodSeconds": 30,
            "volumes": [{"name": "v", "emptyDir": {}}],
        });
        assert_eq!(spec, expected);
        pod_spec(object_mut(&mut spec));
        assert_eq!(spec, expected, "a second pass changes nothing");
    }
}
