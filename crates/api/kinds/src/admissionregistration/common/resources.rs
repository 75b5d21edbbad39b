//! Validation of a policy's `matchConstraints` and a binding's `matchResources`.

use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::json::list;
use kontiki_apimachinery::label_selector;
use serde_json::Value;

use super::rules;
use crate::validation::decode_field;

pub(super) const MATCH_POLICIES: &[&str] = &["Equivalent", "Exact"];

pub fn validate(errors: &mut Errors, path: &Path<'_>, resources: &Value) {
    let policy = resources["matchPolicy"].as_str();
    match policy {
        None => errors.required(path.child("matchPolicy"), ""),
        policy => errors.one_of_if_set(path.child("matchPolicy"), policy, MATCH_POLICIES),
    }
    for field in ["namespaceSelector", "objectSelector"] {
        match resources.get(field).filter(|value| !value.is_null()) {
            None => errors.required(path.child(field), ""),
            Some(value) => {
                let selector = decode_field(errors, path.child(field), value);
                label_selector::validate(errors, &path.child(field), selector.as_ref());
            }
        }
    }
    for field in ["resourceRules", "excludeResourceRules"] {
        rules::validate(errors, &path.child(field), list(resources, &format!("/{field}")));
    }
}
