//! Warnings about scheduling: deprecated labels of nodes, and selectors that select nothing.

use k8s_openapi::api::core::v1::{Affinity, NodeSelectorTerm, PodAffinityTerm, PodSpec};
use kontiki_apimachinery::field_path::{OrEmpty, Path};
use kontiki_apimachinery::names::label_value;

use super::is_full;
use crate::deprecated_labels;

const NO_SELECTOR: &str = "a null labelSelector results in matching no pod";

/// Warns about deprecated node labels, and about spread constraints without a selector.
pub(super) fn warn_node_labels(warnings: &mut Vec<String>, path: &Path<'_>, spec: &PodSpec) {
    let selector_path = path.child("nodeSelector");
    for label in spec.node_selector.iter().flatten().map(|(label, _)| label) {
        if let Some(warning) = deprecated_labels::message(label) {
            warnings.push(format!("{}: {warning}", selector_path.key(label)));
        }
    }
    let affinity = spec.affinity.as_ref();
    if let Some(nodes) = affinity.and_then(|affinity| affinity.node_affinity.as_ref()) {
        let path = path.child("affinity.nodeAffinity");
        let required = nodes.required_during_scheduling_ignored_during_execution.as_ref();
        let list_path =
            path.child("requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms");
        let terms = required.map_or(&[][..], |required| &required.node_selector_terms);
        for (i, item) in terms.iter().enumerate() {
            warn_node_selector_term(warnings, &list_path.index(i), item);
        }
        let preferred = nodes.preferred_during_scheduling_ignored_during_execution.or_empty();
        let list_path = path.child("preferredDuringSchedulingIgnoredDuringExecution");
        for (path, item) in list_path.items(preferred) {
            warn_node_selector_term(warnings, &path.child("preference"), &item.preference);
            warn_invalid_values(warnings, &path.child("preference"), &item.preference);
        }
    }
    let list_path = path.child("topologySpreadConstraints");
    for (path, constraint) in list_path.items(spec.topology_spread_constraints.or_empty()) {
        let key = &constraint.topology_key;
        if let Some(warning) = deprecated_labels::message(key) {
            warnings.push(format!("{}: {key} is {warning}", path.child("topologyKey")));
        }
        if constraint.label_selector.is_none() {
            warnings.push(format!("{}: {NO_SELECTOR}", path.child("labelSelector")));
        }
    }
}

/// Warns about values that no label can have. Validation accepts them in a preference.
fn warn_invalid_values(warnings: &mut Vec<String>, path: &Path<'_>, term: &NodeSelectorTerm) {
    for (path, requirement) in
        path.child("matchExpressions").items(term.match_expressions.or_empty())
    {
        for (path, value) in path.child("values").items(requirement.values.or_empty()) {
            for message in label_value(value) {
                if is_full(warnings) {
                    return;
                }
                warnings.push(format!("{path}: {value} is invalid, {message}"));
            }
        }
    }
}

/// Warns about the deprecated node labels in a term.
pub fn warn_node_selector_term(
    warnings: &mut Vec<String>,
    path: &Path<'_>,
    term: &NodeSelectorTerm,
) {
    let list_path = path.child("matchExpressions");
    for (i, requirement) in term.match_expressions.or_empty().iter().enumerate() {
        if let Some(warning) = deprecated_labels::message(&requirement.key) {
            let path = list_path.index(i);
            warnings.push(format!("{}: {} is {warning}", path.child("key"), requirement.key));
        }
    }
}

/// Warns about pod affinity terms without a label selector, which match no pod.
pub(super) fn warn_missing_selectors(
    warnings: &mut Vec<String>,
    field_path: &Path<'_>,
    affinity: Option<&Affinity>,
) {
    let Some(affinity) = affinity else { return };
    let attraction = affinity.pod_affinity.as_ref().map(|attraction| {
        (
            attraction.required_during_scheduling_ignored_during_execution.or_empty(),
            attraction.preferred_during_scheduling_ignored_during_execution.or_empty(),
        )
    });
    let repulsion = affinity.pod_anti_affinity.as_ref().map(|repulsion| {
        (
            repulsion.required_during_scheduling_ignored_during_execution.or_empty(),
            repulsion.preferred_during_scheduling_ignored_during_execution.or_empty(),
        )
    });
    for (field, terms) in [("podAffinity", attraction), ("podAntiAffinity", repulsion)] {
        let Some((required, preferred)) = terms else {
            continue;
        };
        let field_path = field_path.child(field);
        let required_path = field_path.child("requiredDuringSchedulingIgnoredDuringExecution");
        let preferred_path = field_path.child("preferredDuringSchedulingIgnoredDuringExecution");
        let mut warn_about = |field_path: Path<'_>, term: &PodAffinityTerm| {
            if term.label_selector.is_none() {
                warnings.push(format!("{field_path}: {NO_SELECTOR}"));
            }
        };
        for (item, term) in required_path.items(required) {
            warn_about(item.child("labelSelector"), term);
        }
        for (item, term) in preferred_path.items(preferred) {
            let path = item.child("podAffinityTerm.labelSelector");
            warn_about(path, &term.pod_affinity_term);
        }
    }
}
