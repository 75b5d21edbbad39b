//! ResourceQuota: validation and table columns (upstream `ValidateResourceQuota`).
//!
//! Usage is counted by the quota controller and enforced by admission (`kontiki_policy::quota`).

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{ResourceQuota, ResourceQuotaSpec, ResourceQuotaStatus};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as RawQuantity;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::json::decode;
use kontiki_apimachinery::pod::resources;
use kontiki_apimachinery::pod::resources::parse;
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use serde_json::Value;

use crate::validation::{SPEC, decode_new, decode_old, invalid_row};

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "resourcequota",
    short_names: &["quota"],
    subresources: &[Subresource::Status],
    columns: &[
        Column::NAME,
        Column::text("Request", "Used and hard amounts of all resources except limits."),
        Column::text("Limit", "Used and hard amounts of limits."),
        Column::AGE,
    ],
    returns_deleted: true,
    hooks: Hooks { validate, validate_status, row, ..Hooks::NONE },
    ..BuiltIn::new::<ResourceQuota>()
});

const TERMINATING: &str = "Terminating";
const NOT_TERMINATING: &str = "NotTerminating";
const BEST_EFFORT: &str = "BestEffort";
const NOT_BEST_EFFORT: &str = "NotBestEffort";
const PRIORITY_CLASS: &str = "PriorityClass";
const CROSS_NAMESPACE: &str = "CrossNamespacePodAffinity";
const VOLUME_ATTRIBUTES: &str = "VolumeAttributesClass";

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<ResourceQuotaSpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    validate_amounts(&mut errors, &SPEC.child("hard"), spec.hard.as_ref());
    validate_scopes(&mut errors, &spec);
    validate_scope_selector(&mut errors, &spec);
    if let Some(old_spec) = old.and_then(|old| decode_old::<ResourceQuotaSpec>(old, "/spec")) {
        let set = |scopes: &Option<Vec<String>>| -> BTreeSet<String> {
            scopes.or_empty().iter().cloned().collect()
        };
        if set(&spec.scopes) != set(&old_spec.scopes) {
            let path = SPEC.child("scopes");
            errors.invalid(path, spec.scopes.or_empty(), "field is immutable");
        }
    }
    errors.0
}

fn validate_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(status) = decode_new::<ResourceQuotaStatus>(&mut errors, new, Some(old), "/status")
    else {
        return errors.0;
    };
    let path = Path::root("status");
    validate_amounts(&mut errors, &path.child("hard"), status.hard.as_ref());
    validate_amounts(&mut errors, &path.child("used"), status.used.as_ref());
    errors.0
}

fn validate_amounts(
    errors: &mut Errors,
    path: &Path<'_>,
    amounts: Option<&BTreeMap<String, RawQuantity>>,
) {
    for (name, amount) in amounts.into_iter().flatten() {
        let path = path.key(name);
        if resources::validate_name(errors, path, name) && !name.contains('/') && !is_standard(name)
        {
            let detail = "must be a standard resource for quotas";
            errors.invalid(path, name.as_str(), detail);
        }
        resources::validate_amount(errors, path, name, amount);
    }
}

/// Whether `name` is a standard quota resource, which needs no domain prefix.
fn is_standard(name: &str) -> bool {
    let plain = name.strip_prefix("requests.").unwrap_or(name);
    let storage = matches!(name, "requests.storage");
    let is_compute = matches!(
        name.strip_prefix("limits.").unwrap_or(plain),
        "cpu" | "memory" | "ephemeral-storage"
    );
    storage || is_compute || resources::is_object_count(name) || resources::is_hugepages(plain)
}

fn is_scope(scope: &str) -> bool {
    matches!(
        scope,
        TERMINATING
            | NOT_TERMINATING
            | BEST_EFFORT
            | NOT_BEST_EFFORT
            | PRIORITY_CLASS
            | CROSS_NAMESPACE
            | VOLUME_ATTRIBUTES
    )
}

/// Whether a scope applies to the objects that a resource counts.
fn applies(scope: &str, resource: &str) -> bool {
    match scope {
        BEST_EFFORT => resource == "pods",
        TERMINATING | NOT_TERMINATING | NOT_BEST_EFFORT | PRIORITY_CLASS | CROSS_NAMESPACE => {
            matches!(
                resource,
                "pods"
                    | "cpu"
                    | "memory"
                    | "limits.cpu"
                    | "limits.memory"
                    | "requests.cpu"
                    | "requests.memory"
            )
        }
        VOLUME_ATTRIBUTES => matches!(resource, "persistentvolumeclaims" | "requests.storage"),
        _ => true,
    }
}

/// Returns a function that counts the quota's resources that a scope does not apply to. Results are
/// cached per scope.
fn unsupported_resource_counter<'a>(spec: &'a ResourceQuotaSpec) -> impl FnMut(&'a str) -> usize {
    let mut counts = BTreeMap::new();
    move |scope| {
        if !is_scope(scope) {
            return 0;
        }
        *counts.entry(scope).or_insert_with(|| {
            let names = spec.hard.iter().flatten().map(|(name, _)| name);
            names.filter(|name| is_standard(name) && !applies(scope, name)).count()
        })
    }
}

fn has_conflict(scopes: &BTreeSet<&str>) -> bool {
    [(BEST_EFFORT, NOT_BEST_EFFORT), (TERMINATING, NOT_TERMINATING)]
        .iter()
        .any(|(one, other)| scopes.contains(one) && scopes.contains(other))
}

fn validate_scopes(errors: &mut Errors, spec: &ResourceQuotaSpec) {
    let path = SPEC.child("scopes");
    let scopes = spec.scopes.or_empty();
    let mut count_unsupported = unsupported_resource_counter(spec);
    for scope in scopes {
        if errors.is_full() {
            return;
        }
        if !is_scope(scope) {
            errors.invalid(path, scopes, "unsupported scope");
        }
        for _ in 0..count_unsupported(scope) {
            errors.invalid(path, scopes, "unsupported scope applied to resource");
        }
    }
    if has_conflict(&scopes.iter().map(String::as_str).collect()) {
        errors.invalid(path, scopes, "conflicting scopes");
    }
}

fn validate_scope_selector(errors: &mut Errors, spec: &ResourceQuotaSpec) {
    let Some(selector) = &spec.scope_selector else {
        return;
    };
    let path = SPEC.child("scopeSelector.matchExpressions");
    let requirements = selector.match_expressions.or_empty();
    let mut count_unsupported = unsupported_resource_counter(spec);
    for requirement in requirements {
        let scope = requirement.scope_name.as_str();
        if !is_scope(scope) {
            errors.invalid(path.child("scopeName"), scope, "unsupported scope");
        }
        for _ in 0..count_unsupported(scope) {
            if errors.is_full() {
                return;
            }
            let detail = "unsupported scope applied to resource";
            errors.invalid(path, to_value(selector), detail);
        }
        let operator = requirement.operator.as_str();
        let has_no_values = !matches!(scope, PRIORITY_CLASS | VOLUME_ATTRIBUTES) && is_scope(scope);
        if has_no_values && operator != "Exists" {
            let detail = "must be 'Exist' when scope is any of ResourceQuotaScopeTerminating, \
                          ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, \
                          ResourceQuotaScopeNotBestEffort or \
                          ResourceQuotaScopeCrossNamespacePodAffinity";
            errors.invalid(path.child("operator"), operator, detail);
        }
        let values = requirement.values.or_empty();
        match operator {
            "In" | "NotIn" if values.is_empty() => {
                let detail = "must be at least one value when `operator` is 'In' or 'NotIn' for scope \
                              selector";
                errors.required(path.child("values"), detail);
            }
            "Exists" | "DoesNotExist" if !values.is_empty() => {
                let detail = "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope \
                              selector";
                errors.invalid(path.child("values"), values, detail);
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            _ => errors.invalid(path.child("operator"), operator, "not a valid selector operator"),
        }
    }
    let scopes = requirements.iter().map(|requirement| requirement.scope_name.as_str());
    if has_conflict(&scopes.collect()) {
        errors.invalid(path, spec.scopes.or_empty(), "conflicting scopes");
    }
}

fn row(object: &Value, _: u64) -> Vec<Value> {
    let Ok(status) = decode::<ResourceQuotaStatus>(object.get("status")) else {
        return invalid_row(&KIND);
    };
    let used = status.used.unwrap_or_default();
    let mut requests = Vec::new();
    let mut limits = Vec::new();
    let text = |amount: Option<&RawQuantity>| {
        amount.and_then(parse).map_or("0".to_owned(), |amount| amount.to_string())
    };
    for (name, hard) in status.hard.iter().flatten() {
        let cell = format!("{name}: {}/{}", text(used.get(name)), text(Some(hard)));
        if name.starts_with("limits.") { limits.push(cell) } else { requests.push(cell) }
    }
    vec![requests.join(", ").into(), limits.join(", ").into()]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        for (spec, expected) in [
            (json!({"hard": {"storage": "1"}}),
             "spec.hard[storage]: Invalid value: \"storage\": must be a standard resource for \
              quotas"),
            (json!({"hard": {"pods": "-1"}}), "spec.hard[pods]: Invalid value: \"-1\": must be greater than or equal to 0"),
            (json!({"hard": {"pods": "500m"}}), "spec.hard[pods]: Invalid value: \"500m\": must be an integer"),
            (json!({"scopes": ["Odd"]}), "spec.scopes: Invalid value: [\"Odd\"]: unsupported scope"),
            (json!({"hard": {"cpu": "1"}, "scopes": ["BestEffort"]}),
             "spec.scopes: Invalid value: [\"BestEffort\"]: unsupported scope applied to resource"),
            (json!({"scopes": ["Terminating", "NotTerminating"]}),
             "spec.scopes: Invalid value: [\"Terminating\",\"NotTerminating\"]: conflicting scopes"),
            (json!({"scopeSelector": {"matchExpressions": [
                 {"scopeName": "PriorityClass", "operator": "In"}]}}),
             "spec.scopeSelector.matchExpressions.values: Required value: must be at least one \
              value when `operator` is 'In' or 'NotIn' for scope selector"),
            (json!({"scopeSelector": {"matchExpressions": [
                 {"scopeName": "BestEffort", "operator": "DoesNotExist"}]}}),
             "spec.scopeSelector.matchExpressions.operator: Invalid value: \"DoesNotExist\": must \
              be 'Exist' when scope is any of ResourceQuotaScopeTerminating, \
              ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, \
              ResourceQuotaScopeNotBestEffort or ResourceQuotaScopeCrossNamespacePodAffinity"),
        ] {
            let errors = validate(&json!({"spec": spec}), None);
            assert_eq!(errors[0].to_string(), expected);
        }
        let good = json!({"spec": {"hard": {
            "requests.cpu": "1", "limits.memory": "1Gi", "count/jobs.batch": "3", "pods": "2",
            "requests.example.com/gpu": "4", "requests.storage": "1Ti", "hugepages-2Mi": "4Mi",
        }}});
        assert_eq!(validate(&good, None), []);
    }

    #[test]
    fn scopes_are_immutable() {
        let old = json!({"spec": {"scopes": ["BestEffort"]}});
        let new = json!({"spec": {"scopes": ["NotBestEffort"]}});
        assert_eq!(
            validate(&new, Some(&old))[0].to_string(),
            "spec.scopes: Invalid value: [\"NotBestEffort\"]: field is immutable"
        );
    }

    #[test]
    fn row_separates_requests_from_limits() {
        let quota = json!({"metadata": {"name": "q"}, "status": {
            "hard": {"limits.cpu": "2", "pods": "5", "requests.cpu": "1"},
            "used": {"pods": "3", "limits.cpu": "500m"},
        }});
        assert_eq!(
            KIND.row(&quota, 0)[1..3],
            ["pods: 3/5, requests.cpu: 0/1", "limits.cpu: 500m/2"]
        );
    }
}
