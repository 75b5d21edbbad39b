//! Implements the key `x-schedule`, which turns a service into a scheduled task: a CronJob that
//! runs the service's container at the given times, and never while an earlier run is active.

#[cfg(test)]
mod tests;

use anyhow::{Context as _, Result, bail, ensure};
use k8s_openapi::api::batch::v1::{CronJobSpec, CronJobStatus, JobSpec, JobTemplateSpec};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::time::human_since;
use kontiki_client::typed::age;
use kontiki_kinds::batch::cron;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::lifecycle::Request;
use crate::mapping::Mapping;
use crate::project::Project;
use crate::service::Service;
use crate::workload::{Kind, Workload};

pub const KEY: &str = "x-schedule";
pub const RESOURCE: &str = "cronjobs.batch";
const FIELDS: [&str; 3] = ["cron", "timezone", "timeout"];
const DEFAULT_TIME_ZONE: &str = "UTC";
/// How late a run may start, for example after an outage of the control plane or a long earlier
/// run. Without a limit, resuming a stopped task at noon would start the run of the night before.
const MAX_DELAY_SECONDS: i64 = 3600;
/// The API's limit for the name of a CronJob.
const MAX_NAME_BYTES: usize = 52;

pub struct Schedule {
    cron: String,
    time_zone: String,
    timeout_seconds: Option<i64>,
}

impl Schedule {
    /// Consumes `x-schedule`, which is a cron expression or a mapping of [`FIELDS`].
    pub fn take(service: &mut Mapping<'_>) -> Result<Option<Self>> {
        let fields = match service.take(KEY) {
            None => return Ok(None),
            Some(fields @ Value::Object(_)) => fields,
            Some(cron) => json!({"cron": cron}),
        };
        let place = service.path(KEY);
        let mut keys = Mapping::new(&place, fields, service.warnings)?;
        keys.allow_only(&FIELDS)?;
        let cron = keys.text("cron")?.unwrap_or_default().trim().to_owned();
        let time_zone = keys.text("timezone")?.map(|it| it.trim().to_owned());
        let time_zone = time_zone.filter(|it| !it.is_empty());
        let schedule = Self {
            cron,
            time_zone: time_zone.unwrap_or_else(|| DEFAULT_TIME_ZONE.to_owned()),
            timeout_seconds: keys.seconds("timeout")?,
        };
        schedule.check().context(place)?;
        Ok(Some(schedule))
    }

    fn check(&self) -> Result<()> {
        let Self { cron, time_zone, timeout_seconds } = self;
        ensure!(*timeout_seconds != Some(0), "the timeout must be positive");
        ensure!(
            !cron.contains("TZ="),
            "a schedule cannot contain a time zone. Write `{{cron: SCHEDULE, timezone: ZONE}}`."
        );
        match cron::Schedule::parse(cron, Some(time_zone)) {
            Ok(parsed) if parsed.next_after(0).is_some() => Ok(()),
            Ok(_) => bail!("the schedule {cron:?} names a date that does not exist"),
            Err(cron::Error::TimeZone(_)) => {
                bail!("unknown time zone {time_zone:?}: expected a name such as Europe/Berlin")
            }
            Err(cron::Error::Schedule(cause)) => bail!(
                "invalid schedule {cron:?}: {cause}. Give the minute, hour, day, month and day of \
                 the week, as in \"0 3 * * *\"."
            ),
        }
    }

    pub fn into_spec(self, mut job: JobSpec) -> CronJobSpec {
        job.active_deadline_seconds = self.timeout_seconds;
        CronJobSpec {
            schedule: self.cron,
            time_zone: Some(self.time_zone),
            concurrency_policy: Some("Forbid".to_owned()),
            starting_deadline_seconds: Some(MAX_DELAY_SECONDS),
            // This field is always sent, so that `up` resumes a stopped task.
            suspend: Some(is_scaled_to_zero(&job)),
            // The Jobs get no labels, so that `up` does not take them for outdated services.
            job_template: JobTemplateSpec { metadata: None, spec: Some(job) },
            ..Default::default()
        }
    }
}

fn is_scaled_to_zero(job: &JobSpec) -> bool {
    job.parallelism == Some(0)
}

/// Fails if a scheduled task has a name that is too long, or another service depends on it.
pub fn check_services(services: &[Service]) -> Result<()> {
    for task in services.iter().filter(|it| it.workload.is_scheduled()) {
        let name = &task.name;
        ensure!(
            task.workload.name().len() <= MAX_NAME_BYTES,
            "services.{name}: the name of a scheduled task can have at most {MAX_NAME_BYTES} \
             characters, including the project's name if that is needed as a prefix"
        );
        let depends = |it: &&Service| it.after.iter().any(|it| task.runs(&it.service));
        if let Some(other) = services.iter().find(depends) {
            bail!(
                "services.{}.depends_on: {name} is a scheduled task, which `up` does not run. \
                 Remove the dependency, or add a second service without `{KEY}`.",
                other.name
            );
        }
    }
    Ok(())
}

/// Fails before anything is changed if the project has a scheduled task, and the user has no access
/// to CronJobs.
pub async fn check_access(cluster: &Cluster, project: &Project) -> Result<()> {
    let Some(task) = project.services.iter().find(|it| it.workload.is_scheduled()) else {
        return Ok(());
    };
    let namespace = &cluster.namespace;
    let path = cluster.objects.resource_named(RESOURCE)?.path(namespace, "");
    let response = cluster.objects.send("GET", &format!("{path}?limit=1"), None).await?;
    ensure!(
        response.code != 403,
        "services.{}.{KEY}: a scheduled task is a CronJob, and you may not list the CronJobs of \
         namespace {namespace}. Ask an administrator for access to {RESOURCE}.",
        task.name
    );
    Ok(())
}

/// Carries out `stop`, `start` or `restart` for a scheduled task. `stop` suspends the schedule, and
/// `start` resumes it. A run that has begun is left to finish.
pub(crate) async fn request(cluster: &Cluster, task: &Workload, request: Request) -> Result<()> {
    let suspend = match request {
        Request::Stop { .. } => true,
        Request::Start => task.job_spec().is_some_and(is_scaled_to_zero),
        Request::Restart { .. } => {
            eprintln!("note: {} is a scheduled task, so it has nothing to restart", task.name());
            return Ok(());
        }
    };
    let path = cluster.path(&task.to_json())?;
    let patch = json!({"spec": {"suspend": suspend}});
    let stored = cluster.objects.send("PATCH", &path, Some(&patch)).await?.decode::<Workload>()?;
    if let Kind::CronJob(_, status) = &stored.kind
        && suspend
        && !status.active.or_empty().is_empty()
    {
        eprintln!("note: {} starts no further run, but its current run goes on", task.name());
    }
    Ok(())
}

/// Describes a task for `ps`, such as `Scheduled at 0 3 * * * (UTC), next run in 5h`.
pub fn describe(spec: &CronJobSpec, status: &CronJobStatus, now_ms: u64) -> String {
    let time_zone = spec.time_zone.as_deref().unwrap_or(DEFAULT_TIME_ZONE);
    let mut text = format!("Scheduled at {} ({time_zone})", spec.schedule);
    let parsed = cron::Schedule::parse(&spec.schedule, Some(time_zone)).ok();
    if spec.suspend == Some(true) {
        text += ", stopped";
    } else if let Some(next_ms) = parsed.and_then(|it| it.next_after(now_ms)) {
        text += &format!(", next run in {}", human_since(now_ms, next_ms));
    }
    let began = status.last_schedule_time.as_ref();
    if began.is_some() && status.active.or_empty().is_empty() {
        let outcome =
            if status.last_successful_time.as_ref() >= began { "succeeded" } else { "failed" };
        text += &format!(", last run {outcome} {} ago", age(began, now_ms));
    }
    text
}
