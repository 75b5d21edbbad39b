//! Validates the names of a definition and of the kind that it defines.

use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_apimachinery::names::{dns1035_label, dns1123_subdomain};
use serde_json::Value;

use super::joined_error;

const MIXED_CASE: &str = "may have mixed case, but should otherwise match: ";

/// `metadata.name` must be `<plural>.<group>`.
pub(super) fn validate_object_name(definition: &Value) -> Option<FieldError> {
    let name = text(&definition["metadata"]["name"]);
    let spec = &definition["spec"];
    let expected = format!("{}.{}", text(&spec["names"]["plural"]), text(&spec["group"]));
    let detail = "must be spec.names.plural+\".\"+spec.group";
    (!name.is_empty() && name != expected)
        .then(|| FieldError::invalid("metadata.name", name, detail))
}

pub(super) fn validate_group(spec: &Value) -> Option<FieldError> {
    let path = "spec.group";
    let group = text(&spec["group"]);
    if group.is_empty() {
        return Some(FieldError::required(path, ""));
    }
    joined_error(path.to_owned(), group, &dns1123_subdomain(group), "").or_else(|| {
        let detail = "should be a domain with at least one dot";
        (!group.contains('.')).then(|| FieldError::invalid(path, group, detail))
    })
}

/// Validates `spec.names`: required names and their format.
pub(super) fn validate_spec_names(names: &Value) -> Vec<FieldError> {
    let expected = ["plural", "singular", "kind", "listKind"];
    expected
        .iter()
        .filter(|name| text(&names[name]).is_empty())
        .map(|name| FieldError::required(format!("spec.names.{name}"), ""))
        .chain(validate_format("spec.names", names))
        .collect()
}

/// Validates the format of `spec.names` or `status.acceptedNames`.
pub(super) fn validate_format(path: &str, names: &Value) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (field, allows_mixed_case) in
        [("plural", false), ("singular", false), ("kind", true), ("listKind", true)]
    {
        let name = text(&names[field]);
        let (messages, prefix) = match name {
            // Required names are reported elsewhere.
            "" => continue,
            name if allows_mixed_case => (dns1035_label(&name.to_lowercase()), MIXED_CASE),
            name => (dns1035_label(name), ""),
        };
        errors.extend(joined_error(format!("{path}.{field}"), name, &messages, prefix));
    }
    for list in ["shortNames", "categories"] {
        for (idx, name) in items(&names[list]).iter().filter_map(Value::as_str).enumerate() {
            let path = format!("{path}.{list}[{idx}]");
            errors.extend(joined_error(path, name, &dns1035_label(name), ""));
        }
    }
    let kind = text(&names["kind"]);
    let list_kind = text(&names["listKind"]);
    if !kind.is_empty() && kind == list_kind {
        let detail = "kind and listKind may not be the same";
        let field = format!("{path}.listKind");
        errors.push(FieldError::invalid(field, kind, detail));
    }
    errors
}
