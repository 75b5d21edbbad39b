//! Validates the names of a definition and of the kind that it defines.

use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::json::lenient::text;
use kontiki_apimachinery::names::{dns1035_label, dns1123_subdomain};
use serde_json::Value;

use super::joined_error;

const MIXED_CASE: &str = "may have mixed case, but should otherwise match: ";

/// `metadata.name` must be `<plural>.<group>`.
pub(super) fn validate_object_name(definition: &Value) -> Vec<FieldError> {
    let name = definition["metadata"]["name"].as_str().unwrap_or_default();
    let spec = &definition["spec"];
    let expected = format!("{}.{}", text(&spec["names"]["plural"]), text(&spec["group"]));
    let detail = "must be spec.names.plural+\".\"+spec.group";
    let error = || FieldError::invalid("metadata.name", name, detail);
    (!name.is_empty() && name != expected).then(error).into_iter().collect()
}

pub(super) fn validate_group(spec: &Value) -> Option<FieldError> {
    let path = "spec.group";
    match text(&spec["group"]) {
        "" => Some(FieldError::required(path, "")),
        group => {
            let messages = dns1123_subdomain(group);
            let dotless = || {
                let detail = "should be a domain with at least one dot";
                (!group.contains('.')).then(|| FieldError::invalid(path, group, detail))
            };
            joined_error(path.to_owned(), group, &messages, "").or_else(dotless)
        }
    }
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
    let mut check = |field: String, value: &str, prefix: &str| {
        let messages = if prefix.is_empty() {
            dns1035_label(value)
        } else {
            dns1035_label(&value.to_lowercase())
        };
        // Required names are reported elsewhere.
        if !value.is_empty() || field.ends_with(']') {
            errors.extend(joined_error(format!("{path}.{field}"), value, &messages, prefix));
        }
    };
    check("plural".to_owned(), text(&names["plural"]), "");
    check("singular".to_owned(), text(&names["singular"]), "");
    check("kind".to_owned(), text(&names["kind"]), MIXED_CASE);
    check("listKind".to_owned(), text(&names["listKind"]), MIXED_CASE);
    for list in ["shortNames", "categories"] {
        let items = names[list].as_array().into_iter().flatten();
        for (idx, item) in items.filter_map(Value::as_str).enumerate() {
            check(format!("{list}[{idx}]"), item, "");
        }
    }
    let (kind, list_kind) = (text(&names["kind"]), text(&names["listKind"]));
    if !kind.is_empty() && kind == list_kind {
        let detail = "kind and listKind may not be the same";
        let field = format!("{path}.listKind");
        errors.push(FieldError::invalid(field, kind, detail));
    }
    errors
}
