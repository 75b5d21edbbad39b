//! Validation of the spec of a Job or of a CronJob's job template (upstream
//! `pkg/apis/batch/validation`).

use std::collections::BTreeMap;

use k8s_openapi::api::batch::v1::JobSpec;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::json::{int, list, semantic_eq};
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::{label_selector, names};
use serde_json::Value;

use super::{
    CONTROLLER_UID_LABEL, JOB_NAME_LABEL, LEGACY_CONTROLLER_UID_LABEL, LEGACY_JOB_NAME_LABEL,
    policies,
};
use crate::pod_spec::workload::{is_malformed, validate_template_matches};
use crate::pod_spec::{placement, validate as pod_validation};
use crate::validation::{SPEC, decode_new, validate_immutable, validate_immutable_in_spec};

const MAX_INDEXED_PARALLELISM: i32 = 100_000;
const MAX_FAILED_INDEXES: i32 = 100_000;
const COMPLETIONS_SOFT_LIMIT: i32 = 100_000;
const HIGH_COMPLETIONS_LIMIT: i32 = 10_000;

pub fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<JobSpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    let meta = Meta::new(new);
    validate_generated_selector(&mut errors, &spec, meta);
    validate_spec_with_selector(&mut errors, &spec);
    if is_indexed(&spec)
        && let Some(completions) = spec.completions.filter(|n| *n > 0)
    {
        let host = format!("{}-{}", meta.name(), completions - 1);
        if !names::dns1123_label(&host).is_empty() {
            let detail = format!("will not able to create pod with invalid DNS label: {host}");
            errors.invalid(Path::root("metadata.name"), meta.name(), detail);
        }
    }
    if let Some(old) = old {
        validate_update(&mut errors, new, old, &spec);
    }
    errors.0
}

pub fn is_indexed(spec: &JobSpec) -> bool {
    spec.completion_mode.or_empty() == "Indexed"
}

/// Unless `manualSelector` is set, the template must carry the labels that make the selector
/// unique.
fn validate_generated_selector(errors: &mut Errors, spec: &JobSpec, meta: Meta<'_>) {
    if spec.manual_selector == Some(true) {
        return;
    }
    let Some(selector) = &spec.selector else {
        return;
    };
    if meta.uid().is_empty() {
        errors.required(Path::root("metadata.uid"), "");
    }
    let expected = BTreeMap::from([
        (LEGACY_CONTROLLER_UID_LABEL.to_owned(), meta.uid().to_owned()),
        (LEGACY_JOB_NAME_LABEL.to_owned(), meta.name().to_owned()),
        (CONTROLLER_UID_LABEL.to_owned(), meta.uid().to_owned()),
        (JOB_NAME_LABEL.to_owned(), meta.name().to_owned()),
    ]);
    let labels = spec.template.metadata.as_ref().and_then(|metadata| metadata.labels.as_ref());
    let path = SPEC.child("template.metadata.labels");
    for (label, value) in &expected {
        let detail = format!("must be '{value}'");
        match labels.and_then(|labels| labels.get(label)) {
            None => errors.required(path.key(label), detail),
            Some(item) if item != value => {
                errors.invalid(path.key(label), to_value(&labels), detail);
            }
            Some(_) => {}
        }
    }
    if !label_selector::matches(selector, Some(&expected)) && !is_malformed(selector) {
        let detail = "`selector` not auto-generated";
        errors.invalid(SPEC.child("selector"), to_value(selector), detail);
    }
}

fn validate_spec_with_selector(errors: &mut Errors, spec: &JobSpec) {
    validate_common_fields(errors, &SPEC, spec);
    match &spec.selector {
        None => errors.required(SPEC.child("selector"), ""),
        selector => label_selector::validate(errors, &SPEC.child("selector"), selector.as_ref()),
    }
    let path = SPEC.child("template");
    validate_template_matches(errors, &path, &spec.template, spec.selector.as_ref());
}

/// Validates the Job spec of a CronJob. `path` is that of the job template.
pub fn validate_template_spec(errors: &mut Errors, path: &Path<'_>, spec: &JobSpec) {
    let path = path.child("spec");
    validate_common_fields(errors, &path, spec);
    if let Some(selector) = &spec.selector {
        let detail = "`selector` will be auto-generated";
        errors.invalid(path.child("selector"), to_value(selector), detail);
    }
    if spec.manual_selector == Some(true) {
        errors.not_supported(path.child("manualSelector"), true, &["nil", "false"]);
    }
}

fn validate_common_fields(errors: &mut Errors, path: &Path<'_>, spec: &JobSpec) {
    errors.nonnegative_if_set(path.child("parallelism"), spec.parallelism);
    errors.nonnegative_if_set(path.child("completions"), spec.completions);
    errors.nonnegative_if_set(path.child("activeDeadlineSeconds"), spec.active_deadline_seconds);
    errors.nonnegative_if_set(path.child("backoffLimit"), spec.backoff_limit);
    errors
        .nonnegative_if_set(path.child("ttlSecondsAfterFinished"), spec.ttl_seconds_after_finished);
    errors.nonnegative_if_set(path.child("backoffLimitPerIndex"), spec.backoff_limit_per_index);
    errors.nonnegative_if_set(path.child("maxFailedIndexes"), spec.max_failed_indexes);
    if spec.max_failed_indexes.is_some() && spec.backoff_limit_per_index.is_none() {
        let detail = "when maxFailedIndexes is specified";
        errors.required(path.child("backoffLimitPerIndex"), detail);
    }
    validate_managed_by(errors, path.child("managedBy"), spec.managed_by.as_deref());
    let mode = spec.completion_mode.as_deref();
    let supported = &["NonIndexed", "Indexed"];
    errors.one_of_if_set(path.child("completionMode"), mode, supported);
    if is_indexed(spec) {
        validate_indexed(errors, path, spec);
    } else if matches!(mode, None | Some("NonIndexed")) {
        for (field, limit) in [
            ("backoffLimitPerIndex", spec.backoff_limit_per_index),
            ("maxFailedIndexes", spec.max_failed_indexes),
        ] {
            if let Some(limit) = limit {
                errors.invalid(path.child(field), limit, "requires indexed completion mode");
            }
        }
    }
    policies::validate(errors, path, spec);
    pod_validation::template(errors, &path.child("template"), &spec.template);
    validate_restart_policy(errors, path.child("template.spec.restartPolicy"), spec);
}

fn validate_managed_by(errors: &mut Errors, field_path: Path<'_>, manager: Option<&str>) {
    let Some(manager) = manager else { return };
    if manager.is_empty() {
        errors.required(field_path, "");
    } else {
        names::validate_domain_prefixed_path(errors, field_path, manager);
    }
    if manager.len() > 63 {
        errors.too_long(field_path, 63);
    }
}

fn validate_indexed(errors: &mut Errors, path: &Path<'_>, spec: &JobSpec) {
    let Some(completions) = spec.completions else {
        errors.required(path.child("completions"), "when completion mode is Indexed");
        return;
    };
    if let Some(n) = spec.parallelism.filter(|n| *n > MAX_INDEXED_PARALLELISM) {
        let detail = format!(
            "must be less than or equal to {MAX_INDEXED_PARALLELISM} when completion mode is Indexed"
        );
        errors.invalid(path.child("parallelism"), n, detail);
    }
    let failed_path = path.child("maxFailedIndexes");
    if let Some(n) = spec.max_failed_indexes {
        if n > completions {
            errors.invalid(failed_path, n, "must be less than or equal to completions");
        }
        if n > MAX_FAILED_INDEXES {
            let detail = format!("must be less than or equal to {MAX_FAILED_INDEXES}");
            errors.invalid(failed_path, n, detail);
        }
    }
    if completions <= COMPLETIONS_SOFT_LIMIT || spec.backoff_limit_per_index.is_none() {
        return;
    }
    if spec.max_failed_indexes.is_none() {
        let detail =
            format!("must be specified when completions is above {COMPLETIONS_SOFT_LIMIT}");
        errors.required(failed_path, detail);
    }
    for (field, value) in
        [("parallelism", spec.parallelism), ("maxFailedIndexes", spec.max_failed_indexes)]
    {
        if let Some(n) = value.filter(|n| *n > HIGH_COMPLETIONS_LIMIT) {
            let detail = format!(
                "must be less than or equal to {HIGH_COMPLETIONS_LIMIT} when completions are above \
                 {COMPLETIONS_SOFT_LIMIT} and used with backoff limit per index"
            );
            errors.invalid(path.child(field), n, detail);
        }
    }
}

fn validate_restart_policy(errors: &mut Errors, path: Path<'_>, spec: &JobSpec) {
    let pod = spec.template.spec.as_ref();
    match pod.map_or("", |pod| pod.restart_policy.or_empty()) {
        "" | "Always" => errors.required(path, "valid values: \"OnFailure\", \"Never\""),
        "OnFailure" if spec.pod_failure_policy.is_some() => {
            let detail = "only \"Never\" is supported when podFailurePolicy is specified";
            errors.invalid(path, "OnFailure", detail);
        }
        policy => errors.one_of_if_set(path, Some(policy), &["OnFailure", "Never"]),
    }
}

/// Rejects changes to immutable fields.
fn validate_update(errors: &mut Errors, new: &Value, old: &Value, spec: &JobSpec) {
    let part = |object: &Value, field: &str| object["spec"][field].clone();
    let completions_path = SPEC.child("completions");
    let completions = part(new, "completions");
    let old_completions = part(old, "completions");
    if !is_indexed(spec) {
        validate_immutable(errors, completions_path, &completions, &old_completions);
    } else if !semantic_eq(&completions, &old_completions)
        && !completions.is_null()
        && spec.completions != spec.parallelism
    {
        let detail = "can only be modified in tandem with spec.parallelism";
        errors.invalid(completions_path, completions, detail);
    }
    validate_immutable_in_spec(errors, new, old, "selector");
    validate_template_unchanged(errors, new, old);
    for field in
        ["completionMode", "podFailurePolicy", "backoffLimitPerIndex", "managedBy", "successPolicy"]
    {
        validate_immutable_in_spec(errors, new, old, field);
    }
}

/// The template is immutable, except for the scheduling directives and the resources while the Job
/// is suspended and has no pods.
fn validate_template_unchanged(errors: &mut Errors, new: &Value, old: &Value) {
    let template = |object: &Value| object["spec"]["template"].clone();
    let new_template = template(new);
    let mut old_template = template(old);
    let is_suspension =
        |condition: &Value| condition["type"] == "Suspended" && condition["status"] == "True";
    let is_idle = old["status"]["startTime"].is_null()
        || list(old, "/status/conditions").iter().any(is_suspension);
    if old["spec"]["suspend"] == true && is_idle && int(old, "/status/active") == 0 {
        for field in ["nodeSelector", "tolerations", "schedulingGates"] {
            old_template["spec"][field] = new_template["spec"][field].clone();
        }
        for field in ["annotations", "labels"] {
            old_template["metadata"][field] = new_template["metadata"][field].clone();
        }
        placement::copy_node_affinity(&mut old_template["spec"], &new_template["spec"]);
        for field in ["containers", "initContainers"] {
            let old = old_template["spec"][field].as_array_mut().into_iter().flatten();
            for (old, new) in old.zip(list(&new_template["spec"][field], "")) {
                old["resources"] = new["resources"].clone();
            }
        }
    }
    validate_immutable(errors, SPEC.child("template"), &new_template, &old_template);
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::KIND;
    use super::*;
    use crate::testing::texts;

    fn job() -> Value {
        let mut job = json!({
            "metadata": {"name": "once", "namespace": "default", "uid": "u1"},
            "spec": {"suspend": true, "template": {"spec": {
                "restartPolicy": "Never",
                "containers": [{"name": "a", "image": "busybox:1"}],
            }}},
        });
        KIND.default(&mut job);
        KIND.prepare_create(&mut job);
        job
    }

    fn errors_for(new: &Value, old: Option<&Value>) -> Vec<String> {
        texts(&validate(new, old))
    }

    #[test]
    #[rustfmt::skip]
    fn validation_errors_match_upstream() {
        for (field, value, expected) in [
            ("/template/spec/restartPolicy", json!("Always"),
             "spec.template.spec.restartPolicy: Required value: valid values: \"OnFailure\", \
              \"Never\""),
            ("/completionMode", json!("Both"),
             "spec.completionMode: Unsupported value: \"Both\": \
              supported values: \"NonIndexed\", \"Indexed\""),
            ("/template/metadata/labels/job-name", json!("other"),
             "spec.template.metadata.labels[job-name]: Invalid value: {\"batch.kubernetes.io/\
              controller-uid\":\"u1\",\"batch.kubernetes.io/job-name\":\"once\",\
              \"controller-uid\":\"u1\",\"job-name\":\"other\"}: must be 'once'"),
        ] {
            let mut job = job();
            *job.pointer_mut(&format!("/spec{field}")).unwrap() = value;
            assert_eq!(errors_for(&job, None)[0], expected);
        }
    }

    #[test]
    fn template_is_mutable_only_before_the_job_starts() {
        let old = job();
        let mut new = old.clone();
        new["spec"]["parallelism"] = json!(3);
        new["spec"]["template"]["spec"]["nodeSelector"] = json!({"disk": "ssd"});
        assert_eq!(errors_for(&new, Some(&old)), [""; 0]);
        let mut started = old.clone();
        started["spec"]["suspend"] = json!(false);
        let errors = errors_for(&new, Some(&started));
        assert!(errors[0].starts_with("spec.template: Invalid value: "), "{errors:?}");
        assert!(errors[0].ends_with(": field is immutable"));
    }
}
