//! Helpers that the validation of all kinds shares, above all the decoding of JSON into
//! `k8s_openapi` types.
//!
//! The schema check normally guarantees that an object decodes. If it does not, that is a
//! validation error, so that validation never checks a default in place of the user's value. An
//! object that is already stored must stay updatable and deletable, though.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_apimachinery::field_path::{Errors, Path, to_value};
use kontiki_apimachinery::json::{Fields, decode, find};
use kontiki_apimachinery::names;
use kontiki_scheme::kind::Kind;
use serde::de::DeserializeOwned;
use serde_json::Value;

pub const SPEC: Path<'static> = Path::root("spec");

/// The field path that upstream prints for errors about the whole object.
pub const OBJECT: Path<'static> = Path::root("[]");

/// Decodes `value`, or reports at `path` that it does not decode.
pub fn decode_field<T: DeserializeOwned + Default>(
    errors: &mut Errors,
    path: Path<'_>,
    value: &Value,
) -> Option<T> {
    decode(Some(value))
        .map_err(|error| errors.invalid_without_value(path, format!("failed to decode: {error}")))
        .ok()
}

/// Decodes the part of `new` at a JSON pointer. An absent part is the default.
///
/// Returns `None` if the part does not decode, and reports that unless an update leaves it as it
/// was in `old`.
pub fn decode_new<T: DeserializeOwned + Default>(
    errors: &mut Errors,
    new: &Value,
    old: Option<&Value>,
    pointer: &str,
) -> Option<T> {
    let part = find(new, pointer).unwrap_or(&Value::Null);
    if let Ok(decoded) = decode(Some(part)) {
        return Some(decoded);
    }
    if old.is_some_and(|old| is_same_part(new, old, pointer)) {
        return None;
    }
    match pointer.strip_prefix('/') {
        Some(field) => decode_field(errors, Path::root(&field.replace('/', ".")), part),
        None => decode_field(errors, OBJECT, part),
    }
}

/// Whole objects are compared without their metadata, so that finalizers can always be removed.
fn is_same_part(new: &Value, old: &Value, pointer: &str) -> bool {
    if !pointer.is_empty() {
        return find(new, pointer) == find(old, pointer);
    }
    let mut fields =
        [new, old].into_iter().filter_map(Value::as_object).flat_map(|fields| fields.keys());
    fields.all(|field| field == "metadata" || new[field] == old[field])
}

/// Decodes a part of the stored object. If it does not decode, the caller skips the checks that
/// compare with it.
pub fn decode_old<T: DeserializeOwned + Default>(old: &Value, pointer: &str) -> Option<T> {
    decode(find(old, pointer)).ok()
}

/// Fields for which Go cannot tell `{}` from an absent value: maps, and structs that are not
/// pointers.
const BY_VALUE: &[&str] = &[
    "annotations",
    "capacity",
    "devices",
    "labels",
    "limits",
    "matchLabels",
    "metadata",
    "nodeSelector",
    "options",
    "overhead",
    "podAffinityTerm",
    "preference",
    "requests",
    "resources",
    "source",
    "spec",
    "status",
    "volumeAttributes",
];

/// Compares like upstream's `Semantic.DeepEqual`. Null, absent fields and empty lists are the same,
/// but an empty object differs from them where Go has a pointer: `emptyDir: {}` selects a volume
/// type.
pub fn deep_equal(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| deep_equal(a, b))
        }
        (Value::Array(items), Value::Null) | (Value::Null, Value::Array(items)) => items.is_empty(),
        (Value::Object(_), Value::Object(_) | Value::Null) | (Value::Null, Value::Object(_)) => {
            // The resources of a pod, unlike those of a container, are a pointer.
            let is_by_value = |field: &str| {
                BY_VALUE.contains(&field) && (field != "resources" || a["containers"].is_null())
            };
            let is_equal = |field: &String| {
                let a = &a[field];
                let b = &b[field];
                (a.is_object() == b.is_object() || is_by_value(field)) && deep_equal(a, b)
            };
            let only_in_b = keys(b).filter(|field| a.get(field.as_str()).is_none());
            keys(a).chain(only_in_b).all(is_equal)
        }
        _ => a == b,
    }
}

fn keys(object: &Value) -> impl Iterator<Item = &String> {
    object.as_object().into_iter().flat_map(Fields::keys)
}

/// Validates the metadata in the template of a claim. The claim's name comes from its pod, so only
/// labels and annotations can be set.
pub fn validate_template_metadata(errors: &mut Errors, path: &Path<'_>, metadata: &ObjectMeta) {
    let annotations = metadata.annotations.as_ref();
    names::validate_annotation_map(errors, &path.child("annotations"), annotations);
    names::validate_label_map(errors, &path.child("labels"), metadata.labels.as_ref());
    let fields = to_value(metadata);
    for field in keys(&fields).filter(|field| !matches!(field.as_str(), "annotations" | "labels")) {
        // Upstream lowercases the first letter of the Go field.
        let field = if field == "uid" { "uID" } else { field };
        errors.forbidden(path.child(field), "cannot be set");
    }
}

/// Reports `new` at `path` if it differs from `old`.
pub fn validate_immutable(errors: &mut Errors, path: Path<'_>, new: &Value, old: &Value) {
    if !deep_equal(new, old) {
        errors.invalid(path, new.clone(), "field is immutable");
    }
}

/// Reports a field of the spec if an update changes it.
pub fn validate_immutable_in_spec(errors: &mut Errors, new: &Value, old: &Value, field: &str) {
    let new = &new["spec"][field];
    let old = &old["spec"][field];
    validate_immutable(errors, SPEC.child(field), new, old);
}

/// Whether the list at `key` is absent or empty.
pub fn is_empty_list(fields: &Fields, key: &str) -> bool {
    fields.get(key).and_then(Value::as_array).is_none_or(Vec::is_empty)
}

/// The result of a `row` hook for an object that does not decode: `<invalid>` in each of its
/// columns.
pub fn invalid_row(kind: &Kind) -> Vec<Value> {
    let Kind::BuiltIn(kind) = kind else {
        return Vec::new();
    };
    let columns = kind.columns.iter().filter(|column| column.cell.is_none());
    columns.map(|_| "<invalid>".into()).collect()
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::{ResourceId, SERVICES};
    use serde_json::json;

    use crate::by_resource;
    use crate::testing::{created, texts, with};

    #[test]
    fn undecodable_part_is_an_error_unless_it_is_already_stored() {
        let pod = json!({"spec": {"containers": [{"name": "a", "image": "x"}]}});
        let quota = json!({"spec": {"hard": {"pods": "1"}}});
        let class = json!({"provisioner": "example.com/disk"});
        for (resource, object, pointer, path) in [
            ("pods", pod, "/spec/hostNetwork", "spec"),
            ("resourcequotas", quota, "/spec/scopes", "spec"),
            ("storageclasses.storage.k8s.io", class, "/mountOptions", "[]"),
        ] {
            let kind = by_resource(&ResourceId::new(resource)).unwrap();
            let valid = created(kind, &object);
            let broken = with(&valid, pointer, &json!(7));
            let expected =
                format!("{path}: Invalid value: failed to decode: invalid type: integer `7`");
            for old in [None, Some(&valid)] {
                let errors = texts(&kind.validate(&broken, old));
                assert!(errors.len() == 1 && errors[0].starts_with(&expected), "{errors:?}");
            }

            let labelled = with(&broken, "/metadata/labels", &json!({"a": "b"}));
            assert_eq!(kind.validate(&labelled, Some(&broken)), [], "{resource}");
            assert_eq!(kind.validate(&valid, Some(&broken)), [], "{resource}");
        }
    }

    #[test]
    fn row_of_undecodable_object_is_marked_invalid() {
        let kind = by_resource(SERVICES).unwrap();
        let cells = kind.row(&json!({"metadata": {"name": "web"}, "spec": {"ports": 7}}), 0);
        assert_eq!(cells.len(), kind.column_count());
        assert_eq!(cells[..3], ["web", "<invalid>", "<invalid>"]);
    }
}
