//! CronJob: defaults, validation and table columns (upstream `pkg/apis/batch`). Schedules are
//! parsed in `cron`.

use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path};
use kontiki_apimachinery::json::{
    default_if_empty, default_if_null, ensure_object, list, object_mut, text,
};
use kontiki_apimachinery::meta::{Meta, annotation, metadata_mut};
use kontiki_apimachinery::{label_selector, time};
use kontiki_scheme::admission::{AdmissionContext, Denied};
use kontiki_scheme::kind::{BuiltIn, Column, Hooks, Kind, Subresource};
use kontiki_scheme::table;
use serde_json::Value;

use super::job;
use crate::batch::cron::Schedule;
use crate::pod_spec::{defaults, print, warnings};
use crate::validation::{SPEC, decode_new};

/// The annotation with the time of the last change of the schedule. The controller does not catch
/// up on runs from before that time. The name is below `kubernetes.io`, because Terraform reports
/// any other annotation as drift.
pub const RESCHEDULED_ANNOTATION: &str = "kontiki.kubernetes.io/rescheduled";
/// The name of [`RESCHEDULED_ANNOTATION`] in earlier releases. The next update of the CronJob
/// replaces it.
const OLD_RESCHEDULED_ANNOTATION: &str = "cronjob.kontiki.io/rescheduled";
/// Leaves room for the 11 characters that are appended to form Job names.
const MAX_NAME_BYTES: usize = 63 - 11;

pub static KIND: Kind = Kind::BuiltIn(&BuiltIn {
    singular: "cronjob",
    short_names: &["cj"],
    categories: &["all"],
    subresources: &[Subresource::Status],
    columns: COLUMNS,
    row_fields: &[
        "spec.jobTemplate.spec.selector",
        "spec.jobTemplate.spec.template.spec.containers.image",
        "spec.jobTemplate.spec.template.spec.containers.name",
        "spec.schedule",
        "spec.suspend",
        "spec.timeZone",
        "status",
    ],
    has_generation: true,
    hooks: Hooks {
        default,
        admit,
        validate,
        warnings: |new, old| warnings::workload(new, old, "spec.jobTemplate.spec.template"),
        row,
        ..Hooks::NONE
    },
    ..BuiltIn::new::<CronJob>()
});

const COLUMNS: &[Column] = &[
    Column::NAME,
    Column::text(
        "Schedule",
        "The schedule in Cron format, see https://en.wikipedia.org/wiki/Cron.",
    ),
    Column::text("Timezone", "The time zone name for the given schedule."),
    Column::boolean("Suspend", "Whether subsequent executions are suspended."),
    Column::integer("Active", "How many jobs are running."),
    Column::text("Last Schedule", "When the job was last successfully scheduled."),
    Column::AGE,
    print::CONTAINERS,
    print::IMAGES,
    Column::wide_text("Selector", "Label query over pods that should match the pod count."),
];

fn default(object: &mut Value) {
    let spec = ensure_object(object_mut(object), "spec");
    default_if_empty(spec, "concurrencyPolicy", "Allow");
    default_if_null(spec, "suspend", false);
    default_if_null(spec, "successfulJobsHistoryLimit", 3);
    default_if_null(spec, "failedJobsHistoryLimit", 1);
    // The Job gets its defaults when it is created. Only the pod template is defaulted now.
    let template = ensure_object(spec, "jobTemplate");
    ensure_object(template, "metadata");
    let job_spec = ensure_object(template, "spec");
    job::default_pod_failure_policy(job_spec);
    crate::disabled::remove(job_spec, &["scheduling"]);
    defaults::template(ensure_object(job_spec, "template"));
}

/// Records in an annotation when the schedule or time zone changed.
fn admit(
    new: &mut Value,
    old: Option<&Value>,
    admission: &AdmissionContext<'_>,
) -> Result<(), Denied> {
    if admission.subresource.is_some() {
        return Ok(());
    }
    let Some(old) = old else {
        return Ok(());
    };
    let schedule_of =
        |cron: &Value| ["schedule", "timeZone"].map(|field| cron["spec"][field].clone());
    let rescheduled_time = if schedule_of(new) == schedule_of(old) {
        rescheduled(|name| Meta::new(old).annotation(name))
    } else {
        Some(admission.now)
    };
    if let Some(rescheduled_time) = rescheduled_time {
        let annotations = metadata_mut(new).entry("annotations");
        let annotations = object_mut(annotations.or_insert(Value::Null));
        annotations.remove(OLD_RESCHEDULED_ANNOTATION);
        annotations.insert(RESCHEDULED_ANNOTATION.to_owned(), rescheduled_time.into());
    }
    Ok(())
}

/// When the schedule of a CronJob was last changed, in Unix milliseconds.
pub fn rescheduled_ms(cron_job: &CronJob) -> Option<u64> {
    kontiki_apimachinery::time::parse(rescheduled(|name| annotation(&cron_job.metadata, name))?)
}

/// The time of the last change of the schedule. During an upgrade, old and new replicas write
/// different annotations, so the later of the two times counts.
fn rescheduled<'a>(annotation: impl Fn(&str) -> Option<&'a str>) -> Option<&'a str> {
    annotation(RESCHEDULED_ANNOTATION).max(annotation(OLD_RESCHEDULED_ANNOTATION))
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(spec) = decode_new::<CronJobSpec>(&mut errors, new, old, "/spec") else {
        return errors.0;
    };
    let zone_path = SPEC.child("timeZone");
    validate_schedule(&mut errors, SPEC.child("schedule"), &spec.schedule);
    let path = SPEC.child("startingDeadlineSeconds");
    errors.nonnegative_if_set(path, spec.starting_deadline_seconds);
    let old_zone = old.and_then(|old| old.pointer("/spec/timeZone")).and_then(Value::as_str);
    if let Some(zone) = spec.time_zone.as_deref()
        && old_zone != Some(zone)
    {
        validate_time_zone(&mut errors, zone_path, zone);
    }
    let path = SPEC.child("concurrencyPolicy");
    let supported = &["Allow", "Forbid", "Replace"];
    errors.one_of(path, spec.concurrency_policy.or_empty(), supported);
    let job_spec = spec.job_template.spec.unwrap_or_default();
    job::validate_template_spec(&mut errors, &SPEC.child("jobTemplate"), &job_spec);
    for (field, limit) in [
        ("successfulJobsHistoryLimit", spec.successful_jobs_history_limit),
        ("failedJobsHistoryLimit", spec.failed_jobs_history_limit),
    ] {
        errors.nonnegative_if_set(SPEC.child(field), limit);
    }
    let name = Meta::new(new).name();
    if old.is_none() && name.len() > MAX_NAME_BYTES {
        let detail = kontiki_apimachinery::names::max_len_error(MAX_NAME_BYTES);
        errors.invalid(Path::root("metadata.name"), name, detail);
    }
    errors.0
}

fn validate_schedule(errors: &mut Errors, path: Path<'_>, schedule: &str) {
    if schedule.is_empty() {
        errors.required(path, "");
        return;
    }
    if schedule.contains("TZ") {
        let detail = "cannot use TZ or CRON_TZ in schedule, use timeZone field instead";
        errors.invalid(path, schedule, detail);
        return;
    }
    if let Err(error) = Schedule::parse(schedule, None) {
        errors.invalid(path, schedule, error.to_string());
    }
}

fn validate_time_zone(errors: &mut Errors, path: Path<'_>, zone: &str) {
    if zone.is_empty() {
        errors.invalid(path, zone, "timeZone must be nil or non-empty string");
    } else if zone.eq_ignore_ascii_case("local") {
        let detail =
            "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones";
        errors.invalid(path, zone, detail);
    } else if let Err(error) = Schedule::parse("@daily", Some(zone)) {
        errors.invalid(path, zone, error.to_string());
    }
}

fn row(object: &Value, now_unix_ms: u64) -> Vec<Value> {
    let [names, images] = print::container_cells(object, "/spec/jobTemplate/spec/template");
    let last = match object.pointer("/status/lastScheduleTime") {
        None | Some(Value::Null) => "<none>".to_owned(),
        then => time::age(then, now_unix_ms),
    };
    let suspend = match object.pointer("/spec/suspend").and_then(Value::as_bool) {
        None => "<unset>",
        Some(true) => "True",
        Some(false) => "False",
    };
    vec![
        text(object, "/spec/schedule").into(),
        table::text(object, "/spec/timeZone", "<none>"),
        suspend.into(),
        list(object, "/status/active").len().into(),
        last.into(),
        names,
        images,
        label_selector::format_at(object, "/spec/jobTemplate/spec/selector").into(),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::FakeObjects;

    fn nightly() -> Value {
        let mut object = json!({
            "metadata": {"name": "nightly", "namespace": "default"},
            "spec": {"schedule": "0 3 * * *", "jobTemplate": {"spec": {"template": {"spec": {
                "restartPolicy": "OnFailure",
                "containers": [{"name": "a", "image": "busybox:1"}],
            }}}}},
        });
        KIND.default(&mut object);
        object
    }

    #[test]
    fn defaults_apply_to_the_pod_template_but_not_the_job() {
        let object = nightly();
        let spec = &object["spec"];
        assert_eq!(spec["concurrencyPolicy"], "Allow");
        assert_eq!(spec["successfulJobsHistoryLimit"], 3);
        assert_eq!(spec["failedJobsHistoryLimit"], 1);
        let job = &spec["jobTemplate"]["spec"];
        assert_eq!(job["backoffLimit"], json!(null));
        assert_eq!(job["template"]["spec"]["dnsPolicy"], "ClusterFirst");
        assert_eq!(KIND.validate(&object, None), []);
    }

    #[test]
    fn schedule_change_is_recorded_in_an_annotation() {
        let no_objects = FakeObjects::new(Vec::new());
        let admission = no_objects.admission();
        let annotation =
            |cron: &Value| cron["metadata"]["annotations"][RESCHEDULED_ANNOTATION].clone();
        let mut new = nightly();
        new["spec"]["suspend"] = json!(true);
        KIND.admit(&mut new, Some(&nightly()), &admission).unwrap();
        assert_eq!(annotation(&new), Value::Null);
        new["spec"]["timeZone"] = json!("Europe/Berlin");
        KIND.admit(&mut new, Some(&nightly()), &admission).unwrap();
        assert_eq!(annotation(&new), admission.now);
        // An update that omits the annotation does not remove it.
        let mut resubmitted = new.clone();
        resubmitted["metadata"]["annotations"] = Value::Null;
        KIND.admit(&mut resubmitted, Some(&new), &admission).unwrap();
        assert_eq!(resubmitted, new);
        let mut of_release = new.clone();
        of_release["metadata"]["annotations"] = json!({OLD_RESCHEDULED_ANNOTATION: admission.now});
        let mut updated = of_release.clone();
        KIND.admit(&mut updated, Some(&of_release), &admission).unwrap();
        assert_eq!(updated, new);
    }

    #[test]
    #[rustfmt::skip]
    fn invalid_schedules_and_time_zones_are_rejected() {
        for (field, value, expected) in [
            ("schedule", json!(""), "spec.schedule: Required value"),
            ("schedule", json!("TZ=UTC 0 0 * * *"),
             "spec.schedule: Invalid value: \"TZ=UTC 0 0 * * *\": cannot use TZ or CRON_TZ in \
              schedule, use timeZone field instead"),
            ("schedule", json!("* * *"),
             "spec.schedule: Invalid value: \"* * *\": expected exactly 5 fields, found 3: \
              [* * *]"),
            ("timeZone", json!("Nowhere/City"), "spec.timeZone: Invalid value: \"Nowhere/City\": unknown time zone Nowhere/City"),
            ("concurrencyPolicy", json!("Maybe"),
             "spec.concurrencyPolicy: Unsupported value: \"Maybe\": supported values: \
              \"Allow\", \"Forbid\", \"Replace\""),
        ] {
            let mut object = nightly();
            object["spec"][field] = value;
            assert_eq!(validate(&object, None)[0].to_string(), expected);
        }
    }
}
