//! Polls rollouts, and decides when they have succeeded or cannot succeed any more.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use kontiki_apimachinery::field_path::OrEmpty as _;
use kontiki_apimachinery::meta::Meta;
use kontiki_apimachinery::pod::HasPhase as _;
use kontiki_client::objects::ObjectClient;
use kontiki_client::typed::{
    container_statuses, init_container_statuses, is_pod_ready, last_terminated, name_of,
    namespace_of, running, terminated, waiting,
};
use kontiki_findings::container::has_failure;
use kontiki_pod_options::EXITED;
use serde_json::Value;
use tokio::time::Instant;

use super::Release;
use super::rollout::Rollout;
use crate::explain;
use crate::undo::marks::HELD;
use crate::undo::title_of;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a new pod must run before it counts as healthy, as with Docker Swarm's `monitor`.
pub(super) const MONITOR: Duration = Duration::from_secs(5);
/// A container counts as failed after this many crashes, if they span at least [`MONITOR`].
const MAX_CRASHES: i32 = 3;
/// For this long, crashes are ignored while another workload is still starting. The crashing
/// program may be waiting for that workload, such as a database.
const DEPENDENCY_GRACE: Duration = Duration::from_secs(60);
/// A pod counts as failed once it has lacked its image or configuration for this long. That leaves
/// time for a second pull, which a node tries after 10 seconds.
const BLOCKED_GRACE: Duration = Duration::from_secs(20);
/// A pod counts as failed once a container has been in the state `Exited` for this long. The delay
/// is needed because the container may have exited before the release, in which case `compose up`
/// is about to restart it.
const EXIT_GRACE: Duration = Duration::from_secs(3);
/// The maximum number of workloads whose failure is explained.
const MAX_EXPLAINED: usize = 3;
/// The time limit for explaining a failure. The rollback waits for the explanation, which reads
/// logs from nodes that may not respond.
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("the release was interrupted")]
    Interrupted,
    #[error("{0:#}")]
    Error(anyhow::Error),
    #[error("{} {problem}", title_of(.path))]
    Workload { path: String, problem: String },
}

impl Failure {
    /// The path of the workload that has failed.
    pub fn path(&self) -> Option<&str> {
        match self {
            Self::Workload { path, .. } => Some(path),
            Self::Interrupted | Self::Error(_) => None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// The workloads of a new release.
    Release,
    /// Workloads that the release has not changed. Their pods count as healthy without first
    /// running for [`MONITOR`], unless they have restarted.
    Unchanged,
    /// Workloads that a rollback has restored. Crashes are ignored, because a pod may need another
    /// workload that is not back yet. If the failed release has left pods that no controller will
    /// replace, the watcher deletes them.
    Recovery,
}

/// A workload to wait for.
#[derive(Clone)]
pub(super) struct Subject {
    pub path: String,
    pub title: String,
    /// Whether the workload has a temporary `minReadySeconds` that slows down its rollout (see
    /// [`hold`](super::hold)).
    pub is_held: bool,
    /// Whether the workload is a Job with `ttlSecondsAfterFinished`.
    pub has_ttl: bool,
    /// The UIDs of the pods that still have the configuration of a failed release.
    pub stale_pods: BTreeSet<String>,
}

impl Subject {
    pub fn new(path: String, workload: &Value) -> Self {
        Self {
            title: title_of(&path),
            path,
            is_held: Meta::new(workload).annotation(HELD).is_some(),
            has_ttl: !workload["spec"]["ttlSecondsAfterFinished"].is_null(),
            stale_pods: BTreeSet::new(),
        }
    }
}

/// What the polls so far have shown about a workload.
#[derive(Default)]
struct Progress {
    /// How long the workload has been unhealthy.
    waited: Duration,
    /// Whether the rollout is incomplete, and no current pod has failed.
    is_starting: bool,
    /// Whether the workload needs no further polls.
    is_final: bool,
    /// Why the health of the workload cannot be checked.
    note: Option<&'static str>,
    /// The progress of each pod, by UID.
    pods: BTreeMap<String, PodProgress>,
}

/// What the polls so far have shown about a pod. All times are values of [`Watcher::now`].
#[derive(Default)]
struct PodProgress {
    /// The number of crashes at the last poll; `None` before the first.
    n_crashes: Option<i32>,
    /// The number of crashes that do not count toward [`MAX_CRASHES`], because they happened before
    /// the first poll or while crashes were ignored.
    n_excused: i32,
    first_crash: Option<Duration>,
    /// Since when the pod has run without a crash; `None` while no container runs.
    running_since: Option<Duration>,
    /// Since when the pod has been unable to start a container.
    blocked_since: Option<Duration>,
    /// When a container was first seen to have exited without being restarted.
    exited_since: Option<Duration>,
    is_culprit: bool,
}

pub(super) struct Watcher<'a> {
    release: &'a Release,
    mode: Mode,
    timeout: Duration,
    subjects: Vec<Subject>,
    /// The progress of each workload, by path.
    progress: BTreeMap<String, Progress>,
    /// The time since the watcher was created, not counting the time in which the API server was
    /// unavailable.
    now: Duration,
    /// The time of the last poll, and the sum of the outages up to then.
    last_poll: (Instant, Duration),
}

impl<'a> Watcher<'a> {
    pub fn new(release: &'a Release, mode: Mode, timeout: Duration) -> Self {
        let subjects = Vec::new();
        let progress = BTreeMap::new();
        let last_poll = (Instant::now(), release.api.outage());
        Self { release, mode, timeout, subjects, progress, now: Duration::ZERO, last_poll }
    }

    pub fn set_subjects(&mut self, subjects: Vec<Subject>) {
        self.subjects = subjects;
    }

    /// Returns a note for each workload that counts as healthy only because it cannot be checked.
    pub fn notes(&self) -> Vec<String> {
        let note = |(path, progress): (&String, &Progress)| {
            Some(format!("{} was not checked: {}", title_of(path), progress.note?))
        };
        self.progress.iter().filter_map(note).collect()
    }

    /// Reads all workloads once. Returns whether all are healthy.
    pub async fn poll(&mut self) -> Result<bool, Failure> {
        let objects = &self.release.objects;
        let mut rollouts = Vec::new();
        for subject in &self.subjects {
            if !self.progress.entry(subject.path.clone()).or_default().is_final {
                let rollout =
                    Rollout::read(objects, &subject.path).await.map_err(Failure::Error)?;
                rollouts.push((subject, rollout));
            }
        }
        let instant = Instant::now();
        let outage = self.release.api.outage();
        let step = (instant - self.last_poll.0).saturating_sub(outage - self.last_poll.1);
        (self.last_poll, self.now) = ((instant, outage), self.now + step);

        let mut are_healthy = true;
        for (subject, rollout) in rollouts {
            let mut others = self.progress.iter().filter(|(path, _)| **path != subject.path);
            let is_other_starting = others.any(|(_, it)| it.is_starting);
            let progress = self.progress.entry(subject.path.clone()).or_default();
            let failure = |problem| Failure::Workload { path: subject.path.clone(), problem };
            let Some(rollout) = rollout else {
                if !subject.has_ttl {
                    return Err(failure("was deleted during its rollout".to_owned()));
                }
                progress.note =
                    Some("the Job and its result were deleted because of ttlSecondsAfterFinished");
                (progress.is_final, progress.is_starting) = (true, false);
                continue;
            };
            let poll = Poll {
                objects,
                mode: self.mode,
                now: self.now,
                excuses_crashes: self.mode == Mode::Recovery
                    || is_other_starting && progress.waited < DEPENDENCY_GRACE,
            };
            let is_replacing = self.mode == Mode::Recovery
                && replace_pods(objects, subject, &rollout).await.map_err(Failure::Error)?;
            if !is_replacing && progress.update(&poll, &rollout).await.map_err(failure)? {
                continue;
            }
            are_healthy = false;
            progress.waited += step;
            let monitor = if rollout.is_complete() { MONITOR } else { Duration::ZERO };
            if progress.waited > self.timeout.saturating_add(monitor) {
                let state = if rollout.kind() == "Job" { "complete" } else { "healthy" };
                return Err(failure(format!("is not {state} after {} s", self.timeout.as_secs())));
            }
        }
        Ok(are_healthy)
    }

    /// Explains why the workload at the API path `culprit` has failed. Also explains other
    /// workloads that have failed pods.
    pub async fn explain(&self, mut subjects: Vec<Subject>, culprit: Option<&str>) -> Vec<String> {
        let objects = &self.release.objects;
        let mut lines = Vec::new();
        subjects.sort_by_key(|it| Some(it.path.as_str()) != culprit);
        let explaining = async {
            let mut n_explained = 0;
            for subject in &subjects {
                // A failure to explain must not keep the release from being rolled back.
                let Ok(Some(rollout)) = Rollout::read(objects, &subject.path).await else {
                    continue;
                };
                let pods = self.progress.get(&subject.path).map(|it| &it.pods);
                let is_culprit = |pod: &Pod| {
                    pods.and_then(|it| it.get(pod.metadata.uid.or_empty()))
                        .is_some_and(|it| it.is_culprit)
                };
                let suspects =
                    rollout.current_pods().filter(|it| has_failure(it) || !is_pod_ready(it));
                let pod = suspects.max_by_key(|it| (is_culprit(it), has_failure(it)));
                let has_failed = rollout.status.true_condition("Failed").is_some()
                    || !rollout.is_complete() && pod.is_some_and(has_failure);
                if Some(subject.path.as_str()) == culprit || has_failed {
                    lines.push(format!("{}:", subject.title));
                    lines.extend(explain::failed_rollout(objects, &rollout.object, pod).await);
                    n_explained += 1;
                }
                if n_explained == MAX_EXPLAINED {
                    break;
                }
            }
        };
        if tokio::time::timeout(EXPLAIN_TIMEOUT, explaining).await.is_err() {
            lines.push(
                "The explanation is incomplete, because the cluster did not answer in time"
                    .to_owned(),
            );
        }
        lines
    }
}

/// The inputs that are needed to evaluate a workload and its pods during one poll.
struct Poll<'a> {
    objects: &'a ObjectClient,
    mode: Mode,
    now: Duration,
    excuses_crashes: bool,
}

impl Progress {
    /// Returns whether the workload is healthy, or an error if it has failed. The error is a phrase
    /// such as "keeps crashing", which is printed after the workload's name.
    async fn update(&mut self, poll: &Poll<'_>, rollout: &Rollout) -> Result<bool, String> {
        let status = &rollout.status;
        if rollout.kind() == "Job"
            && let Some(failed) = status.true_condition("Failed")
        {
            return Err(format!("has failed: {}", failed.message.trim_end_matches('.')));
        }
        self.note = rollout.pause();
        self.is_final = rollout.kind() == "Job" && status.true_condition("Complete").is_some();
        if self.note.is_some() || self.is_final {
            self.is_starting = false;
            return Ok(true);
        }
        self.is_starting = !rollout.is_complete() && !rollout.current_pods().any(has_failure);
        let mut is_healthy = rollout.is_complete();
        for pod in rollout.current_pods().filter(|it| !it.phase().is_terminal()) {
            let progress = self.pods.entry(pod.metadata.uid.or_empty().to_owned()).or_default();
            let is_steady = progress.update(poll, pod).await;
            progress.is_culprit = is_steady.is_err();
            is_healthy &= is_steady?;
        }
        Ok(is_healthy)
    }
}

impl PodProgress {
    /// Returns whether the pod has run for long enough to count as healthy, or an error that says
    /// why the pod has failed.
    async fn update(&mut self, poll: &Poll<'_>, pod: &Pod) -> Result<bool, String> {
        let statuses = || init_container_statuses(pod).iter().chain(container_statuses(pod));
        let reason = |status| waiting(status).map_or("", |it| it.reason.or_empty());
        if let Some(status) = statuses().find(|it| reason(it) == EXITED) {
            let code = last_terminated(status).map_or(0, |it| it.exit_code);
            let has_stayed = poll.now - *self.exited_since.get_or_insert(poll.now) >= EXIT_GRACE;
            return if has_stayed {
                Err(format!("has exited with code {code}"))
            } else {
                Ok(false)
            };
        }
        self.exited_since = None;

        let n_crashes = statuses().map(crashes).max().unwrap_or(0);
        let earlier = self.n_crashes.replace(n_crashes);
        if earlier.is_none() || poll.excuses_crashes {
            self.n_excused = n_crashes;
        }
        if earlier.is_some_and(|it| it < n_crashes) {
            self.running_since = None;
            let first = *self.first_crash.get_or_insert(poll.now);
            if n_crashes - self.n_excused >= MAX_CRASHES && poll.now - first >= MONITOR {
                return Err("keeps crashing".to_owned());
            }
        }

        let obstacle = match statuses().map(reason).find_map(obstacle) {
            None if statuses().all(|it| running(it).is_none()) && n_crashes == 0 => {
                let is_missing = explain::lacks_configuration(poll.objects, pod).await;
                is_missing.then_some("lacks a ConfigMap or Secret")
            }
            found => found,
        };
        if poll.mode != Mode::Recovery
            && let Some(problem) = obstacle
        {
            if poll.now - *self.blocked_since.get_or_insert(poll.now) >= BLOCKED_GRACE {
                return Err(problem.to_owned());
            }
        } else if statuses().any(|it| running(it).is_some()) {
            self.blocked_since = None;
        }

        if container_statuses(pod).iter().all(|it| running(it).is_none()) {
            self.running_since = None;
            return Ok(false);
        }
        let has_run = poll.now - *self.running_since.get_or_insert(poll.now) >= MONITOR;
        Ok(has_run || poll.mode == Mode::Unchanged && n_crashes == 0)
    }
}

/// Counts the crashes of a container, including one that has not been followed by a restart yet.
fn crashes(status: &ContainerStatus) -> i32 {
    let is_down = waiting(status).is_some() && last_terminated(status).is_some()
        || terminated(status).is_some_and(|it| it.exit_code != 0);
    status.restart_count.saturating_add(is_down.into())
}

/// Describes the problem behind a container's waiting reason. Returns `None` unless the reason
/// means that the container cannot be started.
fn obstacle(reason: &str) -> Option<&'static str> {
    match reason {
        "ErrImagePull" | "ImagePullBackOff" | "ErrImageNeverPull" | "InvalidImageName" => {
            Some("cannot get its image")
        }
        "CreateContainerConfigError" | "CreateContainerError" => Some("cannot create a container"),
        _ => None,
    }
}

/// After a rollback, deletes the pods of the failed release that the workload's controller would
/// not replace by itself. Ready pods are deleted one at a time, so that the workload keeps serving.
/// Returns whether any of `subject.stale_pods` are left.
async fn replace_pods(
    objects: &ObjectClient,
    subject: &Subject,
    rollout: &Rollout,
) -> Result<bool> {
    let is_stale = |pod: &&Pod| subject.stale_pods.contains(pod.metadata.uid.or_empty());
    // The StatefulSet controller does not replace a pod that is not ready, even if the pod has an
    // outdated template. Such a pod has to be deleted here.
    let stuck = rollout
        .outdated_pods()
        .filter(|it| rollout.kind() == "StatefulSet" && !rollout.is_below_partition(it));
    let broken =
        rollout.current_pods().filter(is_stale).chain(stuck).filter(|it| !is_pod_ready(it));
    let may_disrupt = rollout.is_complete() && !rollout.has_terminating_pods;
    let serving = if may_disrupt { rollout.pods.iter().find(is_stale) } else { None };
    for pod in broken.chain(serving) {
        let path = format!("/api/v1/namespaces/{}/pods/{}", namespace_of(pod), name_of(pod));
        let options = serde_json::json!({"apiVersion": "v1", "kind": "DeleteOptions",
            "preconditions": {"uid": pod.metadata.uid}});
        let response = objects.send("DELETE", &path, Some(&options)).await?;
        if !matches!(response.code, 404 | 409) {
            response.check()?;
        }
    }
    Ok(rollout.pods.iter().any(|it| is_stale(&it)))
}
