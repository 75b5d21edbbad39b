//! Validation of a Job's status: internal consistency and allowed transitions.

use std::collections::BTreeSet;

use k8s_openapi::api::batch::v1::{JobSpec, JobStatus};
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::field_path::{Errors, OrEmpty, Path, to_value};
use kontiki_apimachinery::time::unix_ms;
use serde_json::Value;

use crate::validation::{decode_new, decode_old};

const STATUS: Path<'static> = Path::root("status");

pub fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let Some(status) = decode_new::<JobStatus>(&mut errors, new, Some(old), "/status") else {
        return errors.0;
    };
    // An empty old status allows every transition.
    let old_status: JobStatus = decode_old(old, "/status").unwrap_or_default();
    // Scaling down an elastic Indexed Job removes indexes, so `succeeded` may decrease.
    let is_elastic = old["spec"]["completionMode"] == "Indexed"
        && old["spec"]["completions"] == old["spec"]["parallelism"];
    validate_counts(&mut errors, &status, &old_status, is_elastic);
    validate_uncounted(&mut errors, &status);
    validate_conditions(&mut errors, &status, &old_status);
    if old["spec"]["suspend"] != true {
        validate_start_time_unchanged(&mut errors, &status, &old_status);
    }
    if is_finished(&status) {
        // A suspended Job without completions is complete before it has started.
        let is_empty = old["spec"]["suspend"] == true && old["spec"]["completions"] == 0;
        validate_finished(&mut errors, &status, !is_empty);
    }
    if let Some(spec) = decode_old::<Option<JobSpec>>(old, "/spec").flatten() {
        validate_indexes(&mut errors, &spec, &status);
    }
    errors.0
}

pub(super) fn is_true(status: &JobStatus, kind: &str) -> bool {
    status
        .conditions
        .or_empty()
        .iter()
        .any(|condition| condition.type_ == kind && condition.status == "True")
}

fn is_finished(status: &JobStatus) -> bool {
    is_true(status, "Complete") || is_true(status, "Failed")
}

fn validate_uncounted(errors: &mut Errors, status: &JobStatus) {
    let Some(pods) = &status.uncounted_terminated_pods else {
        return;
    };
    let mut seen = BTreeSet::new();
    for (field, uids) in [("succeeded", &pods.succeeded), ("failed", &pods.failed)] {
        for (path, uid) in
            STATUS.child("uncountedTerminatedPods").child(field).items(uids.or_empty())
        {
            if uid.is_empty() {
                errors.invalid(path, "", "must not be empty");
            } else if !seen.insert(uid) {
                errors.duplicate(path, uid.as_str());
            }
        }
    }
}

fn validate_counts(errors: &mut Errors, status: &JobStatus, old: &JobStatus, is_elastic: bool) {
    for (field, value) in [
        ("active", status.active),
        ("succeeded", status.succeeded),
        ("failed", status.failed),
        ("ready", status.ready),
        ("terminating", status.terminating),
    ] {
        errors.nonnegative_if_set(STATUS.child(field), value);
    }
    for (field, new, old) in [
        ("failed", status.failed, old.failed),
        ("succeeded", status.succeeded, if is_elastic { None } else { old.succeeded }),
    ] {
        let new = new.unwrap_or_default();
        if old.is_some_and(|old| new < old) {
            let detail = format!("cannot decrease the {field} counter");
            errors.invalid(STATUS.child(field), new, detail);
        }
    }
    let ready = status.ready.unwrap_or_default();
    if ready > status.active.unwrap_or_default() {
        let detail = "cannot set more ready pods than active";
        errors.invalid(STATUS.child("ready"), ready, detail);
    }
}

fn validate_conditions(errors: &mut Errors, status: &JobStatus, old: &JobStatus) {
    let path = STATUS.child("conditions");
    for one in ["Complete", "SuccessCriteriaMet"] {
        for other in ["Failed", "FailureTarget"] {
            if is_true(status, one) && is_true(status, other) {
                let detail = format!("cannot set {one}=True and {other}=true conditions");
                errors.invalid_without_value(path, detail);
            }
        }
    }
    for (kind, prerequisite) in [("Failed", "FailureTarget"), ("Complete", "SuccessCriteriaMet")] {
        if is_true(status, kind) && !is_true(status, prerequisite) {
            let detail = format!(
                "cannot set {kind}=True condition without the {prerequisite}=true condition"
            );
            errors.invalid_without_value(path, detail);
        }
    }
    for kind in ["Failed", "Complete", "FailureTarget"] {
        if is_true(old, kind) && !is_true(status, kind) {
            let detail = format!("cannot disable the terminal {kind}=True condition");
            errors.invalid_without_value(path, detail);
        }
    }
    if is_true(old, "SuccessCriteriaMet") && !is_true(status, "SuccessCriteriaMet") {
        errors.invalid_without_value(path, "cannot disable the SuccessCriteriaMet=True condition");
    }
    let completion_path = STATUS.child("completionTime");
    match &status.completion_time {
        None if is_true(status, "Complete") => {
            let detail = "completionTime is required for Complete jobs";
            errors.required(completion_path, detail);
        }
        Some(time) if !is_true(status, "Complete") => {
            let detail = "cannot set completionTime when there is no Complete=True condition";
            errors.invalid(completion_path, to_value(time), detail);
        }
        Some(time) if status.start_time.as_ref().is_some_and(|start| time < start) => {
            let detail = "must be equal to or after `startTime`";
            errors.invalid(completion_path, to_value(time), detail);
        }
        Some(time) if old.completion_time.as_ref().is_some_and(|old| old != time) => {
            errors.invalid(completion_path, to_value(time), "field is immutable");
        }
        _ => {}
    }
}

/// Only resuming a Job resets its start time, from which `activeDeadlineSeconds` counts.
fn validate_start_time_unchanged(errors: &mut Errors, status: &JobStatus, old: &JobStatus) {
    let is_resuming = is_true(old, "Suspended") && !is_true(status, "Suspended");
    // Clients drop fractions of a second when they write a time back.
    let seconds = |status: &JobStatus| status.start_time.as_ref().map(|it| unix_ms(it) / 1000);
    if old.start_time.is_some() && seconds(status) != seconds(old) && !is_resuming {
        let detail = "field is immutable for unsuspended job once set";
        errors.invalid(STATUS.child("startTime"), to_value(&status.start_time), detail);
    }
}

fn validate_finished(errors: &mut Errors, status: &JobStatus, needs_start: bool) {
    for (field, count) in [("active", status.active), ("terminating", status.terminating)] {
        if let Some(count @ 1..) = count {
            let detail = format!("{field}>0 is invalid for finished job");
            errors.invalid(STATUS.child(field), count, detail);
        }
    }
    if needs_start && status.start_time.is_none() {
        let detail = "startTime is required for finished job";
        errors.required(STATUS.child("startTime"), detail);
    }
    if let Some(uncounted) = &status.uncounted_terminated_pods
        && !(uncounted.failed.or_empty().is_empty() && uncounted.succeeded.or_empty().is_empty())
    {
        let path = STATUS.child("uncountedTerminatedPods");
        errors.invalid(path, to_value(uncounted), "must be empty for finished job");
    }
}

fn validate_indexes(errors: &mut Errors, spec: &JobSpec, status: &JobStatus) {
    let completed = status.completed_indexes.or_empty();
    if !completed.is_empty() && spec.completion_mode.or_empty() != "Indexed" {
        let detail = "cannot set non-empty completedIndexes when non-indexed completion mode";
        errors.invalid(STATUS.child("completedIndexes"), completed, detail);
    }
    let failed = status.failed_indexes.as_deref();
    if let Some(failed) = failed
        && spec.backoff_limit_per_index.is_none()
    {
        let detail = "cannot set non-null failedIndexes when backoffLimitPerIndex is null";
        errors.invalid(STATUS.child("failedIndexes"), failed, detail);
    }
    let Some(completions) = spec.completions else {
        return;
    };
    for (field, text) in
        [("completedIndexes", completed), ("failedIndexes", failed.unwrap_or_default())]
    {
        if let Err(error) = parse_indexes(text, completions) {
            let detail = format!("error parsing {field}: {error}");
            errors.invalid(STATUS.child(field), text, detail);
        }
    }
}

/// Counts the indexes in a list such as `1,3-5`. They must be ascending and below `completions`.
pub fn parse_indexes(text: &str, completions: i32) -> Result<i32, String> {
    if text.is_empty() {
        return Ok(0);
    }
    let mut total = 0;
    let mut last: Option<i32> = None;
    let number = |text: &str| -> Result<i32, String> {
        let index: i32 = text
            .parse()
            .map_err(|_error| format!("cannot convert string to integer for index: {text:?}"))?;
        if index >= completions {
            return Err(format!("too large index: {text:?}"));
        }
        Ok(index)
    };
    for interval in text.split(',') {
        let (from, to) = interval.split_once('-').unwrap_or((interval, interval));
        if to.contains('-') {
            return Err(format!(
                "the fragment {interval:?} violates the requirement that an index interval can \
                 have at most two parts separated by '-'"
            ));
        }
        let from = number(from)?;
        let to = number(to)?;
        if let Some(last) = last.filter(|last| *last >= from) {
            return Err(format!("non-increasing order, previous: {last}, current: {from}"));
        }
        if from > to || (from == to && interval.contains('-')) {
            return Err(format!("non-increasing order, previous: {from}, current: {to}"));
        }
        total += to - from + 1;
        last = Some(to);
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::texts;

    #[test]
    fn parse_indexes_counts_and_rejects_bad_lists() {
        assert_eq!(parse_indexes("0,2-4,7", 8), Ok(5));
        assert_eq!(parse_indexes("", 8), Ok(0));
        assert_eq!(parse_indexes("8", 8).unwrap_err(), "too large index: \"8\"");
        assert!(parse_indexes("3,1", 8).unwrap_err().starts_with("non-increasing order"));
    }

    #[test]
    fn inconsistent_status_is_rejected() {
        let old = json!({"spec": {}, "status": {"failed": 2}});
        let new = json!({"spec": {}, "status": {"failed": 1, "conditions": [
            {"type": "Failed", "status": "True"}]}});
        assert_eq!(
            texts(&validate(&new, &old)),
            [
                "status.failed: Invalid value: 1: cannot decrease the failed counter",
                "status.conditions: Invalid value: cannot set Failed=True condition without the \
             FailureTarget=true condition",
                "status.startTime: Required value: startTime is required for finished job",
            ]
        );
    }

    #[test]
    fn suspended_job_without_completions_completes_without_a_start_time() {
        let conditions =
            ["SuccessCriteriaMet", "Complete"].map(|it| json!({"type": it, "status": "True"}));
        let status = json!({"conditions": conditions, "completionTime": "2026-01-01T00:00:00Z"});
        for (completions, num_errors) in [(0, 0), (1, 1)] {
            let spec = json!({"suspend": true, "completions": completions});
            let old = json!({"spec": spec, "status": {}});
            assert_eq!(validate(&json!({"spec": spec, "status": status}), &old).len(), num_errors);
        }
    }

    #[test]
    fn start_time_only_changes_when_a_job_is_suspended_or_resumed() {
        let first = Some("2026-01-01T00:00:00Z");
        let second = Some("2026-01-02T00:00:00Z");
        for (suspend, old, new, num_errors) in [
            (false, (None, "False"), (first, "False"), 0),
            (false, (first, "False"), (first, "False"), 0),
            (false, (first, "False"), (second, "False"), 1),
            (false, (first, "False"), (None, "False"), 1),
            (false, (first, "True"), (second, "False"), 0),
            (true, (first, "False"), (None, "True"), 0),
        ] {
            let [old, new] = [old, new].map(|(start, suspended)| {
                let conditions = json!([{"type": "Suspended", "status": suspended}]);
                let status = json!({"startTime": start, "conditions": conditions});
                json!({"spec": {"suspend": suspend}, "status": status})
            });
            assert_eq!(validate(&new, &old).len(), num_errors, "{old} to {new}");
        }
    }
}
