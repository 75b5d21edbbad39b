//! Job: defaults, the generated selector, and table columns.

mod policies;
mod status;
mod validate;

use k8s_openapi::api::batch::v1::{Job, JobStatus};
use kontiki_apimachinery::json::{
    Fields, child_mut, decode, default_if_empty, default_if_null, ensure_object, int, items_mut,
    object_mut, text,
};
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::{label_selector, names, time};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use serde_json::{Value, json};

pub(crate) use self::validate::validate_template_spec;
use crate::pod_spec;
use crate::pod_spec::{defaults, print, workload};
use crate::validation::invalid_row;

/// Label with the UID of the Job that owns a pod. Generated selectors match on it.
pub const CONTROLLER_UID_LABEL: &str = "batch.kubernetes.io/controller-uid";
/// Label with the name of the Job that owns a pod.
pub const JOB_NAME_LABEL: &str = "batch.kubernetes.io/job-name";
/// The unprefixed predecessor of [`CONTROLLER_UID_LABEL`].
pub const LEGACY_CONTROLLER_UID_LABEL: &str = "controller-uid";
/// The unprefixed predecessor of [`JOB_NAME_LABEL`].
pub const LEGACY_JOB_NAME_LABEL: &str = "job-name";

/// If a Job exceeds both thresholds, its index ranges may not fit into the status.
const COMPLETIONS_WARNING_THRESHOLD: i64 = 100_000;
const PARALLELISM_WARNING_THRESHOLD: i64 = 10_000;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "job",
    categories: &["all"],
    subresources: &[Subresource::Status],
    columns: COLUMNS,
    row_fields: workload::ROW_FIELDS,
    selectable: &["status.successful"],
    has_generation: true,
    // Upstream's default, which predates `propagationPolicy`.
    orphans_dependents: true,
    deletion_warning: Some(
        "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to \
         remove them or set propagationPolicy=Orphan to suppress this warning",
    ),
    hooks: Hooks {
        default,
        prepare_create,
        validate: validate::validate,
        validate_status: status::validate,
        warnings,
        row,
        fields: |job| vec![("status.successful", int(job, "/status/succeeded").to_string())],
        ..Hooks::NONE
    },
    ..BuiltIn::new::<Job>()
});

const COLUMNS: &[Column] = &[
    Column::NAME,
    Column::text("Status", "Status of the job."),
    Column::text("Completions", "The number of succeeded and desired pods."),
    Column::text("Duration", "Time required to complete the job."),
    Column::AGE,
    print::CONTAINERS,
    print::IMAGES,
    Column::wide_text("Selector", "Label query over pods that should match the pod count."),
];

fn default(job: &mut Value) {
    let object = object_mut(job);
    let spec = ensure_object(object, "spec");
    if spec.get("completions").is_none_or(Value::is_null)
        && spec.get("parallelism").is_none_or(Value::is_null)
    {
        default_if_null(spec, "completions", 1);
    }
    default_if_null(spec, "parallelism", 1);
    let per_index = spec.get("backoffLimitPerIndex").is_some_and(|limit| !limit.is_null());
    default_if_null(spec, "backoffLimit", if per_index { i32::MAX } else { 6 });
    default_if_null(spec, "completionMode", "NonIndexed");
    default_if_null(spec, "suspend", false);
    default_if_null(spec, "manualSelector", false);
    let has_failure_policy = spec.get("podFailurePolicy").is_some_and(|policy| !policy.is_null());
    let replacement = if has_failure_policy { "Failed" } else { "TerminatingOrFailed" };
    default_if_null(spec, "podReplacementPolicy", replacement);
    default_pod_failure_policy(spec);
    let template = spec.get("template").and_then(|template| template.pointer("/metadata/labels"));
    let labels = template.cloned().unwrap_or_default();
    // A Job whose selector has yet to be generated inherits the template's labels later, in
    // `prepare_create`, together with the generated labels.
    let awaits_selector = spec.get("manualSelector") != Some(&Value::Bool(true))
        && spec
            .get("selector")
            .is_none_or(|selector| selector["matchLabels"][CONTROLLER_UID_LABEL].is_null());
    let metadata = ensure_object(object, "metadata");
    let unlabelled = match metadata.get("labels") {
        Some(Value::Object(labels)) => labels.is_empty(),
        _ => true,
    };
    if unlabelled && !awaits_selector && !labels.is_null() {
        metadata.insert("labels".to_owned(), labels);
    }
    defaults::workload_template(job);
    crate::disabled::remove_from(job, &["spec", "scheduling"]);
}

/// Defaults the `status` of each `onPodConditions` pattern to `True`.
pub(crate) fn default_pod_failure_policy(spec: &mut Fields) {
    let Some(policy) = child_mut(spec, "podFailurePolicy") else {
        return;
    };
    for rule in items_mut(policy, "rules") {
        for pattern in items_mut(rule, "onPodConditions") {
            default_if_empty(pattern, "status", "True");
        }
    }
}

/// Generates the selector of a new Job and the matching pod labels. The UID must already be set.
fn prepare_create(job: &mut Value) {
    if job.pointer("/spec/manualSelector") == Some(&Value::Bool(true)) {
        return;
    }
    let meta = Meta::new(job);
    let uid = meta.uid().to_owned();
    let name = meta.name().to_owned();
    let unlabelled = meta.labels().next().is_none();
    let spec = ensure_object(object_mut(job), "spec");
    let labels =
        ensure_object(ensure_object(ensure_object(spec, "template"), "metadata"), "labels");
    let has_own_labels = !labels.is_empty();
    for (label, value) in [
        (LEGACY_JOB_NAME_LABEL, &name),
        (JOB_NAME_LABEL, &name),
        (LEGACY_CONTROLLER_UID_LABEL, &uid),
        (CONTROLLER_UID_LABEL, &uid),
    ] {
        // Existing labels are kept. If they have another value, validation fails.
        labels.entry(label).or_insert_with(|| json!(value));
    }
    let labels = Value::Object(labels.clone());
    let match_labels = ensure_object(ensure_object(spec, "selector"), "matchLabels");
    match_labels.entry(CONTROLLER_UID_LABEL).or_insert_with(|| json!(uid));
    // A Job without labels inherits those of its pods, so that one selector finds both. If all of
    // these labels are generated, upstream copies them only after validation, so a name that is no
    // valid label value must not cause an error in them.
    if unlabelled && (has_own_labels || names::label_value(&name).is_empty()) {
        ensure_object(object_mut(job), "metadata").insert("labels".to_owned(), labels);
    }
}

fn warnings(new: &Value, old: Option<&Value>) -> Vec<String> {
    let mut warnings = pod_spec::warnings::workload(new, old, "spec.template");
    let is_indexed = text(new, "/spec/completionMode") == "Indexed";
    if is_indexed
        && int(new, "/spec/completions") > COMPLETIONS_WARNING_THRESHOLD
        && int(new, "/spec/parallelism") > PARALLELISM_WARNING_THRESHOLD
    {
        let warning = "spec: In Indexed Jobs with a number of completions higher than 10^5 and a parallelism \
                       higher than 10^4, Kubernetes might not be able to track completedIndexes when a \
                       big number of indexes fail";
        warnings.push(warning.to_owned());
    }
    warnings
}

fn row(job: &Value, now_unix_ms: u64) -> Vec<Value> {
    let Ok(status) = decode::<JobStatus>(job.get("status")) else {
        return invalid_row(&KIND);
    };
    let [names, images] = print::container_cells(job, "/spec/template");
    let succeeded = status.succeeded.unwrap_or_default();
    let completions = match job.pointer("/spec/completions").and_then(Value::as_i64) {
        Some(completions) => format!("{succeeded}/{completions}"),
        None => match int(job, "/spec/parallelism") {
            parallelism @ 2.. => format!("{succeeded}/1 of {parallelism}"),
            _ => format!("{succeeded}/1"),
        },
    };
    let start = status.start_time.as_ref().map(time::unix_ms);
    let end = status.completion_time.as_ref().map_or(now_unix_ms, time::unix_ms);
    let duration = start.map_or_else(String::new, |start| time::human_since(start, end));
    vec![
        state(job, &status).into(),
        completions.into(),
        duration.into(),
        names,
        images,
        label_selector::format_at(job, "/spec/selector").into(),
    ]
}

fn state(job: &Value, status: &JobStatus) -> &'static str {
    let deleting = !text(job, "/metadata/deletionTimestamp").is_empty();
    let is_true = |kind: &str| status::is_true(status, kind);
    match () {
        () if is_true("Complete") => "Complete",
        () if is_true("Failed") => "Failed",
        () if deleting => "Terminating",
        () if is_true("Suspended") => "Suspended",
        () if is_true("FailureTarget") => "FailureTarget",
        () => "Running",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job() -> Value {
        json!({
            "metadata": {"name": "once", "namespace": "default", "uid": "u1"},
            "spec": {"template": {
                "metadata": {"labels": {"app": "x"}},
                "spec": {
                    "restartPolicy": "Never",
                    "containers": [{"name": "a", "image": "busybox:1"}],
                },
            }},
        })
    }

    #[test]
    fn new_job_gets_defaults_and_a_generated_selector() {
        let mut job = job();
        default(&mut job);
        KIND.prepare_create(&mut job);
        let spec = &job["spec"];
        for (field, value) in [
            ("completions", json!(1)),
            ("parallelism", json!(1)),
            ("backoffLimit", json!(6)),
            ("completionMode", json!("NonIndexed")),
            ("suspend", json!(false)),
            ("manualSelector", json!(false)),
            ("podReplacementPolicy", json!("TerminatingOrFailed")),
            ("selector", json!({"matchLabels": {"batch.kubernetes.io/controller-uid": "u1"}})),
        ] {
            assert_eq!(spec[field], value, "{field}");
        }
        assert_eq!(job["metadata"]["labels"], spec["template"]["metadata"]["labels"]);
        assert_eq!(
            spec["template"]["metadata"]["labels"],
            json!({
                "app": "x",
                "batch.kubernetes.io/controller-uid": "u1",
                "batch.kubernetes.io/job-name": "once",
                "controller-uid": "u1",
                "job-name": "once",
            })
        );
        assert_eq!(KIND.validate(&job, None), []);
    }

    #[test]
    fn job_without_labels_inherits_pod_labels() {
        let mut job = job();
        job["spec"]["template"]["metadata"] = json!({});
        default(&mut job);
        KIND.prepare_create(&mut job);
        let labels = &job["metadata"]["labels"];
        assert_eq!(*labels, job["spec"]["template"]["metadata"]["labels"]);
        assert_eq!(labels["job-name"], "once");
    }

    #[test]
    fn row_shows_progress() {
        let mut job = job();
        job["spec"]["completions"] = json!(3);
        job["status"] = json!({
            "succeeded": 1, "startTime": "2026-01-01T00:00:00Z",
            "conditions": [{"type": "Suspended", "status": "False"}],
        });
        let cells = KIND.row(&job, time::parse("2026-01-01T00:01:40Z").unwrap());
        assert_eq!(cells[1..4], ["Running", "1/3", "100s"]);
    }
}
