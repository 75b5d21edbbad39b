//! Shortcuts for `metav1.LabelSelector` objects: validation, matching and table cells. `selector`
//! implements them.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::Value;

use crate::field_path::{Errors, OrEmpty, Path};
use crate::json::decode;
use crate::selector;

pub fn validate(errors: &mut Errors, path: &Path<'_>, selector: Option<&LabelSelector>) {
    if let Some(selector) = selector {
        errors.0.extend(selector::validate(selector, &path.to_string()));
    }
}

/// Whether a selector has no requirement, and so matches everything.
pub fn is_empty(selector: &LabelSelector) -> bool {
    selector.match_labels.as_ref().is_none_or(BTreeMap::is_empty)
        && selector.match_expressions.or_empty().is_empty()
}

pub fn matches(selector: &LabelSelector, labels: Option<&BTreeMap<String, String>>) -> bool {
    let none = BTreeMap::new();
    selector::LabelSelector::from_object(selector)
        .is_ok_and(|selector| selector.matches(labels.unwrap_or(&none)))
}

/// Formats the selector at a JSON pointer for a table.
pub fn format_at(object: &Value, pointer: &str) -> String {
    decode(object.pointer(pointer))
        .map_or_else(|_| "<error>".to_owned(), |selector| format(Some(&selector)))
}

/// Formats a selector for a table: `<none>` if it is absent or matches everything.
pub fn format(selector: Option<&LabelSelector>) -> String {
    let Some(selector) = selector else {
        return "<none>".to_owned();
    };
    match selector::LabelSelector::from_object(selector) {
        Err(_) => "<error>".to_owned(),
        Ok(selector) if selector.is_everything() => "<none>".to_owned(),
        Ok(selector) => selector.to_string(),
    }
}
