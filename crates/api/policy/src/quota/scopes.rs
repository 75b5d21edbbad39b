//! Scopes: which pods and claims a quota applies to.

use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, Pod, PodAffinityTerm, PodSpec, ResourceQuota,
};
use kontiki_apimachinery::field_path::OrEmpty;
use kontiki_apimachinery::pod::qos::qos_class;

use super::Subject;

/// An entry of `spec.scopes` or a requirement of `spec.scopeSelector`.
struct Scope<'a> {
    name: &'a str,
    operator: &'a str,
    values: &'a [String],
}

/// Whether an object matches all scopes of a quota. Only pods and claims can match a scope.
pub(super) fn matches_all(quota: &ResourceQuota, subject: &Subject<'_>) -> bool {
    let spec = quota.spec.as_ref();
    let plain = spec
        .and_then(|spec| spec.scopes.as_ref())
        .into_iter()
        .flatten()
        .map(|name| Scope { name, operator: "Exists", values: &[] });
    let selector = spec.and_then(|spec| spec.scope_selector.as_ref());
    let requirements = selector.and_then(|selector| selector.match_expressions.as_ref());
    let selected = requirements.into_iter().flatten().map(|requirement| Scope {
        name: &requirement.scope_name,
        operator: &requirement.operator,
        values: requirement.values.as_deref().unwrap_or_default(),
    });
    plain.chain(selected).all(|scope| match subject {
        Subject::Pod(pod) => covers_pod(&scope, pod),
        Subject::Claim(claim) => covers_claim(&scope, claim),
        Subject::Service(_) | Subject::ResourceClaim(_) | Subject::Other(_) => false,
        // Fail closed: the object might match.
        Subject::Undecodable { .. } => true,
    })
}

fn covers_pod(scope: &Scope<'_>, pod: &Pod) -> bool {
    let Some(spec) = &pod.spec else { return false };
    let is_terminating = spec.active_deadline_seconds.is_some_and(|seconds| seconds >= 0);
    let is_best_effort = || qos_class(spec) == "BestEffort";
    match scope.name {
        "Terminating" => is_terminating,
        "NotTerminating" => !is_terminating,
        "BestEffort" => is_best_effort(),
        "NotBestEffort" => !is_best_effort(),
        "PriorityClass" => selects(scope, spec.priority_class_name.or_empty()),
        "CrossNamespacePodAffinity" => has_cross_namespace_affinity(spec),
        _ => false,
    }
}

/// While a volume is being modified, its claim counts for both the old and the new class.
fn covers_claim(scope: &Scope<'_>, claim: &PersistentVolumeClaim) -> bool {
    if scope.name != "VolumeAttributesClass" {
        return false;
    }
    let status = claim.status.as_ref();
    let modification = status.and_then(|status| status.modify_volume_status.as_ref());
    let desired = claim.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.as_deref());
    let current = status.and_then(|status| status.current_volume_attributes_class_name.as_deref());
    let target = modification.and_then(|it| it.target_volume_attributes_class_name.as_deref());
    let classes: Vec<&str> =
        [desired, current, target].into_iter().flatten().filter(|name| !name.is_empty()).collect();
    if classes.is_empty() {
        return selects(scope, "");
    }
    classes.into_iter().any(|class| selects(scope, class))
}

/// Matches `value` like a label selector requirement, where an empty value is an absent label.
fn selects(scope: &Scope<'_>, value: &str) -> bool {
    let is_listed = scope.values.iter().any(|listed| listed == value);
    match scope.operator {
        "In" => !value.is_empty() && is_listed,
        "NotIn" => value.is_empty() || !is_listed,
        "DoesNotExist" => value.is_empty(),
        _ => !value.is_empty(),
    }
}

fn has_cross_namespace_affinity(spec: &PodSpec) -> bool {
    let Some(affinity) = &spec.affinity else {
        return false;
    };
    let crosses_namespaces = |term: &PodAffinityTerm| {
        !term.namespaces.or_empty().is_empty() || term.namespace_selector.is_some()
    };
    let pod_affinity = affinity.pod_affinity.as_ref();
    let anti_affinity = affinity.pod_anti_affinity.as_ref();
    let required = pod_affinity
        .and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_ref())
        .into_iter()
        .chain(anti_affinity.and_then(|affinity| {
            affinity.required_during_scheduling_ignored_during_execution.as_ref()
        }));
    let preferred = pod_affinity
        .and_then(|affinity| affinity.preferred_during_scheduling_ignored_during_execution.as_ref())
        .into_iter()
        .chain(anti_affinity.and_then(|affinity| {
            affinity.preferred_during_scheduling_ignored_during_execution.as_ref()
        }));
    required.flatten().any(crosses_namespaces)
        || preferred.flatten().any(|term| crosses_namespaces(&term.pod_affinity_term))
}
