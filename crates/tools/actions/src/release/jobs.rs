//! Protects Jobs that run to completion, such as the migration of a database. A rollback or a later
//! release deletes such a Job, and a migration that is cut off can leave the data in any state.

use std::time::Duration;

use anyhow::Result;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::retry::Policy;
use kontiki_client::objects::ObjectClient;
use kontiki_client::typed::{containers, name_of, namespace_of, unix_ms};
use serde_json::Value;

use super::rollout::Rollout;
use super::watch::POLL_INTERVAL;
use super::{Release, Report};
use crate::undo::marks::LONG_RUNNING;
use crate::undo::{Changed, title_of};
use crate::workload::{Spec, Status};

/// How much of a Job's output is kept: the last lines of the containers of its newest pods.
const MAX_OUTPUT_LINES: usize = 500;
const MAX_OUTPUT_BYTES: usize = 64 << 10;
const MAX_OUTPUT_PODS: usize = 3;
/// The output comes from a node, which may not answer.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(15);

/// Whether an object is a Job that is expected to complete, and has not done so yet.
pub fn is_running_job(object: &Value) -> bool {
    let meta = Meta::new(object);
    let status = Status::of(object);
    object["kind"] == "Job"
        && meta.annotation(LONG_RUNNING).is_none()
        && !meta.is_deleting()
        && !Spec::of(object).suspend
        && ["Complete", "Failed"].iter().all(|it| status.true_condition(it).is_none())
}

/// Waits for the Job at `path` if it is running. Returns whether it has ended within `timeout`.
pub async fn wait_for_job(
    objects: &ObjectClient,
    path: &str,
    timeout: Duration,
    report: Report<'_>,
) -> Result<bool> {
    let mut attempts = Policy::within(timeout, POLL_INTERVAL).start();
    while attempts.next().await {
        if !objects.get(path).await?.is_some_and(|it| is_running_job(&it)) {
            return Ok(true);
        }
        if attempts.count() == 1 && !timeout.is_zero() {
            let title = title_of(path);
            let seconds = timeout.as_secs();
            report(&format!("Waiting up to {seconds} s for {title}, which is still running"));
        }
    }
    Ok(false)
}

/// The last lines that the Job at `path` has printed, indented. If they cannot be read, a line says
/// why.
pub async fn job_output(objects: &ObjectClient, path: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let reading = async {
        let mut pods = Rollout::read(objects, path).await?.map(|it| it.pods).unwrap_or_default();
        pods.sort_by_key(|it| unix_ms(it.metadata.creation_timestamp.as_ref()));
        for pod in &pods[pods.len().saturating_sub(MAX_OUTPUT_PODS)..] {
            for container in containers(pod) {
                let log = format!(
                    "/api/v1/namespaces/{}/pods/{}/log?container={}&tailLines={MAX_OUTPUT_LINES}\
                     &limitBytes={MAX_OUTPUT_BYTES}",
                    namespace_of(pod),
                    name_of(pod),
                    container.name
                );
                let response = objects.send("GET", &log, None).await?;
                response.check()?;
                let output = String::from_utf8_lossy(&response.body);
                lines.extend(output.lines().map(|line| format!("    {line}")));
            }
        }
        anyhow::Ok(())
    };
    match tokio::time::timeout(OUTPUT_TIMEOUT, reading).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => lines.push(format!("    (failed to read the output: {error:#})")),
        Err(_) => lines.push("    (the node did not send the output in time)".to_owned()),
    }
    lines
}

impl Release {
    /// Prepares the rollback of the Jobs among `changes`. Lets each running Job end first, except
    /// the one at the path `culprit`, which has used up its time already. Keeps the output of all.
    pub(super) async fn stop_jobs(
        &self,
        changes: &[Changed],
        culprit: Option<&str>,
        report: Report<'_>,
    ) {
        let is_task = |job: &Value| Meta::new(job).annotation(LONG_RUNNING).is_none();
        let jobs = changes.iter().filter(|it| it.kind() == "Job" && it.last().is_some_and(is_task));
        for Changed { path, title, .. } in jobs {
            let is_culprit = culprit == Some(path.as_str());
            let timeout = if is_culprit { Duration::ZERO } else { self.timeout };
            // If the Job cannot be read, the rollback reports that.
            let has_ended = wait_for_job(&self.objects, path, timeout, report).await;
            let output = job_output(&self.objects, path).await;
            if has_ended.is_ok_and(|it| !it) {
                report(&format!(
                    "Stopping {title}, which has not ended in time. Check what it has left half \
                     done. Its output so far:"
                ));
                output.iter().for_each(|line| report(line));
            } else {
                self.log.push(&format!("The output of {title}:"));
                output.iter().for_each(|line| self.log.push(line));
            }
        }
    }
}
