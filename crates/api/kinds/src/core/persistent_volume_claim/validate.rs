//! Validation of a PersistentVolumeClaim (upstream `ValidatePersistentVolumeClaimSpec` and
//! `ValidatePersistentVolumeClaimUpdate`).

use k8s_openapi::api::core::v1::PersistentVolumeClaimSpec;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::{diff, list, object_mut, text};
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::pod::resources::parse;
use kontiki_apimachinery::quantity::Quantity;
use kontiki_apimachinery::volumes::CLASS_ANNOTATION;
use kontiki_apimachinery::{label_selector, names};
use serde_json::Value;

use crate::validation::{SPEC, decode_new, deep_equal, validate_immutable};

const ACCESS_MODES: &[&str] =
    &["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];
pub const VOLUME_MODES: &[&str] = &["Block", "Filesystem"];

const RESIZE_STATES: &[&str] = &[
    "ControllerResizeInProgress",
    "ControllerResizeInfeasible",
    "NodeResizeInProgress",
    "NodeResizeInfeasible",
    "NodeResizePending",
];

const STORAGE: &str = "/spec/resources/requests/storage";
const ATTRIBUTES: &str = "/spec/volumeAttributesClassName";

pub fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    if let Some(spec) = decode_new(&mut errors, new, old, "/spec") {
        validate_spec(&mut errors, &SPEC, &spec);
    }
    if let Some(old) = old {
        validate_update(&mut errors, new, old);
    }
    errors.0
}

/// Validates the spec of a claim or claim template.
pub fn validate_spec(errors: &mut Errors, path: &Path<'_>, spec: &PersistentVolumeClaimSpec) {
    let modes = spec.access_modes.or_empty();
    let modes_path = path.child("accessModes");
    if modes.is_empty() {
        errors.required(modes_path, "at least 1 access mode is required");
    }
    label_selector::validate(errors, &path.child("selector"), spec.selector.as_ref());
    validate_access_modes(errors, modes_path, modes);
    let requests = spec.resources.as_ref().and_then(|r| r.requests.as_ref());
    let resources_path = path.child("resources");
    let storage_path = resources_path.key("storage");
    match requests.and_then(|requests| requests.get("storage")) {
        None => errors.required(storage_path, ""),
        Some(storage) => {
            if parse(storage).is_some_and(|storage| storage.sign() < 1) {
                let detail = "must be greater than zero";
                errors.invalid(storage_path, storage.0.as_str(), detail);
            }
        }
    }
    let class = spec.storage_class_name.or_empty();
    errors.check_if_set(path.child("storageClassName"), class, names::dns1123_subdomain);
    let mode = spec.volume_mode.as_deref();
    errors.one_of_if_set(path.child("volumeMode"), mode, VOLUME_MODES);
    validate_sources(errors, path, spec);
    let class = spec.volume_attributes_class_name.or_empty();
    errors.check_if_set(path.child("volumeAttributesClassName"), class, names::dns1123_subdomain);
}

/// Access modes must be supported, and `ReadWriteOncePod` excludes all others.
pub fn validate_access_modes(errors: &mut Errors, path: Path<'_>, modes: &[String]) {
    for mode in modes {
        errors.one_of_if_set(path, Some(mode), ACCESS_MODES);
    }
    let exclusive_count = modes.iter().filter(|mode| *mode == "ReadWriteOncePod").count();
    let supported = modes.iter().filter(|mode| ACCESS_MODES.contains(&mode.as_str()));
    if exclusive_count > 0 && exclusive_count < supported.count() {
        let detail = "may not use ReadWriteOncePod with other access modes";
        errors.forbidden(path, detail);
    }
}

fn validate_sources(errors: &mut Errors, path: &Path<'_>, spec: &PersistentVolumeClaimSpec) {
    let source_path = path.child("dataSource");
    if let Some(source) = &spec.data_source {
        let group = source.api_group.or_empty();
        validate_source(errors, &source_path, group, &source.kind, &source.name);
    }
    let Some(reference) = &spec.data_source_ref else {
        return;
    };
    let ref_path = path.child("dataSourceRef");
    let group = reference.api_group.or_empty();
    validate_source(errors, &ref_path, group, &reference.kind, &reference.name);
    let namespace = reference.namespace.or_empty();
    errors.check_if_set(ref_path.child("namespace"), namespace, names::dns1123_label);
    let Some(specified) = &spec.data_source else {
        return;
    };
    let is_same = specified.kind == reference.kind
        && specified.name == reference.name
        && specified.api_group.or_empty() == group;
    if !namespace.is_empty() {
        let detail = "may not be specified when dataSourceRef.namespace is specified";
        errors.invalid(*path, source_path.to_string(), detail);
    } else if !is_same {
        errors.invalid(*path, source_path.to_string(), "must match dataSourceRef");
    }
}

fn validate_source(errors: &mut Errors, path: &Path<'_>, group: &str, kind: &str, name: &str) {
    if name.is_empty() {
        errors.required(path.child("name"), "");
    }
    if kind.is_empty() {
        errors.required(path.child("kind"), "");
    }
    if group.is_empty() && kind != "PersistentVolumeClaim" {
        let detail = "must be 'PersistentVolumeClaim' when referencing the default apiGroup";
        errors.invalid(*path, kind, detail);
    }
    errors.check_if_set(path.child("apiGroup"), group, names::dns1123_subdomain);
}

fn amount(object: &Value, pointer: &str) -> Option<Quantity> {
    text(object, pointer).parse().ok()
}

/// The spec is immutable, except that `volumeName` may be set once and a bound claim's size and
/// attributes class may change.
fn validate_update(errors: &mut Errors, new: &Value, old: &Value) {
    let mut spec = new.get("spec").cloned().unwrap_or_default();
    let mut previous = old.get("spec").cloned().unwrap_or_default();
    if class_may_change(errors, new, old) {
        copy_field(&mut previous, &spec, "storageClassName");
    }
    if text(&previous, "/volumeName").is_empty() {
        copy_field(&mut previous, &spec, "volumeName");
    }
    let is_bound = text(new, "/status/phase") == "Bound";
    if is_bound {
        copy_field(&mut previous, &spec, "volumeAttributesClassName");
    }
    let requests = spec.pointer_mut("/resources/requests");
    if is_bound && let Some(requests) = requests.filter(|requests| requests.is_object()) {
        requests["storage"] = old.pointer(STORAGE).cloned().unwrap_or_default();
    }
    if !deep_equal(&spec, &previous) {
        let detail = format!(
            "spec is immutable after creation except resources.requests and \
             volumeAttributesClassName for bound claims\n{}",
            diff(&previous, &spec)
        );
        errors.forbidden(SPEC, detail);
    }
    // A missing amount is less than any other.
    let size = amount(new, STORAGE);
    if size < amount(old, STORAGE) {
        // A failed expansion may be rolled back, but not below the volume's capacity: volumes do
        // not shrink.
        if size <= amount(old, "/status/capacity/storage") {
            let detail = "field can not be less than status.capacity";
            errors.forbidden(SPEC.child("resources.requests.storage"), detail);
        }
    }
    let part = |object: &Value, pointer: &str| object.pointer(pointer).cloned().unwrap_or_default();
    let mode = &new["spec"]["volumeMode"];
    let old_mode = &old["spec"]["volumeMode"];
    validate_immutable(errors, Path::root("volumeMode"), mode, old_mode);
    // Once an attributes class is applied, it can be replaced but not removed.
    let has_attributes = !part(old, "/status/currentVolumeAttributesClassName").is_null();
    let new_class = part(new, ATTRIBUTES);
    if has_attributes && new_class != part(old, ATTRIBUTES) {
        let to = match new_class.as_str() {
            None => "nil",
            Some("") => "empty string",
            Some(_) => return,
        };
        let detail = format!(
            "update to {to} is forbidden when status.currentVolumeAttributesClassName is not nil"
        );
        errors.forbidden(SPEC.child("volumeAttributesClassName"), detail);
    }
}

/// `storageClassName` may be set once if there was no class, or to the value of the deprecated
/// annotation. Except for that migration, the annotation is immutable.
fn class_may_change(errors: &mut Errors, new: &Value, old: &Value) -> bool {
    let annotation =
        |object: &Value| Meta::new(object).annotation(CLASS_ANNOTATION).map(str::to_owned);
    let class = annotation(new);
    let previous = annotation(old);
    let field = text(new, "/spec/storageClassName");
    let had_field = !text(old, "/spec/storageClassName").is_empty();
    let is_kept = class.is_none() || class == previous;
    if previous.as_deref() == Some(field) && !had_field && is_kept {
        return true;
    }
    let is_first = previous.is_none() && old["spec"]["storageClassName"].is_null();
    if class != previous {
        let path = Path::root("metadata.annotations");
        let class = class.unwrap_or_default();
        errors.invalid(path.child(CLASS_ANNOTATION), class, "field is immutable");
    }
    is_first
}

fn copy_field(to: &mut Value, from: &Value, field: &str) {
    object_mut(to).insert(field.to_owned(), from[field].clone());
}

pub fn validate_status(new: &Value, _: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    if list(new, "/spec/accessModes").is_empty() {
        errors.required(SPEC.child("accessModes"), "");
    }
    let status = Path::root("status");
    for field in ["capacity", "allocatedResources"] {
        let path = status.child(field);
        let amounts = new.pointer(&format!("/status/{field}"));
        for (name, amount) in amounts.and_then(Value::as_object).into_iter().flatten() {
            if field == "allocatedResources" && !validate_resource_key(&mut errors, path, name) {
                continue;
            }
            let value = amount.as_str().and_then(|text| text.parse::<Quantity>().ok());
            if value.is_some_and(|value| value.sign() < 0) {
                let detail = "must be a valid resource quantity";
                errors.invalid(path.key(name), amount.clone(), detail);
            }
        }
    }
    let path = status.child("allocatedResourceStatuses");
    for (name, state) in
        new["status"]["allocatedResourceStatuses"].as_object().into_iter().flatten()
    {
        validate_resource_key(&mut errors, path, name);
        if !RESIZE_STATES.iter().any(|known| state == known) {
            errors.not_supported(path, name.as_str(), RESIZE_STATES);
        }
    }
    errors.0
}

/// Validates a resource name in a claim's status, and returns whether it is valid. The only
/// built-in resource that is allowed is `storage`.
fn validate_resource_key(errors: &mut Errors, path: Path<'_>, name: &str) -> bool {
    let malformed = names::qualified_name(name);
    if !malformed.is_empty() {
        errors.invalid_each(path, name, malformed);
        return false;
    }
    let is_valid = name == "storage" || (name.contains('/') && !name.contains("kubernetes.io/"));
    if !is_valid {
        errors.not_supported(path, name, &["storage"]);
    }
    is_valid
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::KIND;
    use super::*;
    use crate::testing::texts;

    fn claim() -> Value {
        let mut claim = json!({
            "metadata": {"name": "data", "namespace": "default"},
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "storageClassName": "fast",
                "resources": {"requests": {"storage": "2Gi"}},
            },
        });
        KIND.default(&mut claim);
        claim
    }

    fn errors_for(new: &Value, old: Option<&Value>) -> Vec<String> {
        texts(&validate(new, old))
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        assert_eq!(errors_for(&claim(), None), [""; 0]);
        for (pointer, value, expected) in [
            ("/accessModes", json!([]), "spec.accessModes: Required value: at least 1 access mode is required"),
            ("/accessModes", json!(["ReadWriteOncePod", "ReadWriteOnce"]),
             "spec.accessModes: Forbidden: may not use ReadWriteOncePod with other access modes"),
            ("/accessModes", json!(["Often"]),
             "spec.accessModes: Unsupported value: \"Often\": supported values: \"ReadOnlyMany\", \
              \"ReadWriteMany\", \"ReadWriteOnce\", \"ReadWriteOncePod\""),
            ("/resources", json!({}), "spec.resources[storage]: Required value"),
            ("/resources/requests/storage", json!("0"),
             "spec.resources[storage]: Invalid value: \"0\": must be greater than zero"),
            ("/volumeMode", json!("Tape"),
             "spec.volumeMode: Unsupported value: \"Tape\": supported values: \"Block\", \
              \"Filesystem\""),
            ("/dataSource", json!({"kind": "Pod", "name": "x"}),
             "spec.dataSource: Invalid value: \"Pod\": must be 'PersistentVolumeClaim' when \
              referencing the default apiGroup"),
        ] {
            let mut object = claim();
            let (parent, field) = pointer.rsplit_once('/').unwrap();
            object.pointer_mut(&format!("/spec{parent}")).unwrap()[field] = value;
            assert_eq!(errors_for(&object, None)[0], expected);
        }
    }

    #[test]
    fn volume_name_is_set_once_and_size_only_grows() {
        let old = claim();
        let mut new = claim();
        new["spec"]["volumeName"] = json!("pv1");
        assert_eq!(errors_for(&new, Some(&old)), [""; 0]);
        let mut bound = new.clone();
        bound["status"] = json!({"phase": "Bound", "capacity": {"storage": "2Gi"}});
        let mut new = bound.clone();
        new["spec"]["resources"]["requests"]["storage"] = json!("3Gi");
        assert_eq!(errors_for(&new, Some(&bound)), [""; 0]);
        new["spec"]["resources"]["requests"]["storage"] = json!("1Gi");
        assert_eq!(
            errors_for(&new, Some(&bound)),
            ["spec.resources.requests.storage: Forbidden: field can not be less than \
                 status.capacity"]
        );
        let mut new = bound.clone();
        new["spec"]["volumeName"] = json!("pv2");
        assert_eq!(
            errors_for(&new, Some(&bound)),
            ["spec: Forbidden: spec is immutable after creation except resources.requests and \
                 volumeAttributesClassName for bound claims\n  - volumeName: \"pv1\"\n  + \
                 volumeName: \"pv2\"\n"]
        );
        let mut new = old.clone();
        new["spec"]["resources"]["requests"]["storage"] = json!("3Gi");
        assert!(errors_for(&new, Some(&old))[0].starts_with("spec: Forbidden: spec is immutable"));
    }
}
