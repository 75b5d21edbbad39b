//! Saves the last log lines of a pod's containers when the pod has failed, and before its
//! containers are removed.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Namespace;
use kontiki_agent_core::pod::{PodExt as _, is_sidecar};
use kontiki_agent_stats::history::workloads;
use kontiki_apimachinery::time;
use kontiki_base::resources::NAMESPACES;
use kontiki_kept_logs::{KeptPod, Run};
use kontiki_runtime::{Container, ContainerState, LogOptions, Runtime};
use tokio::time::{Instant, timeout_at};

use super::Worker;
use super::pod_containers::ContainerExt as _;
use crate::kept_logs::KeptLogs;

const RUN_LINES: i64 = 2000;
/// The limits in bytes include the timestamp of each line.
const RUN_BYTES: usize = 192 << 10;
const POD_BYTES: usize = 256 << 10;
const POD_RUNS: usize = 16;
/// How long reading all logs of a pod may delay the pod's removal.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// A pod counts as failed if one of its containers crashed within this time before the pod ended.
const RECENT_CRASH_MS: u64 = 600_000;

#[derive(Default)]
pub(super) struct LogKeeping {
    /// The uid of the pod's namespace. It is noted early, because the node's cache drops a
    /// Namespace when the namespace's last pod leaves the node.
    namespace_uid: Option<String>,
    /// The ids of the containers that were stopped because the pod was deleted.
    pub stopped: BTreeSet<String>,
    is_done: bool,
}

impl Worker {
    /// Notes the uid of the pod's namespace. This is skipped for a pod that is no longer assigned
    /// to this node, because a namespace with the same name may belong to another team by now.
    pub(super) fn note_namespace(&mut self) {
        let is_known = self.log_keeping.namespace_uid.is_some();
        if is_known || self.removed || self.deps.kept_logs.is_none() {
            return;
        }
        let namespace = self.deps.cache.get::<Namespace>(NAMESPACES, "", self.pod.namespace());
        self.log_keeping.namespace_uid = namespace.and_then(|it| it.metadata.uid);
    }

    /// Saves the pod's logs. There is only one attempt, so that a failure does not hold up the
    /// pod's removal repeatedly.
    pub(super) async fn keep_logs(&mut self) {
        if std::mem::replace(&mut self.log_keeping.is_done, true) {
            return;
        }
        if let Some(kept_logs) = &self.deps.kept_logs
            && let Err(error) = Box::pin(self.copy_logs(kept_logs)).await
        {
            tracing::warn!(%error, pod = %self.full_name(), "failed to keep the logs of a pod");
        }
    }

    async fn copy_logs(&self, kept_logs: &KeptLogs) -> io::Result<()> {
        let Some((mut pod, ids)) = self.describe() else {
            return Ok(());
        };
        if !kept_logs.wants(&pod).await? {
            return Ok(());
        }
        let deadline = Instant::now() + READ_TIMEOUT;
        let mut left_bytes = POD_BYTES;
        for (run, id) in pod.runs.iter_mut().zip(ids) {
            let read = read_end(&*self.deps.runtime, id, left_bytes.min(RUN_BYTES));
            match timeout_at(deadline, read).await.unwrap_or_else(|error| Err(error.into())) {
                Ok(log) => {
                    left_bytes = left_bytes.saturating_sub(log.len());
                    let (text, times) = split_timestamps(&log);
                    run.log = Some(text);
                    run.line_times_unix_ms = times;
                }
                Err(error) => {
                    tracing::warn!(%error, container = id, "failed to read a container's log, so the log is not kept");
                }
            }
        }
        kept_logs.add(pod).await
    }

    /// Returns a description of the pod without its logs, and the container id of each run. A run
    /// is one attempt of a container. Returns `None` if no logs remain to be saved.
    fn describe(&self) -> Option<(KeptPod, Vec<&str>)> {
        let existing = self.containers.0.iter().filter(|it| self.engine_has(&it.id));
        let mut runs: Vec<(Run, &str)> =
            existing.filter_map(|it| Some((self.run_of(it)?, it.id.as_str()))).collect();
        let ended_unix_ms = runs.iter().map(|(run, _)| run.finished_unix_ms).max()?;
        for (run, _) in &mut runs {
            run.has_failed &= ended_unix_ms - run.finished_unix_ms < RECENT_CRASH_MS
                || self.pod.restart_policy() == "Never";
        }
        runs.sort_by_key(|(run, _)| Reverse((run.has_failed, run.finished_unix_ms)));
        let (runs, ids): (Vec<Run>, Vec<&str>) = runs.into_iter().take(POD_RUNS).unzip();
        let reason = self.state.failed.as_ref().map(|(reason, _)| reason.clone());
        let workloads = workloads(&self.pod).into_iter();
        let pod = KeptPod {
            uid: self.pod.uid().to_owned(),
            name: self.pod.name().to_owned(),
            namespace_uid: self.log_keeping.namespace_uid.clone()?,
            node: self.deps.node.name.clone(),
            workloads: workloads.map(|it| format!("{}/{}", it.kind, it.name)).collect(),
            created_unix_ms: self.pod.metadata.creation_timestamp.as_ref().map_or(0, time::unix_ms),
            ended_unix_ms,
            has_failed: reason.is_some() || runs.iter().any(|run| run.has_failed),
            reason: reason.unwrap_or_default(),
            runs,
        };
        Some((pod, ids))
    }

    fn run_of(&self, found: &Container) -> Option<Run> {
        let ContainerState::Exited { code, oom, finished_ms, .. } = found.state else {
            return None;
        };
        (!found.is_pause()).then(|| Run {
            container: found.container().to_owned(),
            attempt: found.attempt(),
            exit_code: code,
            is_out_of_memory: oom,
            has_failed: code != 0 && !self.is_harmless_exit(found),
            // A container that could not be started may have no finish time.
            finished_unix_ms: finished_ms.max(found.created_ms),
            ..Run::default()
        })
    }

    /// Whether an exit does not count as a failure, regardless of its exit code. This is the case
    /// if the container was stopped together with its pod, is an ephemeral container, or has
    /// succeeded in a later attempt.
    fn is_harmless_exit(&self, found: &Container) -> bool {
        let name = found.container();
        let stopped = &self.log_keeping.stopped;
        let Some((spec, newest)) = self.pod.container(name).zip(self.containers.newest(name))
        else {
            return true;
        };
        let is_init = self.pod.init_containers().iter().any(|init| init.name == name);
        stopped.contains(&found.id)
            || (is_init && is_sidecar(spec) && newest.id == found.id)
            || (newest.exit_code() == Some(0) && !stopped.contains(&newest.id))
    }
}

/// The last lines of a container's log with their timestamps, in at most `max_bytes`.
async fn read_end(runtime: &dyn Runtime, id: &str, max_bytes: usize) -> io::Result<String> {
    let options =
        LogOptions { tail_lines: Some(RUN_LINES), timestamps: true, ..LogOptions::default() };
    let mut chunks = runtime.logs(id, &options).await.map_err(io::Error::other)?;
    let mut end = Vec::new();
    while let Some(chunk) = chunks.next().await {
        end.extend_from_slice(&chunk.map_err(io::Error::other)?);
        // Keep one extra byte, which shows whether the remaining text begins at the start of a
        // line.
        end.drain(..end.len().saturating_sub(max_bytes + 1));
    }
    Ok(last_lines(&String::from_utf8_lossy(&end), max_bytes).to_owned())
}

/// Separates a log into its text and the time of each line. The time is 0 for a line whose start
/// was cut off.
fn split_timestamps(log: &str) -> (String, Vec<u64>) {
    let mut text = String::new();
    let mut times = Vec::new();
    for line in log.split_inclusive('\n') {
        let parts =
            line.split_once(' ').and_then(|(stamp, rest)| Some((time::parse(stamp)?, rest)));
        let (unix_ms, rest) = parts.unwrap_or((0, line));
        text.push_str(rest);
        times.push(unix_ms);
    }
    (text, times)
}

/// The last whole lines that fit into `max_bytes`. If even the last line does not fit, returns the
/// end of that line.
fn last_lines(text: &str, max_bytes: usize) -> &str {
    let start = text.ceil_char_boundary(text.len().saturating_sub(max_bytes));
    let (dropped, end) = text.split_at(start);
    if dropped.is_empty() || dropped.ends_with('\n') {
        return end;
    }
    end.split_once('\n').map(|(_, rest)| rest).filter(|rest| !rest.is_empty()).unwrap_or(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_keeps_its_time_apart_from_its_text() {
        let log = "cut off\n1970-01-01T00:00:01.500000000Z a b\n1970-01-01T00:00:02Z \n";
        assert_eq!(split_timestamps(log), ("cut off\na b\n\n".to_owned(), vec![0, 1500, 2000]));
    }

    #[test]
    fn long_log_is_cut_at_a_line_or_else_at_a_character() {
        assert_eq!(last_lines("one\ntwo\n", 8), "one\ntwo\n");
        assert_eq!(last_lines("one\ntwo\n", 6), "two\n");
        assert_eq!(last_lines("zero\none\ntwo\n", 8), "one\ntwo\n");
        assert_eq!(last_lines("äöü\n", 4), "ü\n");
        assert_eq!(last_lines("one\n", 0), "");
    }
}
