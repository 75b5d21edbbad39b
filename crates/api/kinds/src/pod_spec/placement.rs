//! Validation of fields that decide where a pod runs: affinity, tolerations, spread constraints.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{
    Affinity, NodeAffinity, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm,
    PodAffinityTerm, Toleration, TopologySpreadConstraint, WeightedPodAffinityTerm,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::{label_selector, names};
use serde_json::Value;

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

pub fn validate_affinity(errors: &mut Errors, path: &Path<'_>, affinity: &Affinity) {
    if let Some(node) = &affinity.node_affinity {
        validate_node_affinity(errors, &path.child("nodeAffinity"), node);
    }
    if let Some(pod) = &affinity.pod_affinity {
        validate_pod_terms(
            errors,
            &path.child("podAffinity"),
            pod.required_during_scheduling_ignored_during_execution.or_empty(),
            pod.preferred_during_scheduling_ignored_during_execution.or_empty(),
        );
    }
    if let Some(pod) = &affinity.pod_anti_affinity {
        validate_pod_terms(
            errors,
            &path.child("podAntiAffinity"),
            pod.required_during_scheduling_ignored_during_execution.or_empty(),
            pod.preferred_during_scheduling_ignored_during_execution.or_empty(),
        );
    }
}

fn validate_node_affinity(errors: &mut Errors, path: &Path<'_>, affinity: &NodeAffinity) {
    if let Some(selector) = &affinity.required_during_scheduling_ignored_during_execution {
        validate_node_selector(errors, &path.child(REQUIRED), selector);
    }
    let path = path.child(PREFERRED);
    let preferred = affinity.preferred_during_scheduling_ignored_during_execution.or_empty();
    for (path, term) in path.items(preferred) {
        validate_weight(errors, &path, term.weight);
        // Invalid label values are accepted in preferences: they just never match.
        validate_node_selector_term(errors, &path.child("preference"), &term.preference, false);
    }
}

fn validate_weight(errors: &mut Errors, path: &Path<'_>, weight: i32) {
    if !(1..=100).contains(&weight) {
        errors.invalid(path.child("weight"), weight, "must be in the range 1-100");
    }
}

pub fn validate_node_selector(errors: &mut Errors, path: &Path<'_>, selector: &NodeSelector) {
    let path = path.child("nodeSelectorTerms");
    if selector.node_selector_terms.is_empty() {
        errors.required(path, "must have at least one node selector term");
    }
    for (i, term) in selector.node_selector_terms.iter().enumerate() {
        validate_node_selector_term(errors, &path.index(i), term, true);
    }
}

fn validate_node_selector_term(
    errors: &mut Errors,
    path: &Path<'_>,
    term: &NodeSelectorTerm,
    check_values: bool,
) {
    let list_path = path.child("matchExpressions");
    for (i, requirement) in term.match_expressions.or_empty().iter().enumerate() {
        validate_label_requirement(errors, &list_path.index(i), requirement, check_values);
    }
    for (path, requirement) in path.child("matchFields").items(term.match_fields.or_empty()) {
        validate_field_requirement(errors, &path, requirement);
    }
}

fn validate_label_requirement(
    errors: &mut Errors,
    path: &Path<'_>,
    requirement: &NodeSelectorRequirement,
    check_values: bool,
) {
    let values = requirement.values.or_empty();
    let values_path = path.child("values");
    match requirement.operator.as_str() {
        "In" | "NotIn" if values.is_empty() => {
            let detail = "must be specified when `operator` is 'In' or 'NotIn'";
            errors.required(values_path, detail);
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            errors.forbidden(values_path, detail);
        }
        "Gt" | "Lt" if values.len() != 1 => {
            let detail = "must be specified single value when `operator` is 'Lt' or 'Gt'";
            errors.required(values_path, detail);
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" | "Gt" | "Lt" => {}
        operator => {
            let detail = "not a valid selector operator";
            errors.invalid(path.child("operator"), operator, detail);
        }
    }
    names::validate_label_key(errors, path.child("key"), &requirement.key);
    if check_values {
        for (i, value) in values.iter().enumerate() {
            errors.check(values_path.index(i), value, names::label_value);
        }
    }
}

fn validate_field_requirement(
    errors: &mut Errors,
    path: &Path<'_>,
    requirement: &NodeSelectorRequirement,
) {
    let values = requirement.values.or_empty();
    match requirement.operator.as_str() {
        "In" | "NotIn" if values.len() != 1 => {
            let detail =
                "must be only one value when `operator` is 'In' or 'NotIn' for node field selector";
            errors.required(path.child("values"), detail);
        }
        "In" | "NotIn" => {}
        operator => {
            let detail = "not a valid selector operator";
            errors.invalid(path.child("operator"), operator, detail);
        }
    }
    if requirement.key != "metadata.name" {
        let detail = "not a valid field selector key";
        errors.invalid(path.child("key"), requirement.key.as_str(), detail);
        return;
    }
    for (path, value) in path.child("values").items(values) {
        errors.check(path, value, names::dns1123_subdomain);
    }
}

fn validate_pod_terms(
    errors: &mut Errors,
    path: &Path<'_>,
    required: &[PodAffinityTerm],
    preferred: &[WeightedPodAffinityTerm],
) {
    for (path, term) in path.child(REQUIRED).items(required) {
        validate_pod_term(errors, &path, term);
    }
    for (path, term) in path.child(PREFERRED).items(preferred) {
        validate_weight(errors, &path, term.weight);
        validate_pod_term(errors, &path.child("podAffinityTerm"), &term.pod_affinity_term);
    }
}

fn validate_pod_term(errors: &mut Errors, path: &Path<'_>, term: &PodAffinityTerm) {
    label_selector::validate(errors, &path.child("labelSelector"), term.label_selector.as_ref());
    let namespaces = term.namespace_selector.as_ref();
    label_selector::validate(errors, &path.child("namespaceSelector"), namespaces);
    for name in term.namespaces.or_empty() {
        errors.check(path.child("namespace"), name, names::dns1123_label);
    }
    validate_label_keys(
        errors,
        path,
        term.match_label_keys.or_empty(),
        term.mismatch_label_keys.or_empty(),
        term.label_selector.as_ref(),
    );
    if term.topology_key.is_empty() {
        errors.required(path.child("topologyKey"), "can not be empty");
    }
    names::validate_label_key(errors, path.child("topologyKey"), &term.topology_key);
}

pub fn validate_tolerations(errors: &mut Errors, path: &Path<'_>, tolerations: &[Toleration]) {
    for (path, toleration) in path.items(tolerations) {
        let key = toleration.key.or_empty();
        let value = toleration.value.or_empty();
        let operator = toleration.operator.or_empty();
        let effect = toleration.effect.or_empty();
        if !key.is_empty() {
            names::validate_label_key(errors, path.child("key"), key);
        } else if operator != "Exists" {
            let detail = "operator must be Exists when `key` is empty, which means \"match all \
                          values and all keys\"";
            errors.invalid(path.child("operator"), operator, detail);
        }
        if toleration.toleration_seconds.is_some() && effect != "NoExecute" {
            let detail = "effect must be 'NoExecute' when `tolerationSeconds` is set";
            errors.invalid(path.child("effect"), effect, detail);
        }
        match operator {
            "" | "Equal" => {
                let messages = names::label_value(value);
                if !messages.is_empty() {
                    errors.invalid(path.child("operator"), value, messages.join(";"));
                }
            }
            "Exists" if !value.is_empty() => {
                let detail = "value must be empty when `operator` is 'Exists'";
                errors.invalid(path.child("operator"), value, detail);
            }
            "Exists" => {}
            _ => errors.not_supported(path.child("operator"), operator, &["Equal", "Exists"]),
        }
        if !effect.is_empty() {
            validate_taint_effect(errors, path.child("effect"), effect);
        }
    }
}

pub fn validate_taint_effect(errors: &mut Errors, path: Path<'_>, effect: &str) {
    let supported = &["NoSchedule", "PreferNoSchedule", "NoExecute"];
    errors.one_of(path, effect, supported);
}

pub fn validate_spread(
    errors: &mut Errors,
    path: &Path<'_>,
    constraints: &[TopologySpreadConstraint],
) {
    fn key(constraint: &TopologySpreadConstraint) -> (&str, &str) {
        (&constraint.topology_key, &constraint.when_unsatisfiable)
    }
    let last: BTreeMap<_, usize> = constraints.iter().map(key).zip(0..).collect();
    for (i, constraint) in constraints.iter().enumerate() {
        let path = path.index(i);
        if constraint.max_skew <= 0 {
            let detail = "must be greater than zero";
            errors.invalid(path.child("maxSkew"), constraint.max_skew, detail);
        }
        if constraint.topology_key.is_empty() {
            errors.required(path.child("topologyKey"), "can not be empty");
        }
        let action = constraint.when_unsatisfiable.as_str();
        let actions = &["DoNotSchedule", "ScheduleAnyway"];
        errors.one_of_if_set(path.child("whenUnsatisfiable"), Some(action), actions);
        if last[&key(constraint)] > i {
            let path = path.child("{topologyKey, whenUnsatisfiable}");
            errors.duplicate(path, format!("{{{}, {action}}}", constraint.topology_key));
        }
        if let Some(n) = constraint.min_domains {
            if n <= 0 {
                errors.invalid(path.child("minDomains"), n, "must be greater than zero");
            }
            if action != "DoNotSchedule" {
                let detail = format!(
                    "can only use minDomains if whenUnsatisfiable=DoNotSchedule, not {action}"
                );
                errors.invalid(path.child("minDomains"), n, detail);
            }
        }
        for (name, policy) in [
            ("nodeAffinityPolicy", &constraint.node_affinity_policy),
            ("nodeTaintsPolicy", &constraint.node_taints_policy),
        ] {
            errors.one_of_if_set(path.child(name), policy.as_deref(), &["Honor", "Ignore"]);
        }
        let selector = constraint.label_selector.as_ref();
        let keys = constraint.match_label_keys.or_empty();
        validate_label_keys(errors, &path, keys, &[], selector);
        label_selector::validate(errors, &path.child("labelSelector"), selector);
    }
}

/// Validates `matchLabelKeys` and `mismatchLabelKeys` of the affinity term or spread constraint at
/// `path`.
fn validate_label_keys(
    errors: &mut Errors,
    path: &Path<'_>,
    matching: &[String],
    mismatching: &[String],
    selector: Option<&LabelSelector>,
) {
    for (name, keys) in [("matchLabelKeys", matching), ("mismatchLabelKeys", mismatching)] {
        let path = path.child(name);
        if !keys.is_empty() && selector.is_none() {
            errors.forbidden(path, "must not be specified when labelSelector is not set");
            continue;
        }
        for (path, key) in path.items(keys) {
            names::validate_label_key(errors, path, key);
        }
    }
    if matching.is_empty() {
        return;
    }
    if let Some(selector) = selector {
        // In a pod, each of these keys has already been merged into the selector once, so only a
        // second occurrence comes from the user.
        let positions: BTreeMap<&String, usize> = matching.iter().zip(0..).collect();
        let mut selected: BTreeSet<&String> =
            selector.match_labels.iter().flat_map(BTreeMap::keys).collect();
        for requirement in selector.match_expressions.or_empty() {
            let key = &requirement.key;
            if !selected.insert(key)
                && let Some(i) = positions.get(key)
            {
                // Upstream leaves the name of the list out of this path.
                let detail = "exists in both matchLabelKeys and labelSelector";
                errors.invalid(path.index(*i), key.as_str(), detail);
            }
        }
    }
    let mismatching: BTreeSet<&String> = mismatching.iter().collect();
    for (path, key) in path.child("matchLabelKeys").items(matching) {
        if mismatching.contains(key) {
            let detail = "exists in both matchLabelKeys and mismatchLabelKeys";
            errors.invalid(path, key.as_str(), detail);
        }
    }
}

/// Copies the node affinity between two pod specs, so that a comparison of them skips it.
pub fn copy_node_affinity(to: &mut Value, from: &Value) {
    let affinity = &mut to["affinity"];
    let from = &from["affinity"];
    affinity["nodeAffinity"] = from["nodeAffinity"].clone();
    let mut fields = affinity.as_object().into_iter().flatten();
    if from.is_null() && fields.all(|(_, value)| value.is_null()) {
        *affinity = Value::Null;
    }
}
