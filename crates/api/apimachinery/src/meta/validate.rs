//! Validation of `metadata` (upstream `apimachinery/pkg/api/validation/objectmeta.go`).
//!
//! Objects have passed `schema::check`, so their fields have the right types.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_base::limits;
use serde_json::Value;

use super::Meta;
use crate::field_error::{FieldError, MAX_ERRORS, go_quote};
use crate::json::lenient;
use crate::meta::{FOREGROUND_FINALIZER, ORPHAN_FINALIZER};
use crate::names::{self, NameRule};

const FIELD_MANAGER_BYTES: usize = 128;
const SUBRESOURCE_BYTES: usize = 256;

/// Validates the metadata of a new object.
pub fn validate(object: &Value, namespaced: bool, name_rule: NameRule) -> Vec<FieldError> {
    let meta = Meta::new(object);
    let mut errors = Vec::new();
    let prefix = meta.generate_name();
    if !prefix.is_empty() {
        let messages = name_rule(prefix, true);
        errors.extend(FieldError::invalid_each("metadata.generateName", prefix, messages));
    }
    if meta.name().is_empty() {
        let detail = "name or generateName is required";
        errors.push(FieldError::required("metadata.name", detail));
    } else {
        let messages = name_rule(meta.name(), false);
        errors.extend(FieldError::invalid_each("metadata.name", meta.name(), messages));
    }
    let namespace = meta.namespace();
    match (namespaced, namespace.is_empty()) {
        (true, true) => errors.push(FieldError::required("metadata.namespace", "")),
        (true, false) => {
            let messages = names::name_is_dns_label(namespace, false);
            errors.extend(FieldError::invalid_each("metadata.namespace", namespace, messages));
        }
        (false, false) => {
            let detail = "not allowed on this type";
            errors.push(FieldError::forbidden("metadata.namespace", detail));
        }
        (false, true) => {}
    }
    errors.extend(validate_common(meta));
    errors.extend(validate_finalizers(meta));
    errors
}

pub fn validate_update(new: &Value, old: &Value) -> Vec<FieldError> {
    let meta = Meta::new(new);
    let old = Meta::new(old);
    let mut errors = Vec::new();
    if old.is_deleting() {
        errors.extend(no_new_finalizers(meta, old));
    }
    if meta.generation() < old.generation() {
        let detail = "must not be decremented";
        errors.push(FieldError::invalid("metadata.generation", meta.generation(), detail));
    }
    for field in [
        "name",
        "namespace",
        "uid",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
    ] {
        let value_in = |meta: Meta<'_>| meta.get(field).filter(|value| is_set(value)).cloned();
        if value_in(meta) != value_in(old) {
            let value = value_in(meta).unwrap_or(if field.ends_with("Seconds") {
                Value::Null
            } else {
                Value::String(String::new())
            });
            let path = format!("metadata.{field}");
            errors.push(FieldError::invalid(path, value, "field is immutable"));
        }
    }
    errors.extend(validate_common(meta));
    if meta.get("finalizers") != old.get("finalizers") {
        let existing = validate_finalizers(old);
        let all = validate_finalizers(meta).into_iter();
        errors.extend(all.filter(|error| !existing.contains(error)));
    }
    errors
}

fn is_set(value: &Value) -> bool {
    !value.is_null() && value.as_str() != Some("")
}

fn validate_common(meta: Meta<'_>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if meta.generation() < 0 {
        let detail = "must be greater than or equal to 0";
        errors.push(FieldError::invalid("metadata.generation", meta.generation(), detail));
    }
    errors.extend(validate_labels(meta.labels(), "metadata.labels"));
    errors.extend(validate_annotations(meta.annotations(), "metadata.annotations"));
    errors.extend(validate_owners(meta.owners(), "metadata.ownerReferences"));
    errors.extend(validate_managed_fields(meta));
    errors
}

pub fn validate_labels<'a>(
    labels: impl Iterator<Item = (&'a str, &'a str)>,
    path: &str,
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (key, value) in labels {
        if errors.len() >= MAX_ERRORS {
            break;
        }
        errors.extend(FieldError::check(path, key, names::qualified_name));
        errors.extend(FieldError::check(path, value, names::label_value));
    }
    errors
}

/// Like `validate_labels`, for a typed map.
pub(crate) fn validate_labels_map(
    labels: Option<&BTreeMap<String, String>>,
    path: &str,
) -> Vec<FieldError> {
    let labels = labels.into_iter().flatten();
    validate_labels(labels.map(|(key, value)| (key.as_str(), value.as_str())), path)
}

/// Validates annotation keys and the total size of the annotations.
pub fn validate_annotations<'a>(
    annotations: impl Iterator<Item = (&'a str, &'a str)>,
    path: &str,
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let mut size_bytes = 0;
    for (key, value) in annotations {
        if errors.len() >= MAX_ERRORS {
            break;
        }
        size_bytes += key.len() + value.len();
        let messages = names::qualified_name(&key.to_lowercase());
        errors.extend(FieldError::invalid_each(path, key, messages));
    }
    if size_bytes > limits::ANNOTATION_BYTES {
        errors.push(FieldError::too_long(path, limits::ANNOTATION_BYTES));
    }
    errors
}

fn validate_owners(owners: &[Value], path: &str) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let mut controller: Option<String> = None;
    for owner in owners {
        if errors.len() >= MAX_ERRORS {
            break;
        }
        let text = |field: &str| lenient::text(&owner[field]);
        let version = text("apiVersion");
        let version_is_empty = version.rsplit('/').next().is_none_or(str::is_empty);
        for (field, is_invalid, detail) in [
            ("apiVersion", version_is_empty, "version must not be empty"),
            ("kind", text("kind").is_empty(), "must not be empty"),
            ("name", text("name").is_empty(), "must not be empty"),
            ("uid", text("uid").is_empty(), "must not be empty"),
        ] {
            if is_invalid {
                errors.push(FieldError::invalid(format!("{path}.{field}"), text(field), detail));
            }
        }
        if version == "v1" && text("kind") == "Event" {
            let detail = "/v1, Kind=Event is disallowed from being an owner";
            errors.push(FieldError::invalid(path, owner, detail));
        }
        if owner["controller"] == true {
            let name = format!("{}/{}", text("kind"), text("name"));
            match &controller {
                Some(first) => {
                    let detail = format!(
                        "Only one reference can have Controller set to true. Found \"true\" in \
                         references for {first} and {name}"
                    );
                    errors.push(FieldError::invalid(path, owners, detail));
                }
                None => controller = Some(name),
            }
        }
    }
    errors
}

fn validate_finalizers(meta: Meta<'_>) -> Vec<FieldError> {
    const PATH: &str = "metadata.finalizers";
    let finalizers = meta.finalizers();
    let mut errors = Vec::new();
    for finalizer in &finalizers {
        if errors.len() >= MAX_ERRORS {
            break;
        }
        errors.extend(FieldError::check(PATH, finalizer, names::qualified_name));
    }
    if finalizers.contains(&ORPHAN_FINALIZER) && finalizers.contains(&FOREGROUND_FINALIZER) {
        let detail = "finalizer orphan and foregroundDeletion cannot be both set";
        errors.push(FieldError::invalid(PATH, &finalizers, detail));
    }
    errors
}

/// Checks that each finalizer that a built-in object gains is a standard one or has a domain and a
/// path. Custom resources accept any qualified name, such as
/// `resources-finalizer.argocd.argoproj.io`.
pub fn validate_finalizer_domains(object: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let existing: BTreeSet<&str> =
        (old.into_iter()).flat_map(|old| Meta::new(old).finalizers()).collect();
    let detail = "name is neither a standard finalizer name nor is it fully qualified";
    Meta::new(object)
        .finalizers()
        .into_iter()
        .enumerate()
        .filter(|(_, name)| lacks_domain(name) && !existing.contains(name))
        .take(MAX_ERRORS)
        .map(|(idx, name)| FieldError::invalid(format!("metadata.finalizers[{idx}]"), name, detail))
        .collect()
}

fn lacks_domain(finalizer: &str) -> bool {
    !finalizer.contains('/') && !names::is_standard_finalizer(finalizer)
}

/// Warnings for finalizers that are added to a custom resource and could collide with those of
/// other controllers.
pub fn finalizer_warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let old_finalizers: BTreeSet<&str> =
        (old.into_iter()).flat_map(|old| Meta::new(old).finalizers()).collect();
    let added: BTreeSet<&str> = Meta::new(new).finalizers().into_iter().collect();
    let unqualified =
        (added.into_iter()).filter(|name| lacks_domain(name) && !old_finalizers.contains(name));
    unqualified.take(MAX_ERRORS).map(|name| {
        let preferred = if name.contains('.') { "finalizer name including a path (/)" } else { "finalizer name" };
        format!(
            "metadata.finalizers: {}: prefer a domain-qualified {preferred} to avoid accidental conflicts with other \
             finalizer writers",
            go_quote(name)
        )
    })
    .collect()
}

fn no_new_finalizers(meta: Meta<'_>, old: Meta<'_>) -> Option<FieldError> {
    let old_finalizers: BTreeSet<&str> = old.finalizers().into_iter().collect();
    let mut extra = meta.finalizers();
    extra.retain(|finalizer| !old_finalizers.contains(finalizer));
    extra.sort_unstable();
    extra.dedup();
    (!extra.is_empty()).then(|| {
        let extra: Vec<String> = extra.into_iter().map(go_quote).collect();
        let detail = format!(
            "no new finalizers can be added if the object is being deleted, found new finalizers \
             []string{{{}}}",
            extra.join(", ")
        );
        FieldError::forbidden("metadata.finalizers", detail)
    })
}

pub fn validate_managed_fields(meta: Meta<'_>) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let entries = meta.get("managedFields").and_then(Value::as_array);
    for (idx, entry) in entries.into_iter().flatten().enumerate() {
        if errors.len() >= MAX_ERRORS {
            break;
        }
        let path = |field: &str| format!("metadata.managedFields[{idx}].{field}");
        let text = |field: &str| lenient::text(&entry[field]);
        let operation = text("operation");
        if !matches!(operation, "Apply" | "Update") {
            let detail = "must be `Apply` or `Update`";
            errors.push(FieldError::invalid(path("operation"), operation, detail));
        }
        if !matches!(text("fieldsType"), "" | "FieldsV1") {
            let detail = "must be `FieldsV1`";
            errors.push(FieldError::invalid(path("fieldsType"), text("fieldsType"), detail));
        }
        if text("manager").len() > FIELD_MANAGER_BYTES {
            errors.push(FieldError::too_long(path("manager"), FIELD_MANAGER_BYTES));
        }
        if text("subresource").len() > SUBRESOURCE_BYTES {
            errors.push(FieldError::too_long(path("subresource"), SUBRESOURCE_BYTES));
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn messages_of(errors: &[FieldError]) -> Vec<String> {
        errors.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn creates_need_a_name_and_the_right_namespace() {
        let object = json!({"metadata": {"namespace": "x"}});
        assert_eq!(
            messages_of(&validate(&object, false, names::name_is_dns_subdomain)),
            [
                "metadata.name: Required value: name or generateName is required",
                "metadata.namespace: Forbidden: not allowed on this type",
            ]
        );
        let object = json!({"metadata": {"generateName": "a-", "name": "a-x1", "namespace": "x"}});
        assert_eq!(messages_of(&validate(&object, true, names::name_is_dns_subdomain)), [""; 0]);
    }

    #[test]
    fn updates_reject_a_changed_uid_and_new_finalizers() {
        let old = json!({"metadata": {"name": "a", "uid": "1", "deletionTimestamp": "t"}});
        let new = json!({"metadata": {"name": "a", "uid": "2", "deletionTimestamp": "t",
            "finalizers": ["b.c/d"]}});
        assert_eq!(
            messages_of(&validate_update(&new, &old)),
            [
                "metadata.finalizers: Forbidden: no new finalizers can be added if the object is being \
             deleted, found new finalizers []string{\"b.c/d\"}",
                "metadata.uid: Invalid value: \"2\": field is immutable",
            ]
        );
    }

    #[test]
    fn annotations_are_bounded() {
        let value = "x".repeat(limits::ANNOTATION_BYTES);
        let errors = validate_annotations([("a", value.as_str())].into_iter(), "p");
        assert_eq!(messages_of(&errors), ["p: Too long: may not be more than 262144 bytes"]);
        assert!(validate_annotations([("A.b/C", "")].into_iter(), "p").is_empty());
    }

    #[test]
    fn at_most_one_owner_is_the_controller() {
        let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "a", "uid": "u",
            "controller": true});
        assert!(validate_owners(std::slice::from_ref(&owner), "o").is_empty());
        assert_eq!(validate_owners(&[owner.clone(), owner], "o").len(), 1);
        assert_eq!(validate_owners(&[json!({})], "o").len(), 4);
    }
}
