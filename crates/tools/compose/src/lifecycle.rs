//! Implements `stop`, `start` and `restart`. These commands keep the pods of a service. They write
//! a request into each pod's [`LIFECYCLE_ANNOTATION`], and the node's agent carries it out.
//!
//! The exception is `restart` on servers. There, a service with rolling updates gets new pods, so
//! that it keeps answering.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use kontiki_apimachinery::meta::annotation;
use kontiki_apimachinery::pod::{HasPhase as _, node_name};
use kontiki_client::typed::{self, Decode as _, container_statuses, terminated};
use kontiki_io::output::Progress;
use kontiki_pod_options::{LIFECYCLE_ANNOTATION, Lifecycle, Lifecycles, RestartPolicy};
use serde_json::json;

use crate::apply::{self, STOP_MARGIN, nodes};
use crate::cluster::{Cluster, is_named};
use crate::load::Loaded;
use crate::progress::{self, has_run, is_held};
use crate::releases::LockArgs;
use crate::service::Condition;
use crate::up::WAIT_SECONDS;
use crate::workload::{Record, Workload};
use crate::{origin, secrets};

/// Shorter than the interval of other waits, because a restart only takes a moment.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Default, clap::Args)]
pub struct StopArgs {
    /// Services to stop [default: all]
    pub services: Vec<String>,
    /// Seconds until a container is killed, or -1 for never [default: its stop_grace_period]
    #[arg(short, long, allow_negative_numbers = true, value_name = "SECONDS")]
    pub timeout: Option<i32>,
}

#[derive(Debug, Default, clap::Args)]
pub struct StartArgs {
    /// Services to start, with those that they depend on [default: all]
    pub services: Vec<String>,
    /// Wait until the services are healthy
    #[arg(long)]
    pub wait: bool,
    /// Seconds to wait for each service [default: 300]
    #[arg(long, value_name = "SECONDS")]
    pub wait_timeout: Option<u32>,
}

#[derive(Debug, Default, clap::Args)]
pub struct RestartArgs {
    /// Services to restart [default: all]
    pub services: Vec<String>,
    /// Do not restart services that depend on these with `restart: true`
    #[arg(long)]
    pub no_deps: bool,
    /// Seconds until a container is killed, or -1 for never [default: its stop_grace_period]
    #[arg(short, long, allow_negative_numbers = true, value_name = "SECONDS")]
    pub timeout: Option<i32>,
    /// Seconds to wait for each service [default: 300]
    #[arg(long, value_name = "SECONDS")]
    pub wait_timeout: Option<u32>,
    #[command(flatten)]
    pub lock: LockArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Request {
    Stop { grace_s: Option<u64> },
    Start,
    Restart { grace_s: Option<u64> },
}

/// The containers of a workload that a command applies to.
pub(crate) struct Target<'a> {
    workload: &'a Workload,
    depth: usize,
    /// Maps each selected container to the name of its service.
    services: BTreeMap<String, String>,
    /// Whether a restart replaces the pods by a rolling update.
    is_rolled: bool,
}

/// A container whose agent has yet to carry out a request.
struct Pending {
    pod_uid: Option<String>,
    container: String,
    /// The restart count of the container when the request was made; `None` if it had never run.
    restart_count: Option<i32>,
}

/// Stops services, each before those that it depends on.
pub async fn stop(cluster: &Cluster, file: Option<&Loaded>, args: &StopArgs) -> Result<()> {
    let targets = targets(cluster, &named(cluster, file, &args.services).await?);
    let unsupported = nodes::without_lifecycle(cluster).await?;
    for target in &targets {
        if let Some(node) = target.node_among(cluster, &unsupported).await? {
            bail!(
                "{} cannot be stopped, because its node {node} has an older agent or a kubelet. \
                 Run `kontiki upgrade`, or use `down`.",
                target.name()
            );
        }
    }
    let request = Request::Stop { grace_s: grace_seconds(args.timeout) };
    let mut progress = Progress::default();
    for round in targets.chunk_by(|left, right| left.depth == right.depth).rev() {
        let mut sent = Vec::new();
        for target in round {
            sent.push(target.send(cluster, request).await?);
        }
        for (target, pending) in round.iter().zip(sent) {
            progress.begin(&target.name());
            target.finish(cluster, request, &pending, STOP_MARGIN).await?;
            progress.end("stopped");
        }
    }
    for target in &targets {
        progress::wait_for_endpoints(cluster, target.workload).await?;
    }
    Ok(())
}

/// Starts the stopped or exited containers of the named services and of their dependencies.
pub async fn start(cluster: &Cluster, file: Option<&Loaded>, args: &StartArgs) -> Result<()> {
    let mut services = named(cluster, file, &args.services).await?;
    for (record, _) in records(cluster).into_iter().rev() {
        if record.services.values().any(|it| services.contains(it)) {
            services.extend(record.after.into_iter().map(|it| it.service));
        }
    }
    let targets = targets(cluster, &services);
    let timeout = wait_timeout(args.wait_timeout);
    let workloads: Vec<&Workload> = targets.iter().map(|it| it.workload).collect();
    crate::published::check_stored(cluster, &workloads).await?;
    start_in_order(cluster, &targets, Request::Start, timeout).await?;
    if !args.wait {
        return Ok(());
    }
    let mut progress = Progress::default();
    for target in &targets {
        let name = target.name();
        progress.begin(&name);
        let own = (name.as_str(), target.workload);
        progress::wait(cluster, &mut progress, own, Condition::Healthy, timeout).await?;
        progress.end("is ready");
    }
    Ok(())
}

/// Restarts services, and those whose `depends_on` has `restart: true` for them.
pub async fn restart(cluster: &Cluster, file: Option<&Loaded>, args: &RestartArgs) -> Result<()> {
    let mut services = named(cluster, file, &args.services).await?;
    if !args.no_deps {
        for (record, _) in records(cluster) {
            if !record.restarts_with.is_disjoint(&services) {
                services.extend(record.services.into_values());
            }
        }
    }
    let request = Request::Restart { grace_s: grace_seconds(args.timeout) };
    let timeout = wait_timeout(args.wait_timeout);
    let mut targets = targets(cluster, &services);
    if secrets::is_on_servers(cluster).await? {
        apply::wait_for_migrations(cluster, timeout).await?;
        for target in targets.iter_mut().filter(|it| apply::has_rolling_updates(it.workload)) {
            target.is_rolled = true;
            if args.timeout.is_some() {
                eprintln!(
                    "note: --timeout does not apply to {}. Its containers are replaced gradually, \
                     and each gets its stop_grace_period.",
                    target.name()
                );
            }
        }
    }
    start_in_order(cluster, &targets, request, timeout).await
}

/// Starts or restarts the targets in the order of their dependencies. A target waits until its
/// dependencies among `targets` meet their conditions.
async fn start_in_order(
    cluster: &Cluster,
    targets: &[Target<'_>],
    request: Request,
    timeout: Duration,
) -> Result<()> {
    if targets.is_empty() {
        bail!(
            "project {} has no containers in namespace {}. Run `kontiki compose up`.",
            cluster.project,
            cluster.namespace
        );
    }
    let unsupported = nodes::without_lifecycle(cluster).await?;
    let mut progress = Progress::default();
    for round in targets.chunk_by(|left, right| left.depth == right.depth) {
        let mut sent = Vec::new();
        for target in round {
            target.wait_for_dependencies(cluster, targets, &mut progress, timeout).await?;
            sent.push(target.begin_start(cluster, request, &unsupported, timeout).await?);
        }
        for (target, pending) in round.iter().zip(sent) {
            let name = target.name();
            progress.begin(&name);
            target.finish(cluster, request, &pending, timeout).await?;
            let own = (name.as_str(), target.workload);
            let condition = if target.is_rolled { Condition::Healthy } else { Condition::Started };
            progress::wait(cluster, &mut progress, own, condition, timeout).await?;
            progress.end(if request == Request::Start { "started" } else { "restarted" });
        }
    }
    Ok(())
}

fn grace_seconds(timeout: Option<i32>) -> Option<u64> {
    timeout.map(|seconds| u64::try_from(seconds).unwrap_or(u32::MAX.into()))
}

fn wait_timeout(seconds: Option<u32>) -> Duration {
    Duration::from_secs(seconds.map_or(WAIT_SECONDS, u64::from))
}

/// The project's workloads, each after those that it depends on.
fn records(cluster: &Cluster) -> Vec<(Record, &Workload)> {
    let mut records: Vec<_> =
        cluster.existing.workloads.iter().map(|it| (Record::of(it), it)).collect();
    records.sort_by_key(|(record, _)| record.depth);
    records
}

/// The services that a command applies to. These are the `typed` names. Without names, they are the
/// services of `file`, or all services of the project if there is no file.
async fn named(
    cluster: &Cluster,
    file: Option<&Loaded>,
    typed: &[String],
) -> Result<BTreeSet<String>> {
    if typed.is_empty()
        && let Some(file) = file
    {
        return Ok(origin::own_services(&cluster.existing, file).await.into_iter().collect());
    }
    cluster.check_services(typed)?;
    Ok(records(cluster)
        .into_iter()
        .flat_map(|(record, _)| record.services.into_values())
        .filter(|service| typed.is_empty() || typed.iter().any(|it| is_named(service, it)))
        .collect())
}

fn targets<'a>(cluster: &'a Cluster, services: &BTreeSet<String>) -> Vec<Target<'a>> {
    let mut targets = Vec::new();
    for (_, workload) in records(cluster) {
        let mut target = Target::new(workload);
        target.services.retain(|_, service| services.contains(service));
        if !target.services.is_empty() {
            targets.push(target);
        }
    }
    targets
}

impl<'a> Target<'a> {
    /// All containers of a workload.
    pub(crate) fn new(workload: &'a Workload) -> Self {
        let Record { depth, services, .. } = Record::of(workload);
        Self { workload, depth, services, is_rolled: false }
    }

    /// Sends a request, and waits until the agents have carried it out.
    pub(crate) async fn run(
        &self,
        cluster: &Cluster,
        request: Request,
        timeout: Duration,
    ) -> Result<()> {
        let pending = self.send(cluster, request).await?;
        self.finish(cluster, request, &pending, timeout).await
    }

    fn name(&self) -> String {
        self.services.values().map(String::as_str).collect::<Vec<_>>().join(" ")
    }

    /// The pods that have neither finished nor are being deleted.
    async fn active_pods(&self, cluster: &Cluster) -> Result<Vec<Pod>> {
        let mut pods = cluster.pods(self.workload).await?;
        pods.retain(|it| it.metadata.deletion_timestamp.is_none() && !it.phase().is_terminal());
        Ok(pods)
    }

    /// One of these nodes that runs a pod of the workload.
    async fn node_among(
        &self,
        cluster: &Cluster,
        nodes: &BTreeSet<String>,
    ) -> Result<Option<String>> {
        if nodes.is_empty() {
            return Ok(None);
        }
        let pods = self.active_pods(cluster).await?;
        Ok(pods.iter().filter_map(node_name).find(|it| nodes.contains(*it)).map(str::to_owned))
    }

    async fn wait_for_dependencies(
        &self,
        cluster: &Cluster,
        targets: &[Target<'_>],
        progress: &mut Progress,
        timeout: Duration,
    ) -> Result<()> {
        let after = Record::of(self.workload).after;
        // The targets of earlier rounds have started already.
        for dependency in after.iter().filter(|it| it.condition != Condition::Started) {
            let mut earlier = targets.iter().filter(|it| it.depth < self.depth);
            let runs = |it: &&Target<'_>| it.services.values().any(|it| *it == dependency.service);
            let Some(other) = earlier.find(runs) else {
                continue;
            };
            progress.begin(&dependency.service);
            let other = (dependency.service.as_str(), other.workload);
            match progress::wait(cluster, progress, other, dependency.condition, timeout).await {
                Ok(()) if dependency.condition == Condition::Completed => progress.end("completed"),
                Ok(()) => progress.end("is ready"),
                Err(error) if dependency.is_required => return Err(error),
                Err(error) => {
                    progress.note(&format!("{error:#}"));
                    progress.end("is not required");
                }
            }
        }
        Ok(())
    }

    /// Sends a request to start or restart. Replaces the pods instead if they cannot follow the
    /// request: the pods of a finished Job, and pods on the `unsupported` nodes.
    async fn begin_start(
        &self,
        cluster: &Cluster,
        request: Request,
        unsupported: &BTreeSet<String>,
        timeout: Duration,
    ) -> Result<Vec<Pending>> {
        let path = cluster.path(&self.workload.to_json())?;
        let Some(current) = cluster.objects.get(&path).await? else {
            bail!("{} was deleted. Run `kontiki compose up`.", self.name());
        };
        if self.is_rolled {
            apply::replace_pods(cluster, &current, timeout).await?;
            return Ok(Vec::new());
        }
        let is_unsupported = request != Request::Start
            && !self.workload.is_scheduled()
            && self.node_among(cluster, unsupported).await?.is_some();
        if is_unsupported {
            eprintln!(
                "note: {} gets new containers and addresses, because its node has an older agent \
                 or a kubelet",
                self.name()
            );
        } else if !self.workload.is_job()
            || !self.has_completed(cluster, &Workload::decode(&current)?).await?
        {
            return self.send(cluster, request).await;
        }
        apply::replace_pods(cluster, &current, timeout).await?;
        Ok(Vec::new())
    }

    /// Whether a container of a Job has a final result. The Job's own status lags behind that.
    async fn has_completed(&self, cluster: &Cluster, job: &Workload) -> Result<bool> {
        let pods = cluster.pods(job).await?;
        let is_final =
            |it: &ContainerStatus| self.services.contains_key(&it.name) && terminated(it).is_some();
        Ok(job.is_finished() || pods.iter().flat_map(container_statuses).any(is_final))
    }

    /// Writes a request into the pods, and returns the containers that it changes.
    async fn send(&self, cluster: &Cluster, request: Request) -> Result<Vec<Pending>> {
        let mut pending = Vec::new();
        if self.workload.is_scheduled() {
            return crate::schedule::request(cluster, self.workload, request)
                .await
                .map(|()| pending);
        }
        for pod in self.active_pods(cluster).await? {
            let mut lifecycles = lifecycles(&pod)?;
            let n_before = pending.len();
            for container in self.services.keys() {
                let status = container_statuses(&pod).iter().find(|it| it.name == *container);
                let lifecycle =
                    lifecycles.entry(container.clone()).or_insert(former_lifecycle(&pod));
                if request.apply_to(lifecycle, status.is_some_and(is_held)) {
                    pending.push(Pending {
                        pod_uid: pod.metadata.uid.clone(),
                        container: container.clone(),
                        restart_count: status.filter(|it| has_run(it)).map(|it| it.restart_count),
                    });
                }
            }
            if pending.len() == n_before {
                continue;
            }
            let text = json!(lifecycles).to_string();
            let patch = json!({"metadata": {"annotations": {LIFECYCLE_ANNOTATION: text}}});
            let namespace = &cluster.namespace;
            let name = typed::name_of(&pod);
            let path = format!("/api/v1/namespaces/{namespace}/pods/{name}");
            let response = cluster.objects.send("PATCH", &path, Some(&patch)).await?;
            if response.code != 404 {
                response.check()?;
            }
        }
        Ok(pending)
    }

    /// Waits until the agents have carried out a request. The limit is the grace period plus
    /// `timeout`.
    async fn finish(
        &self,
        cluster: &Cluster,
        request: Request,
        pending: &[Pending],
        timeout: Duration,
    ) -> Result<()> {
        if pending.is_empty() {
            return Ok(());
        }
        let grace_s = request.grace_s().unwrap_or(self.workload.grace_seconds());
        let timeout = timeout.saturating_add(Duration::from_secs(grace_s));
        let finished = async {
            loop {
                let pods = self.active_pods(cluster).await?;
                if pending.iter().all(|it| it.is_done(request, &pods)) {
                    return anyhow::Ok(());
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let Ok(finished) = tokio::time::timeout(timeout, finished).await else {
            let verb = if matches!(request, Request::Stop { .. }) { "stopped" } else { "started" };
            bail!(
                "{} has not {verb} within {} s. See `kontiki compose ps -a`, and check that its \
                 node is up.",
                self.name(),
                timeout.as_secs()
            );
        };
        finished
    }
}

impl Request {
    fn grace_s(self) -> Option<u64> {
        match self {
            Self::Stop { grace_s } | Self::Restart { grace_s } => grace_s,
            Self::Start => None,
        }
    }

    /// Changes a container's lifecycle. Returns `false` if the request does not concern it.
    fn apply_to(self, lifecycle: &mut Lifecycle, is_held: bool) -> bool {
        if self == Self::Start && !lifecycle.stopped && !is_held {
            return false;
        }
        lifecycle.stopped = matches!(self, Self::Stop { .. });
        lifecycle.timeout_seconds = self.grace_s();
        if !lifecycle.stopped {
            lifecycle.generation = lifecycle.generation.wrapping_add(1);
        }
        true
    }
}

impl Pending {
    fn is_done(&self, request: Request, pods: &[Pod]) -> bool {
        let pod = pods.iter().find(|it| it.metadata.uid == self.pod_uid);
        let mut statuses = pod.into_iter().flat_map(container_statuses);
        // A pod that is gone, or that no node has begun to run, has nothing to wait for.
        let Some(status) = statuses.find(|it| it.name == self.container) else {
            return true;
        };
        match (request, self.restart_count) {
            (Request::Stop { .. }, _) => is_held(status) || terminated(status).is_some(),
            (_, Some(count)) => status.restart_count > count,
            (_, None) => has_run(status) || !is_held(status),
        }
    }
}

fn lifecycles(pod: &Pod) -> Result<Lifecycles> {
    let text = annotation(&pod.metadata, LIFECYCLE_ANNOTATION).unwrap_or("{}");
    serde_json::from_str(text).with_context(|| {
        format!(
            "pod {} has an invalid annotation {LIFECYCLE_ANNOTATION}, or this version of kontiki \
             is too old to read it",
            typed::name_of(pod)
        )
    })
}

/// The lifecycle of a container that an earlier version has created without one.
fn former_lifecycle(pod: &Pod) -> Lifecycle {
    let restart = match pod.spec.as_ref().and_then(|it| it.restart_policy.as_deref()) {
        Some("Never") => RestartPolicy::No,
        Some("OnFailure") => RestartPolicy::OnFailure,
        _ => RestartPolicy::Always,
    };
    Lifecycle { restart, ..Lifecycle::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_leaves_running_containers_alone_and_a_timeout_applies_once() {
        let mut lifecycle = Lifecycle::default();
        assert!(!Request::Start.apply_to(&mut lifecycle, false));
        Request::Stop { grace_s: grace_seconds(Some(0)) }.apply_to(&mut lifecycle, false);
        assert_eq!(
            json!(lifecycle),
            json!({"restart": "no", "stopped": true, "timeoutSeconds": 0})
        );
        assert!(Request::Start.apply_to(&mut lifecycle, false));
        assert!(Request::Start.apply_to(&mut lifecycle, true));
        assert_eq!(json!(lifecycle), json!({"restart": "no", "generation": 2}));
    }

    #[test]
    fn restart_is_not_done_while_the_earlier_run_is_reported() {
        let pending =
            Pending { pod_uid: Some("u".into()), container: "a".into(), restart_count: Some(1) };
        for (count, expected) in [(1, false), (2, true)] {
            let status = json!({"name": "a", "restartCount": count, "state": {"running": {}}});
            let pod = json!({"metadata": {"uid": "u"}, "status": {"containerStatuses": [status]}});
            let pods = [Pod::decode(&pod).unwrap()];
            assert_eq!(pending.is_done(Request::Restart { grace_s: None }, &pods), expected);
        }
    }
}
