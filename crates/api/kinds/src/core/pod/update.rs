//! Validation of pod creates, updates and bindings.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{NodeAffinity, PodSpec, Toleration};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::{diff, list, text};
use kontiki_apimachinery::meta::{self, Meta};
use kontiki_apimachinery::names;
use serde_json::{Value, json};

use crate::pod_spec::annotations::Annotations;
use crate::pod_spec::{annotations, placement, validate, validate_image_whitespace, warnings};
use crate::validation::{OBJECT, SPEC, decode_new, decode_old, deep_equal};

const ANNOTATIONS: Path<'static> = Path::root("metadata.annotations");
const UPDATABLE: &str = "`spec.containers[*].image`,`spec.initContainers[*].image`,\
     `spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),\
     `spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)";

pub fn validate_create(pod: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_new_pod(&mut errors, pod);
    errors.0
}

/// Returns the errors and warnings of a new pod together, so that the spec is decoded only once.
pub fn validate_create_with_warnings(pod: &Value) -> (Vec<FieldError>, Vec<String>) {
    let mut errors = Errors::default();
    let warnings = validate_new_pod(&mut errors, pod)
        .map(|(annotations, spec)| warnings::pod(pod, &annotations, &spec));
    (errors.0, warnings.unwrap_or_default())
}

fn validate_new_pod(errors: &mut Errors, pod: &Value) -> Option<(Annotations, PodSpec)> {
    let (annotations, spec) = validate_metadata_and_spec(errors, pod, None)?;
    annotations::validate_seccomp_matches_fields(errors, &SPEC, &annotations, &spec);
    annotations::validate_app_armor_matches_fields(errors, &SPEC, &annotations, &spec);
    if !spec.ephemeral_containers.or_empty().is_empty() {
        errors.forbidden(SPEC.child("ephemeralContainers"), "cannot be set on create");
    }
    if !spec.node_name.or_empty().is_empty() && !spec.scheduling_gates.or_empty().is_empty() {
        let detail = "cannot be set until all schedulingGates have been cleared";
        errors.forbidden(SPEC.child("nodeName"), detail);
    }
    Some((annotations, spec))
}

/// Runs the checks shared by creates and updates. Returns the decoded annotations and spec, or
/// `None` if they do not decode.
pub(super) fn validate_metadata_and_spec(
    errors: &mut Errors,
    pod: &Value,
    old: Option<&Value>,
) -> Option<(Annotations, PodSpec)> {
    let spec: PodSpec = decode_new(errors, pod, old, "/spec")?;
    let annotations: Annotations = decode_new(errors, pod, old, "/metadata/annotations")?;
    annotations::validate(errors, &ANNOTATIONS, &annotations, &spec);
    let name = Meta::new(pod).name();
    validate::pod_spec(errors, &SPEC, &spec, Some(name));
    if !spec.resource_claims.or_empty().is_empty()
        && annotations.contains_key(annotations::MIRROR_ANNOTATION)
    {
        errors.forbidden(OBJECT, "static pods do not support resource claims");
    }
    if spec.service_account_name.or_empty().is_empty() {
        forbid_service_account_tokens(errors, &spec);
    }
    for (list, containers) in
        [("containers", &spec.containers[..]), ("initContainers", spec.init_containers.or_empty())]
    {
        for (path, container) in SPEC.child(list).items(containers) {
            validate_image_whitespace(errors, &path, container.image.or_empty());
        }
    }
    Some((annotations, spec))
}

/// Rejects projected service account tokens, for a pod that has no service account.
fn forbid_service_account_tokens(errors: &mut Errors, spec: &PodSpec) {
    for (path, volume) in SPEC.child("volumes").items(spec.volumes.or_empty()) {
        let projected = volume.projected.as_ref();
        let sources = projected.map_or(&[][..], |projected| projected.sources.or_empty());
        for (path, source) in path.child("projected.sources").items(sources) {
            if source.service_account_token.is_some() {
                let detail = "must not be specified when serviceAccountName is not set";
                errors.forbidden(path.child("serviceAccountToken"), detail);
            }
        }
    }
}

/// Rejects changes to immutable annotations, through any subresource.
pub(super) fn validate_immutable_annotations(errors: &mut Errors, new: &Value, old: &Value) {
    if let Some(new) = decode_new(errors, new, Some(old), "/metadata/annotations")
        && let Some(old) = decode_old(old, "/metadata/annotations")
    {
        annotations::validate_unchanged(errors, &ANNOTATIONS, &new, &old);
    }
}

/// Validates an update. Most of the spec is immutable.
pub fn validate_update(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_immutable_annotations(&mut errors, new, old);
    let Some((_, spec)) = validate_metadata_and_spec(&mut errors, new, Some(old)) else {
        return errors.0;
    };
    let Some(old_spec) = decode_old::<PodSpec>(old, "/spec") else {
        return errors.0;
    };
    for field in ["containers", "initContainers"] {
        let pointer = format!("/spec/{field}");
        if list(new, &pointer).len() != list(old, &pointer).len() {
            let detail = "pod updates may not add or remove containers";
            errors.forbidden(SPEC.child(field), detail);
            return errors.0;
        }
    }
    if !validate_active_deadline(&mut errors, &spec, &old_spec) {
        return errors.0;
    }
    validate_only_added_tolerations(&mut errors, &spec, &old_spec);
    validate_only_deleted_gates(&mut errors, &spec, &old_spec);
    validate_immutable_spec_fields(&mut errors, new, old, &spec, &old_spec);
    errors.0
}

/// The deadline may be set or shortened. Returns false if validation should stop here.
fn validate_active_deadline(errors: &mut Errors, new: &PodSpec, old: &PodSpec) -> bool {
    let path = SPEC.child("activeDeadlineSeconds");
    match (new.active_deadline_seconds, old.active_deadline_seconds) {
        (Some(new), _) if !(0..=i64::from(i32::MAX)).contains(&new) => {
            errors.invalid(path, new, "must be between 0 and 2147483647, inclusive");
            false
        }
        (Some(new), Some(old)) if old < new => {
            errors.invalid(path, new, "must be less than or equal to previous value");
            false
        }
        (None, Some(_)) => {
            let detail = "must not update from a positive integer to nil value";
            errors.invalid(path, "null", detail);
            true
        }
        _ => true,
    }
}

fn validate_only_added_tolerations(errors: &mut Errors, new: &PodSpec, old: &PodSpec) {
    /// All fields but `tolerationSeconds`, which may change.
    fn identity(toleration: &Toleration) -> [&Option<String>; 4] {
        [&toleration.key, &toleration.operator, &toleration.value, &toleration.effect]
    }
    let present: BTreeSet<_> = new.tolerations.or_empty().iter().map(identity).collect();
    let kept = old.tolerations.or_empty().iter().all(|old| present.contains(&identity(old)));
    let path = SPEC.child("tolerations");
    if kept {
        placement::validate_tolerations(errors, &path, new.tolerations.or_empty());
    } else {
        let detail = "existing toleration can not be modified except its tolerationSeconds";
        errors.forbidden(path, detail);
    }
}

fn validate_only_deleted_gates(errors: &mut Errors, new: &PodSpec, old: &PodSpec) {
    let old_gates: BTreeSet<&str> =
        old.scheduling_gates.or_empty().iter().map(|gate| gate.name.as_str()).collect();
    let gates = new.scheduling_gates.or_empty();
    for (path, gate) in SPEC.child("schedulingGates").items(gates) {
        if !old_gates.contains(gate.name.as_str()) {
            let detail =
                format!("only deletion is allowed, but found new scheduling gate '{}'", gate.name);
            errors.forbidden(path.child("name"), detail);
        }
    }
}

fn validate_immutable_spec_fields(
    errors: &mut Errors,
    new: &Value,
    old: &Value,
    new_spec: &PodSpec,
    old_spec: &PodSpec,
) {
    let new = &new["spec"];
    let old = &old["spec"];
    if deep_equal(new, old) {
        return;
    }
    let mut munged = new.clone();
    for containers in ["containers", "initContainers"] {
        for (i, container) in list(old, &format!("/{containers}")).iter().enumerate() {
            munged[containers][i]["image"] = container["image"].clone();
        }
    }
    let mut restored = vec!["activeDeadlineSeconds", "schedulingGates", "tolerations"];
    // A stored pod may have this field of Kubernetes 1.35. The schema lacks it, so every update
    // removes it.
    restored.push("workloadRef");
    if old_spec.termination_grace_period_seconds.is_some_and(|seconds| seconds < 0)
        && new_spec.termination_grace_period_seconds == Some(1)
    {
        restored.push("terminationGracePeriodSeconds");
    }
    // While a pod has scheduling gates, its node constraints may be tightened.
    let is_gated = !old_spec.scheduling_gates.or_empty().is_empty();
    if is_gated {
        validate_node_selector_only_grows(errors, new_spec, old_spec);
        restored.push("nodeSelector");
        let affinity = |spec: &PodSpec| spec.affinity.as_ref()?.node_affinity.clone();
        validate_node_affinity_only_grows(errors, affinity(new_spec), affinity(old_spec));
    }
    for field in restored {
        munged[field] = old[field].clone();
    }
    if is_gated {
        placement::copy_node_affinity(&mut munged, old);
    }
    if !deep_equal(&munged, old) {
        let diff = diff(old, &munged);
        let detail = format!("pod updates may not change fields other than {UPDATABLE}\n{diff}");
        errors.forbidden(SPEC, detail);
    }
}

fn validate_node_selector_only_grows(errors: &mut Errors, new: &PodSpec, old: &PodSpec) {
    let empty = Default::default();
    let new = new.node_selector.as_ref().unwrap_or(&empty);
    let mut old = old.node_selector.iter().flatten();
    if old.any(|(key, value)| new.get(key) != Some(value)) {
        let detail = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
        errors.invalid(SPEC.child("nodeSelector"), json!(new), detail);
    }
}

fn validate_node_affinity_only_grows(
    errors: &mut Errors,
    new: Option<NodeAffinity>,
    old: Option<NodeAffinity>,
) {
    let terms = |affinity: Option<NodeAffinity>| {
        let required = affinity?.required_during_scheduling_ignored_during_execution?;
        Some(required.node_selector_terms)
    };
    let new = terms(new).unwrap_or_default();
    let old = terms(old).unwrap_or_default();
    let path = SPEC.child(
        "affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms",
    );
    if !old.is_empty() && old.len() != new.len() {
        let detail = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        errors.invalid(path, json!(new), detail);
        return;
    }
    for (i, (new, old)) in new.iter().zip(&old).enumerate() {
        let new_labels = new.match_expressions.or_empty();
        let old_labels = old.match_expressions.or_empty();
        let new_fields = new.match_fields.or_empty();
        let old_fields = old.match_fields.or_empty();
        // A term without requirements matches nothing; adding one would widen it.
        let was_empty = old_labels.is_empty() && old_fields.is_empty();
        let is_empty = new_labels.is_empty() && new_fields.is_empty();
        let grows = new_labels.starts_with(old_labels) && new_fields.starts_with(old_fields);
        if !grows || (was_empty && !is_empty) {
            let detail = "only additions are allowed (no mutations or deletions)";
            errors.invalid(path.index(i), json!(new), detail);
        }
    }
}

pub fn validate_binding(binding: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let target = Path::root("target");
    let kind = text(binding, "/target/kind");
    if !matches!(kind, "" | "Node") {
        errors.not_supported(target.child("kind"), kind, &["Node", "<empty>"]);
    }
    let node = text(binding, "/target/name");
    errors.check_required(target.child("name"), node, names::dns1123_subdomain);
    // The labels are copied to the pod.
    errors.0.extend(meta::validate_labels(Meta::new(binding).labels(), "metadata.labels"));
    errors.0
}
