//! Warnings about scheduling: deprecated labels of nodes, and selectors that select nothing.

use k8s_openapi::api::core::v1::{Affinity, NodeSelectorTerm, PodAffinityTerm, PodSpec};
use kontiki_apimachinery::field_path::{Given, Path};

use super::former;

const NO_SELECTOR: &str = "a null labelSelector results in matching no pod";
/// Node labels that were renamed: (name, warning).
const FORMER_LABELS: &[(&str, &str)] = &[
    (
        "failure-domain.beta.kubernetes.io/zone",
        "deprecated since v1.17; use \"topology.kubernetes.io/zone\" instead",
    ),
    (
        "failure-domain.beta.kubernetes.io/region",
        "deprecated since v1.17; use \"topology.kubernetes.io/region\" instead",
    ),
    (
        "beta.kubernetes.io/arch",
        "deprecated since v1.14; use \"kubernetes.io/arch\" instead",
    ),
    (
        "beta.kubernetes.io/os",
        "deprecated since v1.14; use \"kubernetes.io/os\" instead",
    ),
    (
        "beta.kubernetes.io/instance-type",
        "deprecated since v1.17; use \"node.kubernetes.io/instance-type\" instead",
    ),
];

/// Names of node labels, and selectors that select nothing.
pub(super) fn labels(warnings: &mut Vec<String>, at: &Path<'_>, spec: &PodSpec) {
    let selector_at = at.child("nodeSelector");
    for label in spec.node_selector.iter().flatten().map(|(label, _)| label) {
        if let Some(said) = former(FORMER_LABELS, label) {
            warnings.push(format!("{}: {said}", selector_at.key(label)));
        }
    }
    let affinity = spec.affinity.as_ref();
    if let Some(nodes) = affinity.and_then(|affinity| affinity.node_affinity.as_ref()) {
        let at = at.child("affinity.nodeAffinity");
        let required = nodes
            .required_during_scheduling_ignored_during_execution
            .as_ref();
        let list_at = at.child("requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms");
        let terms = required.map_or(&[][..], |required| &required.node_selector_terms);
        for (i, one) in terms.iter().enumerate() {
            term(warnings, &list_at.index(i), one);
        }
        let preferred = nodes
            .preferred_during_scheduling_ignored_during_execution
            .given();
        let list_at = at.child("preferredDuringSchedulingIgnoredDuringExecution");
        for (i, one) in preferred.iter().enumerate() {
            let at = list_at.index(i);
            term(warnings, &at.child("preference"), &one.preference);
        }
    }
    let list_at = at.child("topologySpreadConstraints");
    for (i, constraint) in spec.topology_spread_constraints.given().iter().enumerate() {
        let at = list_at.index(i);
        let key = &constraint.topology_key;
        if let Some(said) = former(FORMER_LABELS, key) {
            warnings.push(format!("{}: {key} is {said}", at.child("topologyKey")));
        }
        if constraint.label_selector.is_none() {
            warnings.push(format!("{}: {NO_SELECTOR}", at.child("labelSelector")));
        }
    }
}

fn term(warnings: &mut Vec<String>, at: &Path<'_>, term: &NodeSelectorTerm) {
    let list_at = at.child("matchExpressions");
    for (i, requirement) in term.match_expressions.given().iter().enumerate() {
        if let Some(said) = former(FORMER_LABELS, &requirement.key) {
            let at = list_at.index(i);
            warnings.push(format!(
                "{}: {} is {said}",
                at.child("key"),
                requirement.key
            ));
        }
    }
}

/// Terms about other pods that select none.
pub(super) fn selectors(warnings: &mut Vec<String>, at: &Path<'_>, affinity: Option<&Affinity>) {
    let Some(affinity) = affinity else { return };
    let to = affinity.pod_affinity.as_ref().map(|to| {
        (
            to.required_during_scheduling_ignored_during_execution
                .given(),
            to.preferred_during_scheduling_ignored_during_execution
                .given(),
        )
    });
    let from = affinity.pod_anti_affinity.as_ref().map(|from| {
        (
            from.required_during_scheduling_ignored_during_execution
                .given(),
            from.preferred_during_scheduling_ignored_during_execution
                .given(),
        )
    });
    for (field, terms) in [("podAffinity", to), ("podAntiAffinity", from)] {
        let Some((required, preferred)) = terms else {
            continue;
        };
        let at = at.child(field);
        let required_at = at.child("requiredDuringSchedulingIgnoredDuringExecution");
        let preferred_at = at.child("preferredDuringSchedulingIgnoredDuringExecution");
        let mut tell = |at: Path<'_>, term: &PodAffinityTerm| {
            if term.label_selector.is_none() {
                warnings.push(format!("{at}: {NO_SELECTOR}"));
            }
        };
        for (i, term) in required.iter().enumerate() {
            let item = required_at.index(i);
            tell(item.child("labelSelector"), term);
        }
        for (i, term) in preferred.iter().enumerate() {
            let item = preferred_at.index(i);
            let path = item.child("podAffinityTerm.labelSelector");
            tell(path, &term.pod_affinity_term);
        }
    }
}
