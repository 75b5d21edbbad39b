//! Validation of a pod as a whole: on create, on update, and of a binding.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{NodeAffinity, PodSpec, Toleration};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, Given, Path};
use kontiki_apimachinery::json::{difference, find, list, same, text, typed};
use kontiki_apimachinery::meta::Meta;
use serde_json::{Value, json};

use crate::pod_spec::annotations::Annotations;
use crate::pod_spec::{annotations, image_padding, placement, validate, warnings};

const SPEC: Path<'static> = Path::root("spec");
const ANNOTATIONS: Path<'static> = Path::root("metadata.annotations");
const UPDATABLE: &str = "`spec.containers[*].image`,`spec.initContainers[*].image`,\
     `spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),\
     `spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

/// Rules of a new pod.
pub fn validate_create(pod: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    new_pod(&mut errors, pod);
    errors.0
}

/// Rules of a new pod and warnings of it, by one spec: a tree takes long to read.
pub fn examine(pod: &Value) -> (Vec<FieldError>, Vec<String>) {
    let mut errors = Errors::default();
    let (annotations, spec) = new_pod(&mut errors, pod);
    (errors.0, warnings::pod(pod, &annotations, &spec))
}

fn new_pod(errors: &mut Errors, pod: &Value) -> (Annotations, PodSpec) {
    let (annotations, spec) = metadata_and_spec(errors, pod);
    annotations::same_app_armor(errors, &SPEC, &annotations, &spec);
    if !spec.ephemeral_containers.given().is_empty() {
        errors.forbidden(SPEC.child("ephemeralContainers"), "cannot be set on create");
    }
    if !spec.node_name.given().is_empty() && !spec.scheduling_gates.given().is_empty() {
        let detail = "cannot be set until all schedulingGates have been cleared";
        errors.forbidden(SPEC.child("nodeName"), detail);
    }
    (annotations, spec)
}

/// Checks what the rules of all pods are about, and answers it as it was read.
pub(super) fn metadata_and_spec(errors: &mut Errors, pod: &Value) -> (Annotations, PodSpec) {
    let spec: PodSpec = typed(pod.get("spec"));
    let annotations: Annotations = typed(find(pod, "/metadata/annotations"));
    annotations::validate(errors, &ANNOTATIONS, &annotations, &spec);
    let name = Meta::of(pod).name();
    validate::pod_spec(errors, &SPEC, &spec, Some(name));
    if spec.service_account_name.given().is_empty() {
        tokens_of_nobody(errors, &spec);
    }
    for (list, containers) in [
        ("containers", &spec.containers[..]),
        ("initContainers", spec.init_containers.given()),
    ] {
        let at = SPEC.child(list);
        for (i, container) in containers.iter().enumerate() {
            image_padding(errors, &at.index(i), container.image.given());
        }
    }
    (annotations, spec)
}

/// A token is an account's.
fn tokens_of_nobody(errors: &mut Errors, spec: &PodSpec) {
    let list = SPEC.child("volumes");
    for (i, volume) in spec.volumes.given().iter().enumerate() {
        let volume_at = list.index(i);
        let sources_at = volume_at.child("projected.sources");
        let projected = volume.projected.as_ref();
        let sources = projected.map_or(&[][..], |projected| projected.sources.given());
        for (i, _) in (sources.iter().enumerate())
            .filter(|(_, source)| source.service_account_token.is_some())
        {
            let item = sources_at.index(i);
            let detail = "must not be specified when serviceAccountName is not set";
            errors.forbidden(item.child("serviceAccountToken"), detail);
        }
    }
}

/// Annotations that stay as they are, whatever of the pod is updated.
pub(super) fn fixed_annotations(errors: &mut Errors, new: &Value, old: &Value) {
    let of = |pod: &Value| typed(find(pod, "/metadata/annotations"));
    annotations::unchanged(errors, &ANNOTATIONS, &of(new), &of(old));
}

/// Rules of a changed pod: all but a few fields are fixed.
pub fn validate_update(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    fixed_annotations(&mut errors, new, old);
    let (_, spec) = metadata_and_spec(&mut errors, new);
    let old_spec: PodSpec = typed(old.get("spec"));
    for (list, new, old) in [
        (
            "containers",
            spec.containers.len(),
            old_spec.containers.len(),
        ),
        (
            "initContainers",
            spec.init_containers.given().len(),
            old_spec.init_containers.given().len(),
        ),
    ] {
        if new != old {
            errors.forbidden(
                SPEC.child(list),
                "pod updates may not add or remove containers",
            );
            return errors.0;
        }
    }
    if !active_deadline(&mut errors, &spec, &old_spec) {
        return errors.0;
    }
    only_added_tolerations(&mut errors, &spec, &old_spec);
    only_deleted_gates(&mut errors, &spec, &old_spec);
    rest_is_unchanged(&mut errors, new, old, &spec, &old_spec);
    errors.0
}

/// A deadline may be set and shortened; false when the rest need not be looked at.
fn active_deadline(errors: &mut Errors, new: &PodSpec, old: &PodSpec) -> bool {
    let at = SPEC.child("activeDeadlineSeconds");
    match (new.active_deadline_seconds, old.active_deadline_seconds) {
        (Some(new), _) if !(0..=i64::from(i32::MAX)).contains(&new) => {
            errors.invalid(at, new, "must be between 0 and 2147483647, inclusive");
            false
        }
        (Some(new), Some(old)) if old < new => {
            errors.invalid(at, new, "must be less than or equal to previous value");
            false
        }
        (None, Some(_)) => {
            let detail = "must not update from a positive integer to nil value";
            errors.invalid(at, "null", detail);
            true
        }
        _ => true,
    }
}

fn only_added_tolerations(errors: &mut Errors, new: &PodSpec, old: &PodSpec) {
    /// All fields but `tolerationSeconds`, which may change.
    fn identity(it: &Toleration) -> [&Option<String>; 4] {
        [&it.key, &it.operator, &it.value, &it.effect]
    }
    let present: BTreeSet<_> = new.tolerations.given().iter().map(identity).collect();
    let kept = (old.tolerations.given().iter()).all(|old| present.contains(&identity(old)));
    let at = SPEC.child("tolerations");
    if kept {
        placement::tolerations(errors, &at, new.tolerations.given());
    } else {
        let detail = "existing toleration can not be modified except its tolerationSeconds";
        errors.forbidden(at, detail);
    }
}

fn only_deleted_gates(errors: &mut Errors, new: &PodSpec, old: &PodSpec) {
    let known: BTreeSet<&str> = old
        .scheduling_gates
        .given()
        .iter()
        .map(|gate| gate.name.as_str())
        .collect();
    let list = SPEC.child("schedulingGates");
    for (i, gate) in new.scheduling_gates.given().iter().enumerate() {
        if !known.contains(gate.name.as_str()) {
            let detail = format!(
                "only deletion is allowed, but found new scheduling gate '{}'",
                gate.name
            );
            errors.forbidden(list.index(i).child("name"), detail);
        }
    }
}

fn rest_is_unchanged(
    errors: &mut Errors,
    new: &Value,
    old: &Value,
    new_spec: &PodSpec,
    old_spec: &PodSpec,
) {
    let (new, old) = (&new["spec"], &old["spec"]);
    if same(new, old) {
        return;
    }
    let mut munged = new.clone();
    for containers in ["containers", "initContainers"] {
        for (i, container) in list(old, &format!("/{containers}")).iter().enumerate() {
            munged[containers][i]["image"] = container["image"].clone();
        }
    }
    let mut restored = vec!["activeDeadlineSeconds", "schedulingGates", "tolerations"];
    if old_spec
        .termination_grace_period_seconds
        .is_some_and(|seconds| seconds < 0)
        && new_spec.termination_grace_period_seconds == Some(1)
    {
        restored.push("terminationGracePeriodSeconds");
    }
    // Until its gates are gone a pod may still be steered to fewer nodes.
    let mut restore_affinity = false;
    if !old_spec.scheduling_gates.given().is_empty() {
        node_selector_grows(errors, new_spec, old_spec);
        restored.push("nodeSelector");
        let affinity = |spec: &PodSpec| spec.affinity.as_ref()?.node_affinity.clone();
        node_affinity_grows(errors, affinity(new_spec), affinity(old_spec));
        restore_affinity = true;
    }
    for field in restored {
        munged[field] = old[field].clone();
    }
    if restore_affinity {
        let node_affinity = old["affinity"]["nodeAffinity"].clone();
        if !munged["affinity"].is_null() || !node_affinity.is_null() {
            munged["affinity"]["nodeAffinity"] = node_affinity;
        }
    }
    if !same(&munged, old) {
        let diff = difference(old, &munged);
        let detail = format!("pod updates may not change fields other than {UPDATABLE}\n{diff}");
        errors.forbidden(SPEC, detail);
    }
}

fn node_selector_grows(errors: &mut Errors, new: &PodSpec, old: &PodSpec) {
    let none = Default::default();
    let new = new.node_selector.as_ref().unwrap_or(&none);
    if old
        .node_selector
        .iter()
        .flatten()
        .any(|(key, value)| new.get(key) != Some(value))
    {
        let detail = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
        errors.invalid(SPEC.child("nodeSelector"), json!(new), detail);
    }
}

fn node_affinity_grows(errors: &mut Errors, new: Option<NodeAffinity>, old: Option<NodeAffinity>) {
    let terms = |affinity: Option<NodeAffinity>| {
        let required = affinity?.required_during_scheduling_ignored_during_execution?;
        Some(required.node_selector_terms)
    };
    let (new, old) = (
        terms(new).unwrap_or_default(),
        terms(old).unwrap_or_default(),
    );
    let at = SPEC.child(
        "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms",
    );
    if !old.is_empty() && old.len() != new.len() {
        let detail = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        return errors.invalid(at, json!(new), detail);
    }
    for (i, (new, old)) in new.iter().zip(&old).enumerate() {
        let (new_labels, old_labels) =
            (new.match_expressions.given(), old.match_expressions.given());
        let (new_fields, old_fields) = (new.match_fields.given(), old.match_fields.given());
        // A term without requirements matches nothing; adding one would widen it.
        let was_empty = old_labels.is_empty() && old_fields.is_empty();
        let is_empty = new_labels.is_empty() && new_fields.is_empty();
        let grows = new_labels.starts_with(old_labels) && new_fields.starts_with(old_fields);
        if !grows || (was_empty && !is_empty) {
            let detail = "only additions are allowed (no mutations or deletions)";
            errors.invalid(at.index(i), json!(new), detail);
        }
    }
}

/// Rules of a Binding, which assigns a pod to a node.
pub fn validate_binding(binding: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let target = Path::root("target");
    let kind = text(binding, "/target/kind");
    if !matches!(kind, "" | "Node") {
        errors.not_supported(target.child("kind"), kind, &["Node", "<empty>"]);
    }
    if text(binding, "/target/name").is_empty() {
        errors.required(target.child("name"), "");
    }
    errors.0
}
