//! Why a CronJob does not run: it is suspended, never due, late or blocked by a running Job, or its
//! last Job has failed.

use anyhow::Result;
use k8s_openapi::api::batch::v1::{CronJob, Job, JobCondition};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::time::{human_duration_ms, rfc3339};
use kontiki_client::typed::{age, is_warning, last_seen_ms, name_of, namespace_of, unix_ms};
use kontiki_kinds::batch::cron::Schedule;
use serde_json::json;

use super::reader::{Reader, newest};
use super::{Cause, Explanation, workload};

/// How long the controller may take to start a run before the run counts as missed.
const TOLERANCE_MS: u64 = 30_000;

pub async fn explain(reader: &Reader<'_>, cron_job: &CronJob) -> Result<Explanation> {
    let (namespace, name, spec) = (namespace_of(cron_job), name_of(cron_job), &cron_job.spec);
    let path = format!("/apis/batch/v1/namespaces/{namespace}/jobs");
    let listed = reader.list::<Job>(&path, "").await;
    let is_listed = listed.is_some();
    let mut jobs = listed.unwrap_or_default();
    let uid = cron_job.metadata.uid.or_empty();
    jobs.retain(|job| job.metadata.owner_references.or_empty().iter().any(|it| it.uid == uid));
    jobs.sort_by_key(|job| unix_ms(job.metadata.creation_timestamp.as_ref()));

    let last = cron_job.status.as_ref().and_then(|it| it.last_schedule_time.as_ref());
    let state = match last {
        Some(_) => format!("cronjobs/{name} was last started {} ago", age(last, reader.now_ms)),
        None => format!("cronjobs/{name} has never run"),
    };
    let mut explanation = Explanation::of_state(state, Vec::new());
    match Schedule::parse(&spec.schedule, spec.time_zone.as_deref()) {
        Err(error) => explanation.causes.push(
            Cause::new(format!("Its schedule cannot be used: {error}"))
                .remedy("Correct `schedule`, or set `timeZone` to a name such as Europe/Berlin."),
        ),
        Ok(_) if spec.suspend == Some(true) => explanation
            .causes
            .push(Cause::new("It is suspended.").remedy("Set `spec.suspend` to false.")),
        Ok(schedule) => match next_run_ms(cron_job, &schedule, reader.now_ms) {
            None => explanation.causes.push(
                Cause::new(format!("Its schedule {:?} is never due.", spec.schedule)).remedy(
                    "Correct the day of the month, which is the third field, or the month.",
                ),
            ),
            Some(next_ms) => {
                let time = schedule.format_rfc3339(next_ms).unwrap_or_else(|| rfc3339(next_ms));
                let wait_ms = i64::try_from(next_ms.saturating_sub(reader.now_ms));
                let wait = human_duration_ms(wait_ms.unwrap_or(i64::MAX));
                let zone = spec.time_zone.as_deref().unwrap_or("UTC, as it has no `timeZone`");
                explanation.workload.push(format!("  next run in {wait}, at {time} ({zone})"));
                let jobs = is_listed.then_some(jobs.as_slice());
                explanation.causes.extend(missed_run(reader, cron_job, &schedule, jobs).await);
            }
        },
    }

    // A Job that has only just started would hide the failure of the one before it.
    let last_finished = jobs.iter().rfind(|job| is_finished(job));
    if let Some(job) = last_finished
        && let Some(failure) = true_condition(job, "Failed")
    {
        let (job_name, reason) = (name_of(job), failure.reason.or_empty());
        let cause = Cause::new(format!("Its last finished Job, {job_name}, has failed: {reason}"));
        explanation.causes.push(cause.detail(failure.message.or_empty()));
        add_job(reader, job, &mut explanation).await?;
    } else if let Some(job) = jobs.iter().find(|job| !is_finished(job)) {
        add_job(reader, job, &mut explanation).await?;
    }
    Ok(explanation)
}

/// When the first run after the last one is due, or was.
fn first_due_ms(cron_job: &CronJob, schedule: &Schedule) -> Option<u64> {
    let last = cron_job.status.as_ref().and_then(|it| it.last_schedule_time.as_ref());
    schedule.next_after(unix_ms(last.or(cron_job.metadata.creation_timestamp.as_ref()))?)
}

/// A schedule with `@every` counts from the last run, not from now.
fn next_run_ms(cron_job: &CronJob, schedule: &Schedule, now_ms: u64) -> Option<u64> {
    let due_ms = first_due_ms(cron_job, schedule).filter(|it| *it > now_ms);
    due_ms.or_else(|| schedule.next_after(now_ms))
}

/// Adds the state of a Job, and the causes of its pods.
async fn add_job(reader: &Reader<'_>, job: &Job, explanation: &mut Explanation) -> Result<()> {
    let found = workload::explain(reader, "jobs", &json!(job)).await?;
    let detail = format!("Job {} belongs to the CronJob.", name_of(job));
    // Without a pod, a failed Job's only cause repeats its condition.
    if found.pod.is_some() || !is_finished(job) {
        explanation.causes.extend(found.causes.into_iter().map(|it| it.detail(&detail)));
    }
    explanation.workload.extend(found.workload);
    explanation.pod = found.pod;
    Ok(())
}

/// Why a run that was due has not been started. `jobs` is `None` if they cannot be listed.
async fn missed_run(
    reader: &Reader<'_>,
    cron_job: &CronJob,
    schedule: &Schedule,
    jobs: Option<&[Job]>,
) -> Option<Cause> {
    let (namespace, spec) = (namespace_of(cron_job), &cron_job.spec);
    let due_ms = first_due_ms(cron_job, schedule).filter(|it| *it < reader.now_ms)?;
    let due = schedule.format_rfc3339(due_ms)?;
    let is_exclusive = spec.concurrency_policy.or_empty() == "Forbid";
    if is_exclusive && let Some(job) = jobs.unwrap_or_default().iter().find(|job| !is_finished(job))
    {
        let (name, age) =
            (name_of(job), age(job.metadata.creation_timestamp.as_ref(), reader.now_ms));
        let summary = format!("The run of {due} is blocked by Job {name}, which is {age} old.");
        return Some(Cause::new(summary).detail("Its `concurrencyPolicy` is Forbid.").remedy(format!(
            "Wait, or run `kubectl delete job -n {namespace} {name}`; `activeDeadlineSeconds` limits a Job's time."
        )));
    }
    if reader.now_ms - due_ms < TOLERANCE_MS {
        return None;
    }
    let events = reader.events(&cron_job.metadata).await;
    let warning = newest(&events, |it| is_warning(it) && last_seen_ms(it) >= Some(due_ms));
    let cause = Cause::new(format!("The run of {due} was not started."))
        .detail(warning.map_or("", |it| it.message.or_empty()));
    if is_exclusive && jobs.is_none() {
        let detail = "Its `concurrencyPolicy` is Forbid, so a running Job may block it, but its Jobs cannot be listed.";
        let remedy = format!(
            "Ask for the right to list Jobs in namespace {namespace}, or see `status.active`."
        );
        return Some(cause.detail(detail).remedy(remedy));
    }
    Some(match spec.starting_deadline_seconds {
        Some(seconds) => cause
            .detail(format!("A run that cannot start within {seconds} s is skipped."))
            .remedy("Raise or remove `startingDeadlineSeconds`."),
        None if warning.is_none() => cause.remedy("Check the control plane with `kontiki doctor`."),
        None => cause,
    })
}

fn true_condition<'a>(job: &'a Job, type_: &str) -> Option<&'a JobCondition> {
    let conditions = job.status.as_ref()?.conditions.or_empty();
    conditions.iter().find(|it| it.type_ == type_ && it.status == "True")
}

fn is_finished(job: &Job) -> bool {
    true_condition(job, "Complete").or(true_condition(job, "Failed")).is_some()
}
