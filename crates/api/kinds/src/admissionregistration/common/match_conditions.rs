//! Validation of match conditions: CEL expressions that narrow down the requests that rules match.

use std::collections::BTreeSet;

use k8s_openapi::api::admissionregistration::v1::MatchCondition;
use kontiki_apimachinery::field_path::{Errors, Path};
use kontiki_apimachinery::names::validate_label_key;
use kontiki_cel::{Environment, admission};

const MAX_CONDITIONS: usize = 64;

/// Validates `conditions`, which may refer to the variables of `environment`.
pub fn validate(
    errors: &mut Errors,
    path: &Path<'_>,
    conditions: &[MatchCondition],
    environment: Environment,
) {
    let environment = &admission::for_new_expressions(environment);
    if conditions.len() > MAX_CONDITIONS {
        errors.too_many(*path, conditions.len(), MAX_CONDITIONS);
    }
    let mut names = BTreeSet::new();
    for (path, condition) in path.items(conditions) {
        if condition.expression.trim().is_empty() {
            errors.required(path.child("expression"), "");
        } else if let Err(error) = admission::compile_condition(&condition.expression, environment)
        {
            let expression = condition.expression.as_str();
            errors.invalid(path.child("expression"), expression, error.detail());
        }
        let name_path = path.child("name");
        if condition.name.is_empty() {
            errors.required(name_path, "");
            continue;
        }
        validate_label_key(errors, name_path, &condition.name);
        if !names.insert(condition.name.as_str()) {
            errors.duplicate(name_path, condition.name.as_str());
        }
    }
}
