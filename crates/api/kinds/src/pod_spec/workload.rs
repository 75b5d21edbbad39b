//! Validation and table rows that workloads share: selectors, pod templates, replica counts and
//! percentages.

use k8s_openapi::api::core::v1::PodTemplateSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::{json, label_selector, names};
use kontiki_scheme::kind::Column;
use serde_json::Value;

use super::{print, validate};
use crate::validation::{SPEC, decode_field};

/// Validates a workload's `spec.selector`, and returns it if it is set.
pub fn validate_selector(errors: &mut Errors, object: &Value) -> Option<LabelSelector> {
    let path = SPEC.child("selector");
    let specified = &object["spec"]["selector"];
    if specified.is_null() {
        errors.required(path, "");
        return None;
    }
    let selector: LabelSelector = decode_field(errors, path, specified)?;
    label_selector::validate(errors, &path, Some(&selector));
    if label_selector::is_empty(&selector) {
        // Upstream says "deployment" for ReplicaSets too.
        errors.invalid(path, to_value(&selector), "empty selector is invalid for deployment");
    }
    Some(selector)
}

/// Whether a selector is so invalid that it cannot be compared with labels.
pub fn is_malformed(selector: &LabelSelector) -> bool {
    let mut errors = Errors::default();
    label_selector::validate(&mut errors, &SPEC, Some(selector));
    !errors.0.is_empty()
}

/// Validates the pod template of a Deployment or ReplicaSet.
pub fn validate_template(
    errors: &mut Errors,
    template: Option<&PodTemplateSpec>,
    selector: Option<&LabelSelector>,
) {
    if let Some(selector) = selector.filter(|selector| is_malformed(selector)) {
        errors.invalid(SPEC.child("selector"), to_value(selector), "invalid label selector");
        return;
    }
    let path = SPEC.child("template");
    let Some(template) = template else {
        errors.required(path, "");
        return;
    };
    validate_template_matches(errors, &path, template, selector);
    validate::template(errors, &path, template);
    validate_always_running(errors, &path, template, "ReplicaSet");
}

/// Requires a template whose pods run until they are deleted. `kind` is only used in the message.
pub fn validate_always_running(
    errors: &mut Errors,
    path: &Path<'_>,
    template: &PodTemplateSpec,
    kind: &str,
) {
    let Some(spec) = &template.spec else { return };
    if spec.restart_policy.or_empty() != "Always" {
        let path = path.child("spec.restartPolicy");
        errors.not_supported(path, spec.restart_policy.or_empty(), &["Always"]);
    }
    if spec.active_deadline_seconds.is_some() {
        let detail = format!("activeDeadlineSeconds in {kind} is not Supported");
        errors.forbidden(path.child("spec.activeDeadlineSeconds"), detail);
    }
}

/// The number in a percentage such as `25%`.
pub fn parse_percent(value: &IntOrString) -> Option<u64> {
    let IntOrString::String(text) = value else {
        return None;
    };
    text.strip_suffix('%')?.parse().ok()
}

/// Whether `value` is `0` or `0%`. As upstream, a string that is no number counts as 0.
pub fn is_zero(value: &IntOrString) -> bool {
    match value {
        IntOrString::Int(number) => *number == 0,
        IntOrString::String(text) => {
            let number = text.strip_suffix('%').unwrap_or(text);
            number.parse::<i64>().unwrap_or_default() == 0
        }
    }
}

/// Requires a non-negative integer or a percentage.
pub fn validate_int_or_percent(errors: &mut Errors, path: Path<'_>, value: &IntOrString) {
    match value {
        IntOrString::Int(number) => errors.nonnegative(path, *number),
        IntOrString::String(text) => errors.check(path, text, names::percent),
    }
}

pub fn validate_at_most_100_percent(errors: &mut Errors, path: Path<'_>, value: &IntOrString) {
    if parse_percent(value).is_some_and(|percent| percent > 100) {
        errors.invalid(path, to_value(value), "must not be greater than 100%");
    }
}

/// `status.collisionCount` must not decrease.
pub fn validate_collision_count(errors: &mut Errors, new: &Value, old: &Value) {
    let collisions = |object: &Value| object.pointer("/status/collisionCount")?.as_i64();
    if collisions(old).is_some_and(|old| collisions(new).is_none_or(|new| new < old)) {
        let path = Path::root("status.collisionCount");
        let detail = "cannot be decremented";
        errors.invalid(path, collisions(new).unwrap_or_default(), detail);
    }
}

/// The selector must match the template's labels. A missing selector matches nothing, and a
/// malformed one has its own errors.
pub fn validate_template_matches(
    errors: &mut Errors,
    path: &Path<'_>,
    template: &PodTemplateSpec,
    selector: Option<&LabelSelector>,
) {
    let labels = template.metadata.as_ref().and_then(|metadata| metadata.labels.as_ref());
    if !selector
        .is_some_and(|selector| label_selector::matches(selector, labels) || is_malformed(selector))
    {
        let detail = "`selector` does not match template `labels`";
        errors.invalid(path.child("metadata.labels"), to_value(&labels), detail);
    }
}

/// Validates the counts of a status. None may be negative, and those in `within_replicas` may not
/// exceed `replicas`.
pub fn validate_counts(
    errors: &mut Errors,
    object: &Value,
    within_replicas: &[&str],
    others: &[&str],
) {
    let status = Path::root("status");
    let count = |field: &str| json::int(object, &format!("/status/{field}"));
    errors.nonnegative(status.child("replicas"), count("replicas"));
    for field in within_replicas.iter().chain(others) {
        errors.nonnegative(status.child(field), count(field));
    }
    for field in within_replicas {
        if count(field) > count("replicas") {
            let detail = "cannot be greater than status.replicas";
            errors.invalid(status.child(field), count(field), detail);
        }
    }
    if count("availableReplicas") > count("readyReplicas") {
        let path = status.child("availableReplicas");
        let detail = "cannot be greater than readyReplicas";
        errors.invalid(path, count("availableReplicas"), detail);
    }
}

/// The fields that the table cells of workloads with a `spec.template` read.
pub const ROW_FIELDS: &[&str] = &[
    "metadata.deletionTimestamp",
    "spec.completions",
    "spec.parallelism",
    "spec.replicas",
    "spec.selector",
    "spec.template.spec.containers.image",
    "spec.template.spec.containers.name",
    "spec.template.spec.nodeSelector",
    "status",
];

/// The table columns of ReplicaSet and ReplicationController.
pub const COLUMNS: &[Column] = &[
    Column::NAME,
    Column::integer("Desired", "The number of desired pods."),
    Column::integer("Current", "The most recently observed number of pods."),
    Column::integer("Ready", "The number of pods that are ready."),
    Column::AGE,
    print::CONTAINERS,
    print::IMAGES,
    Column::wide_text("Selector", "Label selector for pods."),
];

/// The cells for [`COLUMNS`], with an already formatted `selector`.
pub fn row(object: &Value, selector: String) -> Vec<Value> {
    let [names, images] = print::container_cells(object, "/spec/template");
    vec![
        json::int(object, "/spec/replicas").into(),
        json::int(object, "/status/replicas").into(),
        json::int(object, "/status/readyReplicas").into(),
        names,
        images,
        selector.into(),
    ]
}

/// The selectable fields of ReplicaSet and ReplicationController.
pub fn fields(object: &Value) -> Vec<(&'static str, String)> {
    let replicas = json::int(object, "/status/replicas");
    vec![("status.replicas", replicas.to_string())]
}

/// Validates the status of a ReplicaSet or ReplicationController. `others` are further counts that
/// must not be negative.
pub fn validate_status(status: &Value, others: &[&'static str]) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let counted = ["fullyLabeledReplicas", "readyReplicas", "availableReplicas"];
    validate_counts(&mut errors, status, &counted, others);
    errors.0
}
