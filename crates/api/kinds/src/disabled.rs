//! Fields of disabled features. Clients may send them, and they are dropped before an object is
//! validated.
//!
//! If Kubernetes also disables the feature by default, its fields are dropped silently, as upstream
//! does. The fields of beta features that Kontiki lacks are dropped with a warning. The fields of
//! `resource.k8s.io` are dropped in the module `resource`.

use kontiki_apimachinery::json::{Fields, child_mut, find, items_mut};
use serde_json::Value;

/// A path of field names, in which `*` stands for all items of a list.
type FieldPath<'a> = &'a [&'a str];

const POD_STATUS: &[FieldPath<'static>] = &[
    &["nodeAllocatableResourceClaimStatuses"],
    &["volumeHealth"],
    &["containerStatuses", "*", "volumeMounts", "*", "volumeStatus"],
    &["initContainerStatuses", "*", "volumeMounts", "*", "volumeStatus"],
    &["ephemeralContainerStatuses", "*", "volumeMounts", "*", "volumeStatus"],
];

/// Removes the field at a path.
pub(crate) fn remove(fields: &mut Fields, field_path: FieldPath<'_>) {
    match field_path {
        [] => {}
        [name] => drop(fields.remove(*name)),
        [name, "*", rest @ ..] => items_mut(fields, name).for_each(|item| remove(item, rest)),
        [name, rest @ ..] => {
            if let Some(child) = child_mut(fields, name) {
                remove(child, rest);
            }
        }
    }
}

/// Like `remove`, for a path that starts at the root of an object.
pub(crate) fn remove_from(object: &mut Value, field_path: FieldPath<'_>) {
    if let Some(fields) = object.as_object_mut() {
        remove(fields, field_path);
    }
}

pub(crate) fn drop_from_pod_spec(spec: &mut Fields) {
    spec.remove("evictionResponders");
    spec.remove("schedulingGroup");
}

pub(crate) fn drop_from_container(container: &mut Fields) {
    remove(container, &["volumeMounts", "*", "bindMountOptions"]);
    for probe in ["livenessProbe", "readinessProbe", "startupProbe"] {
        remove(container, &[probe, "httpGet", "protocol"]);
        remove(container, &[probe, "grpc", "mode"]);
    }
    for hook in ["postStart", "preStop"] {
        remove(container, &["lifecycle", hook, "httpGet", "protocol"]);
    }
}

pub(crate) fn drop_from_volume(volume: &mut Fields) {
    remove(volume, &["emptyDir", "mode"]);
    for source in ["configMap", "secret", "downwardAPI", "projected"] {
        remove(volume, &[source, "defaultUser"]);
        remove(volume, &[source, "items", "*", "user"]);
    }
    let Some(projected) = child_mut(volume, "projected") else {
        return;
    };
    let sources = items_mut(projected, "sources").flat_map(|source| source.values_mut());
    for source in sources.filter_map(Value::as_object_mut) {
        source.remove("user");
        remove(source, &["items", "*", "user"]);
    }
}

pub(crate) fn drop_from_pod_status(pod: &mut Value) {
    if let Some(status) = pod.get_mut("status").and_then(Value::as_object_mut) {
        POD_STATUS.iter().for_each(|field_path| remove(status, field_path));
    }
}

/// A warning for each of these fields that is set below a JSON pointer. Here, `*` also stands for
/// the entries of a map.
pub(crate) fn warnings(
    object: &Value,
    pointer: &str,
    field_paths: &[FieldPath<'_>],
) -> Vec<String> {
    let Some(start) = find(object, pointer) else {
        return Vec::new();
    };
    let prefix = pointer.trim_start_matches('/').replace('/', ".");
    let found = field_paths.iter().filter(|field_path| is_set(start, field_path));
    found
        .map(|field_path| {
            let path = field_path.join(".").replace(".*", "[*]");
            format!("{prefix}.{path}: dropped, because Kontiki does not support this beta feature")
        })
        .collect()
}

fn is_set(value: &Value, field_path: FieldPath<'_>) -> bool {
    match field_path {
        [] => !matches!(value, Value::Null | Value::Bool(false)),
        ["*", rest @ ..] => match value {
            Value::Array(items) => items.iter().any(|item| is_set(item, rest)),
            Value::Object(entries) => entries.values().any(|entry| is_set(entry, rest)),
            _ => false,
        },
        [name, rest @ ..] => is_set(&value[*name], rest),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::core::pod;
    use crate::resource::resource_slice;
    use crate::testing::created;

    #[test]
    fn alpha_fields_of_pods_are_known_and_dropped() {
        let mut sent = json!({"spec": {
            "schedulingGroup": {"podGroupName": "alpha"},
            "containers": [{
                "name": "a", "image": "b", "readinessProbe": {"httpGet": {"port": 80, "protocol": "alpha"}},
                "volumeMounts": [{"name": "v", "mountPath": "/v", "bindMountOptions": ["alpha"]}],
            }],
            "volumes": [
                {"name": "e", "emptyDir": {"mode": 777}},
                {"name": "v", "projected": {"defaultUser": 777, "sources": [
                    {"serviceAccountToken": {"path": "t", "user": 777}},
                    {"secret": {"name": "s", "items": [{"key": "k", "path": "k", "user": 777}]}},
                ]}},
            ],
        }});
        assert_eq!(pod::KIND.prune(&mut sent), Ok(Vec::new()));
        let stored = created(&pod::KIND, &sent).to_string();
        assert!(!stored.contains("alpha") && !stored.contains("777"), "{stored}");
    }

    #[test]
    fn stored_pod_with_a_field_that_was_removed_can_be_updated() {
        let mut old =
            created(&pod::KIND, &json!({"spec": {"containers": [{"name": "a", "image": "b"}]}}));
        old["spec"]["workloadRef"] = json!({"name": "a", "podGroup": "b"});
        let mut new = old.clone();
        assert_eq!(pod::KIND.prune(&mut new), Ok(vec!["spec.workloadRef".to_owned()]));
        assert_eq!(pod::KIND.validate(&new, Some(&old)), []);
    }

    #[test]
    fn missing_beta_features_are_dropped_with_a_warning() {
        let slice = json!({"spec": {"devices": [{"name": "a", "bindsToNode": false}, {"name": "b", "allowMultipleAllocations": true}]}});
        let with_policy =
            json!({"spec": {"devices": [{"capacity": {"memory": {"requestPolicy": {}}}}]}});
        assert_eq!(resource_slice::KIND.dropped_warnings(&with_policy).len(), 1);
        assert_eq!(
            resource_slice::KIND.dropped_warnings(&slice),
            [
                "spec.devices[*].allowMultipleAllocations: dropped, because Kontiki does not support this beta feature"
            ]
        );
        assert_eq!(
            created(&resource_slice::KIND, &slice)["spec"]["devices"],
            json!([{"name": "a"}, {"name": "b"}])
        );
    }
}
