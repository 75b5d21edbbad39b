//! Validation of a Job's `podFailurePolicy`, `successPolicy` and `podReplacementPolicy`.

use std::collections::BTreeSet;

use k8s_openapi::api::batch::v1::{
    JobSpec, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyRule, SuccessPolicy,
};
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::names;

use super::status::parse_indexes;
use super::validate::is_indexed;

const MAX_RULES: usize = 20;
const MAX_EXIT_CODES: usize = 255;

pub fn validate(errors: &mut Errors, path: &Path<'_>, spec: &JobSpec) {
    if let Some(policy) = &spec.pod_failure_policy {
        let path = path.child("podFailurePolicy");
        let list_path = path.child("rules");
        if policy.rules.len() > MAX_RULES {
            errors.too_many(list_path, policy.rules.len(), MAX_RULES);
        }
        // Bounds the work: each rule searches the containers, and a longer list is rejected anyway.
        for (i, rule) in policy.rules.iter().enumerate().take(MAX_RULES + 1) {
            validate_failure_rule(errors, &list_path.index(i), rule, spec);
        }
    }
    if let Some(policy) = &spec.success_policy {
        let path = path.child("successPolicy");
        match spec.completions {
            Some(completions) if is_indexed(spec) => {
                validate_success_policy(errors, &path, policy, completions);
            }
            _ => errors.invalid(path, to_value(policy), "requires indexed completion mode"),
        }
    }
    let supported: &[&str] = match spec.pod_failure_policy {
        Some(_) => &["Failed"],
        None => &["Failed", "TerminatingOrFailed"],
    };
    let replacement = spec.pod_replacement_policy.as_deref();
    errors.one_of_if_set(path.child("podReplacementPolicy"), replacement, supported);
}

fn validate_required_enum(errors: &mut Errors, path: Path<'_>, value: &str, supported: &[&str]) {
    if value.is_empty() {
        let quoted: Vec<String> = supported.iter().map(|value| format!("{value:?}")).collect();
        errors.required(path, format!("valid values: [{}]", quoted.join(" ")));
    } else if !supported.contains(&value) {
        errors.not_supported(path, value, supported);
    }
}

fn validate_failure_rule(
    errors: &mut Errors,
    path: &Path<'_>,
    rule: &PodFailurePolicyRule,
    spec: &JobSpec,
) {
    if rule.action == "FailIndex" && spec.backoff_limit_per_index.is_none() {
        let detail = "requires the backoffLimitPerIndex to be set";
        errors.invalid(path.child("action"), rule.action.as_str(), detail);
    } else {
        let actions = &["Count", "FailIndex", "FailJob", "Ignore"];
        validate_required_enum(errors, path.child("action"), &rule.action, actions);
    }
    if let Some(codes) = &rule.on_exit_codes {
        validate_exit_codes(errors, &path.child("onExitCodes"), codes, spec);
    }
    let patterns = rule.on_pod_conditions.or_empty();
    let list_path = path.child("onPodConditions");
    if patterns.len() > MAX_RULES {
        errors.too_many(list_path, patterns.len(), MAX_RULES);
    }
    for (path, pattern) in list_path.items(patterns) {
        errors.check(path.child("type"), &pattern.type_, names::qualified_name);
        let statuses = &["False", "True", "Unknown"];
        let status = pattern.status.or_empty();
        validate_required_enum(errors, path.child("status"), status, statuses);
    }
    let detail = match (rule.on_exit_codes.is_some(), patterns.is_empty()) {
        (true, false) => "specifying both OnExitCodes and OnPodConditions is not supported",
        (false, true) => "specifying one of OnExitCodes and OnPodConditions is required",
        _ => return,
    };
    errors.invalid_without_value(*path, detail);
}

fn validate_exit_codes(
    errors: &mut Errors,
    path: &Path<'_>,
    codes: &PodFailurePolicyOnExitCodesRequirement,
    spec: &JobSpec,
) {
    let operators = &["In", "NotIn"];
    validate_required_enum(errors, path.child("operator"), &codes.operator, operators);
    if let Some(name) = &codes.container_name {
        let mut containers = spec
            .template
            .spec
            .iter()
            .flat_map(|pod| pod.containers.iter().chain(pod.init_containers.or_empty()));
        if !containers.any(|container| container.name == *name) {
            let detail = "must be one of the container or initContainer names in the pod template";
            errors.invalid(path.child("containerName"), name.as_str(), detail);
        }
    }
    let list_path = path.child("values");
    if codes.values.is_empty() {
        let detail = "at least one value is required";
        errors.invalid(list_path, to_value(&codes.values), detail);
    } else if codes.values.len() > MAX_EXIT_CODES {
        errors.too_many(list_path, codes.values.len(), MAX_EXIT_CODES);
    }
    let mut seen = BTreeSet::new();
    for (i, code) in codes.values.iter().enumerate() {
        if codes.operator == "In" && *code == 0 {
            let detail = "must not be 0 for the In operator";
            errors.invalid(list_path.index(i), *code, detail);
        }
        if !seen.insert(code) {
            errors.duplicate(list_path.index(i), *code);
        }
    }
    if !codes.values.is_sorted() {
        errors.invalid(list_path, to_value(&codes.values), "must be ordered");
    }
}

fn validate_success_policy(
    errors: &mut Errors,
    path: &Path<'_>,
    policy: &SuccessPolicy,
    completions: i32,
) {
    let list_path = path.child("rules");
    if policy.rules.is_empty() {
        let detail = "at least one rules must be specified when the successPolicy is specified";
        errors.required(list_path, detail);
    }
    if policy.rules.len() > MAX_RULES {
        errors.too_many(list_path, policy.rules.len(), MAX_RULES);
    }
    for (path, rule) in list_path.items(&policy.rules) {
        let count_path = path.child("succeededCount");
        let indexes_path = path.child("succeededIndexes");
        if rule.succeeded_count.is_none() && rule.succeeded_indexes.is_none() {
            let detail = "at least one of succeededCount or succeededIndexes must be specified";
            errors.required(path, detail);
        }
        let index_count = rule.succeeded_indexes.as_deref().map(|indexes| {
            parse_indexes(indexes, completions).unwrap_or_else(|error| {
                let detail = format!("error parsing succeededIndexes: {error}");
                errors.invalid(indexes_path, indexes, detail);
                0
            })
        });
        let Some(count) = rule.succeeded_count else {
            continue;
        };
        errors.nonnegative(count_path, count);
        for (max, source) in [
            (Some(completions), "specified completions"),
            (index_count, "indexes in the specified succeededIndexes field"),
        ] {
            if let Some(max) = max.filter(|max| count > *max) {
                let detail =
                    format!("must be less than or equal to {max} (the number of {source})");
                errors.invalid(count_path, count, detail);
            }
        }
    }
}
