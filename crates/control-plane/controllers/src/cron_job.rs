//! CronJobs: creates a Job at each scheduled time. The time is part of the Job's name, so no Job is created twice.

mod latest;

use k8s_openapi::Resource;
use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, CronJobStatus, Job};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::jiff::fmt::strtime;
use kontiki_apimachinery::time;
use kontiki_kinds::batch::cron;
use kontiki_kinds::batch::cron::Schedule;
use kontiki_kinds::batch::cron_job::RESCHEDULED;
use latest::latest;

use crate::owned::job_to_cron_jobs;
use crate::plan::{CreateReport, Plan};
use crate::pods::controller_ref;
use crate::view::{Found, View, ms_of, time_of};
use crate::{Controller, Error, Watch, WorkKey, itself};

/// More missed starts than this are worth a warning (upstream).
const MANY_MISSED: u64 = 100;
/// Upstream wakes this much after the scheduled moment.
const LATENESS_MS: u64 = 100;
/// Annotation of each run with its moment. Jobs that somebody makes by hand (`kubectl create job --from`) have none: they
/// belong to the CronJob and its history, but neither hold up a run nor make room for one.
const SCHEDULED: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

/// The controller.
pub struct CronJobController;

impl Controller for CronJobController {
    fn name(&self) -> &'static str {
        "cronjob-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        &[
            Watch {
                resource: "cronjobs.batch",
                map: itself,
            },
            Watch {
                resource: "jobs.batch",
                map: job_to_cron_jobs,
            },
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let Some(cron) = view.get::<CronJob>(&key.namespace, &key.name)? else {
            return Ok(Plan::none());
        };
        let Some(spec) = cron.spec.clone() else {
            return Ok(Plan::none());
        };
        let mut plan = Plan::none();
        let jobs = view.controlled::<Job>(cron.uid())?;
        let mut status = cron.status.clone().unwrap_or_default();
        note_jobs(&cron, &jobs, &mut status, &mut plan);
        if cron.metadata.deletion_timestamp.is_none() {
            run(view, &cron, &spec, &jobs, &mut status, &mut plan);
        }
        plan.set_status(&cron.object, &status);
        // It may be much, and can wait.
        clean_up(&cron, &spec, &jobs, &mut plan);
        Ok(plan)
    }
}

fn ended(job: &Job) -> Option<&'static str> {
    let conditions = job.status.as_ref()?.conditions.as_ref()?;
    ["Complete", "Failed"].into_iter().find(|type_| {
        conditions
            .iter()
            .any(|condition| condition.type_ == *type_ && condition.status == "True")
    })
}

/// Keeps the history limits.
fn clean_up(cron: &Found<CronJob>, spec: &CronJobSpec, jobs: &[Found<Job>], plan: &mut Plan) {
    let limits = [
        ("Complete", spec.successful_jobs_history_limit.unwrap_or(3)),
        ("Failed", spec.failed_jobs_history_limit.unwrap_or(1)),
    ];
    for (how, limit) in limits {
        let alive = |job: &&Found<Job>| job.metadata.deletion_timestamp.is_none();
        let mut done: Vec<&Found<Job>> = jobs
            .iter()
            .filter(|job| ended(job) == Some(how))
            .filter(alive)
            .collect();
        done.sort_by_key(|job| {
            let start = job
                .status
                .as_ref()
                .and_then(|status| status.start_time.as_ref());
            (start.map_or(0, ms_of), job.name().to_owned())
        });
        let excess = done
            .len()
            .saturating_sub(usize::try_from(limit).unwrap_or(0));
        done.iter()
            .take(excess)
            .for_each(|job| delete(cron, job, plan));
    }
}

fn delete(cron: &Found<CronJob>, job: &Found<Job>, plan: &mut Plan) {
    plan.delete(&job.object);
    let message = format!("Deleted job {}", job.name());
    plan.event(cron, "SuccessfulDelete", message);
}

/// Whether a job is one of these.
fn is_in(refs: &[ObjectReference], job: &Found<Job>) -> bool {
    let mut uids = refs.iter().map(|it| it.uid.as_deref());
    uids.any(|uid| uid == Some(job.uid()))
}

/// Brings `status.active` up to date.
fn note_jobs(
    cron: &Found<CronJob>,
    jobs: &[Found<Job>],
    status: &mut CronJobStatus,
    plan: &mut Plan,
) {
    let listed = status.active.take().unwrap_or_default();
    let mut active: Vec<ObjectReference> = Vec::new();
    for job in jobs {
        let known = listed
            .iter()
            .find(|it| it.uid.as_deref() == Some(job.uid()));
        let Some(how) = ended(job) else {
            let is_going = job.metadata.deletion_timestamp.is_some();
            let annotations = job.metadata.annotations.as_ref();
            let is_run = annotations.is_some_and(|it| it.contains_key(SCHEDULED));
            match known {
                // As it was: each change of the job would be one of the CronJob else.
                Some(known) => active.push(known.clone()),
                None if is_going => {}
                None if is_run => active.push(reference(job)),
                None => {
                    let message = format!(
                        "Saw a job that the controller did not create or forgot: {}",
                        job.name()
                    );
                    plan.warn(cron, "UnexpectedJob", message);
                }
            }
            continue;
        };
        if known.is_some() {
            let message = format!("Saw completed job: {}, condition: {how}", job.name());
            plan.event(cron, "SawCompletedJob", message);
        }
        let completed = job
            .status
            .as_ref()
            .and_then(|status| status.completion_time.clone());
        if how == "Complete" && completed > status.last_successful_time {
            status.last_successful_time = completed;
        }
    }
    let is_there =
        |it: &ObjectReference| jobs.iter().any(|job| it.uid.as_deref() == Some(job.uid()));
    for gone in listed.iter().filter(|it| !is_there(it)) {
        let name = gone.name.as_deref().unwrap_or_default();
        plan.event(
            cron,
            "MissingJob",
            format!("Active job went missing: {name}"),
        );
    }
    status.active = (!active.is_empty()).then_some(active);
}

fn reference(job: &Found<Job>) -> ObjectReference {
    ObjectReference {
        api_version: Some(Job::API_VERSION.into()),
        kind: Some(Job::KIND.into()),
        name: Some(job.name().into()),
        namespace: Some(job.namespace().into()),
        uid: Some(job.uid().into()),
        resource_version: job.metadata.resource_version.clone(),
        field_path: None,
    }
}

/// The schedule of a CronJob. `None` if it is suspended or invalid; users are warned about the latter.
fn schedule(cron: &Found<CronJob>, spec: &CronJobSpec, plan: &mut Plan) -> Option<Schedule> {
    let parsed = Schedule::parse(&spec.schedule, spec.time_zone.as_deref());
    if let Err(error @ cron::Error::TimeZone(zone)) = &parsed {
        let message = format!("invalid timeZone: {zone:?}: {error}");
        plan.warn(cron, "UnknownTimeZone", message);
        return None;
    }
    if spec.suspend == Some(true) {
        return None;
    }
    let warn = |error: &cron::Error| {
        let message = format!("unparseable schedule: {:?} : {error}", spec.schedule);
        plan.warn(cron, "UnparseableSchedule", message);
    };
    parsed.inspect_err(warn).ok()
}

/// Starts a Job if one is due, and determines when to look again.
fn run(
    view: &View<'_>,
    cron: &Found<CronJob>,
    spec: &CronJobSpec,
    jobs: &[Found<Job>],
    status: &mut CronJobStatus,
    plan: &mut Plan,
) {
    let Some(schedule) = schedule(cron, spec, plan) else {
        return;
    };
    let created = cron.metadata.creation_timestamp.as_ref().map_or(0, ms_of);
    let begun = status.last_schedule_time.as_ref().map_or(created, ms_of);
    // `@every` counts from its last moment, not from whenever somebody looks.
    let last = latest(&schedule, begun, view.now_ms).map_or(begun, |(last, _)| last);
    let Some(next) = schedule.next_after(last) else {
        // Upstream's words for a date that never comes.
        let why = "time difference between two schedules is less than 1 second";
        let message = format!("invalid schedule: {} : {why}", spec.schedule);
        plan.warn(cron, "InvalidSchedule", message);
        return;
    };
    plan.requeue_after_ms(next.saturating_sub(view.now_ms) + LATENESS_MS);
    let deadline_ms = spec
        .starting_deadline_seconds
        .and_then(|seconds| u64::try_from(seconds).ok())
        .map(|seconds| seconds.saturating_mul(1000));
    let earliest = deadline_ms.map_or(begun, |ms| begun.max(view.now_ms.saturating_sub(ms)));
    let annotations = cron.metadata.annotations.as_ref();
    let changed = annotations.and_then(|annotations| annotations.get(RESCHEDULED));
    let changed = changed.and_then(|text| time::parse(text)).unwrap_or(0);
    let due = latest(&schedule, earliest, view.now_ms);
    let Some((scheduled, missed)) = due.filter(|(scheduled, _)| *scheduled > changed) else {
        return;
    };
    if missed > MANY_MISSED {
        let message = "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
        plan.warn(cron, "TooManyMissedTimes", message);
    }
    if deadline_ms.is_some_and(|ms| scheduled.saturating_add(ms) < view.now_ms) {
        let at = strtime::format("%a, %d %b %Y %H:%M:%S +0000", time_of(scheduled).0);
        let at = at.unwrap_or_default();
        let message = format!("Missed scheduled time to start a job: {at}");
        plan.warn(cron, "MissSchedule", message);
        return;
    }
    let moment = Moment {
        at_ms: scheduled,
        written: schedule.written(scheduled).unwrap_or_default(),
    };
    start(view, cron, spec, jobs, status, plan, moment);
}

/// A moment of the schedule.
struct Moment {
    at_ms: u64,
    /// In the time zone of the schedule.
    written: String,
}

fn start(
    view: &View<'_>,
    cron: &Found<CronJob>,
    spec: &CronJobSpec,
    jobs: &[Found<Job>],
    status: &mut CronJobStatus,
    plan: &mut Plan,
    moment: Moment,
) {
    let name = format!("{}-{}", cron.name(), moment.at_ms / 60_000);
    let known = view
        .snapshot
        .find("jobs.batch", cron.namespace(), &name)
        .is_some();
    if known || status.last_schedule_time.as_ref().map(ms_of) == Some(moment.at_ms) {
        return;
    }
    match spec.concurrency_policy.as_deref() {
        Some("Forbid") if status.active.is_some() => {
            let message = "Not starting job because prior execution is running and concurrency \
                           policy is Forbid";
            plan.event(cron, "JobAlreadyActive", message);
            return;
        }
        Some("Replace") => {
            let active = status.active.take().unwrap_or_default();
            let is_going = |job: &Found<Job>| job.metadata.deletion_timestamp.is_some();
            for job in jobs
                .iter()
                .filter(|job| is_in(&active, job) && !is_going(job))
            {
                delete(cron, job, plan);
            }
        }
        _ => {}
    }
    let template = spec.job_template.metadata.clone().unwrap_or_default();
    let mut annotations = template.annotations.unwrap_or_default();
    annotations.insert(SCHEDULED.into(), moment.written);
    let job = Job {
        metadata: ObjectMeta {
            name: Some(name),
            namespace: Some(cron.namespace().into()),
            labels: template.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![controller_ref(cron)]),
            ..ObjectMeta::default()
        },
        spec: spec.job_template.spec.clone(),
        status: None,
    };
    // The status is updated in the same transaction. Otherwise, the same time could be scheduled again after its job has been
    // deleted.
    plan.atomic = true;
    let report = CreateReport::new(cron, "Created job {}", "Error creating job: ");
    plan.create_for_owner(&job, report.cancel_owner_update_on_failure());
    status.last_schedule_time = Some(time_of(moment.at_ms));
}
