//! Runs the probes of containers. Each probe has its own task, which reports when the result
//! changes.
//!
//! Thresholds, delays and periods work as in the kubelet.

pub mod check;
mod grpc;
mod http;
pub mod prober;
mod tls;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod, Probe};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_agent_core::events::EventRecorder;
use kontiki_agent_core::node::NodeInfo;
use kontiki_base::metrics::METRICS;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_runtime::Runtime;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use self::prober::Prober;

/// A starting container is probed at least this often, whatever the probe's period.
const STARTUP_PERIOD: Duration = Duration::from_secs(1);

/// The time that a process gets to open its port before the first readiness probe.
const READINESS_DELAY: Duration = Duration::from_millis(100);

/// Why a probe or a lifecycle hook failed. The texts appear in events, and follow the kubelet's.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("no answer after {}s", .0.as_secs())]
    Timeout(Duration),
    #[error("command timed out: {command:?} timed out after {timeout}")]
    CommandTimeout { command: String, timeout: String },
    #[error("{output}")]
    CommandFailed { output: String },
    #[error("cannot expand the command: {0}")]
    Command(#[source] kontiki_agent_core::expansion::Error),
    #[error("couldn't find port: {0:?}")]
    UnknownPort(IntOrString),
    #[error("dial tcp {address}: connect: {}", check::describe(.source))]
    Dial { address: String, source: io::Error },
    #[error("{0}: {1}")]
    InvalidUrl(String, #[source] url::ParseError),
    #[error("Get \"{0}\": {1}")]
    Get(url::Url, #[source] Box<Error>),
    #[error("HTTP probe failed with statuscode: {0}")]
    HttpStatus(u16),
    #[error("Get \"{0}\": stopped after {max} redirects", max = http::MAX_REDIRECTS)]
    TooManyRedirects(url::Url),
    #[error("malformed HTTP response")]
    MalformedResponse,
    #[error("tls: {0}")]
    Tls(#[source] io::Error),
    #[error("error: failed to connect service at {0:?}: {1}")]
    GrpcConnect(String, #[source] tonic::transport::Error),
    #[error("service unhealthy (responded with {0:?})")]
    NotServing(&'static str),
    #[error("error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {}", .0.message())]
    HealthUnimplemented(#[source] tonic::Status),
    #[error("error: health rpc probe failed: {}", .0.message())]
    HealthRpc(#[source] tonic::Status),
    #[error(transparent)]
    Runtime(#[from] kontiki_runtime::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Error {
    /// Whether the probe could not be run, which says nothing about the container.
    fn is_inconclusive(&self) -> bool {
        matches!(self, Self::Runtime(_) | Self::UnknownPort(_) | Self::Command(_))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeKind {
    /// Whether the container has started. The other probes wait for it.
    Startup,
    /// Whether the container can take traffic.
    Readiness,
    /// Whether the container is alive, or has to be restarted.
    Liveness,
}

impl ProbeKind {
    pub const ALL: [Self; 3] = [Self::Startup, Self::Readiness, Self::Liveness];

    pub fn probe(self, container: &Container) -> Option<&Probe> {
        match self {
            ProbeKind::Startup => container.startup_probe.as_ref(),
            ProbeKind::Readiness => container.readiness_probe.as_ref(),
            ProbeKind::Liveness => container.liveness_probe.as_ref(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeResult {
    pub container_id: String,
    pub kind: ProbeKind,
    pub is_success: bool,
}

pub struct ProbeTarget {
    pub node: Arc<NodeInfo>,
    pub runtime: Arc<dyn Runtime>,
    pub prober: Arc<dyn Prober>,
    pub events: Arc<EventRecorder>,
    pub pod: Arc<Pod>,
    pub container: Container,
    pub container_id: String,
    /// In Unix milliseconds.
    pub started_ms: u64,
    pub pod_ip: String,
    /// Whether the container was ready before the agent restarted, so that the restart does not
    /// take it out of service.
    pub was_ready: bool,
}

/// Runs a probe until the returned task is dropped, and calls `on_change` with each new result.
pub fn start(
    target: ProbeTarget,
    kind: ProbeKind,
    probe: Probe,
    on_change: impl Fn(ProbeResult) + Send + 'static,
) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(spawn(TaskKind::Probe, run(target, kind, probe, on_change)))
}

async fn run(target: ProbeTarget, kind: ProbeKind, probe: Probe, on_change: impl Fn(ProbeResult)) {
    let count = |value: Option<i32>, default: i32| value.filter(|it| *it > 0).unwrap_or(default);
    let seconds = |value, default| Duration::from_secs(count(value, default) as u64);
    let period = seconds(probe.period_seconds, 10);
    let timeout = check::timeout(&probe);
    let failures = count(probe.failure_threshold, 3);
    let successes = count(probe.success_threshold, 1);
    let first_age = Duration::from_millis(target.node.now_ms().saturating_sub(target.started_ms));
    // The wall clock is read only once, because it may be set meanwhile.
    let since = Instant::now();
    let age = || first_age + since.elapsed();
    let delay = first_check(kind, seconds(probe.initial_delay_seconds, 0), period);
    tokio::time::sleep(delay.saturating_sub(age())).await;

    let mut is_success = target.was_ready.then_some(true);
    let mut streak = 0;
    let mut last = None;
    loop {
        let began = Instant::now();
        let result = tokio::time::timeout(timeout, check::probe_once(&target, &probe)).await;
        let outcome = match result {
            Ok(outcome) => outcome,
            Err(_) => Err(explain_timeout(&target, &probe, timeout).await),
        };
        let ok = outcome.is_ok();
        let counts = !outcome.as_ref().is_err_and(Error::is_inconclusive);
        if counts {
            streak = if last == Some(ok) { streak + 1 } else { 1 };
            last = Some(ok);
        }
        target.prober.count_result(&target, kind, &outcome, began.elapsed());
        report(&target, kind, outcome);
        if counts && streak >= if ok { successes } else { failures } && is_success != Some(ok) {
            is_success = Some(ok);
            let container_id = target.container_id.clone();
            on_change(ProbeResult { container_id, kind, is_success: ok });
            // A startup probe ends with its first result, and a liveness probe ends when it fails.
            if kind == ProbeKind::Startup || (kind == ProbeKind::Liveness && !ok) {
                return;
            }
        }
        let starting = kind == ProbeKind::Readiness && is_success.is_none() && age() < period;
        let pause = if starting { STARTUP_PERIOD.min(period) } else { period };
        tokio::time::sleep_until(began + pause).await;
    }
}

/// Chooses the error for a probe that has timed out. For an exec probe, the container is only
/// blamed if the runtime answers. The runtime hangs, for example, while it restarts behind a socket
/// that systemd keeps open.
async fn explain_timeout(target: &ProbeTarget, probe: &Probe, timeout: Duration) -> Error {
    let Some(action) = &probe.exec else {
        return Error::Timeout(timeout);
    };
    match tokio::time::timeout(timeout, target.runtime.inspect(&target.container_id)).await {
        Ok(Ok(_)) => check::command_timeout(&target.pod, &target.container, action, timeout),
        Ok(Err(error)) => error.into(),
        Err(_) => {
            kontiki_runtime::Error::Unreachable("the runtime did not respond in time".into()).into()
        }
    }
}

/// Records an Event if a probe has failed or returned a warning.
fn report(target: &ProbeTarget, kind: ProbeKind, outcome: Result<Option<String>, Error>) {
    let (reason, what, message) = match outcome {
        Ok(None) => return,
        Ok(Some(warning)) => ("ProbeWarning", "probe warning", warning),
        Err(error) => {
            METRICS.agent_probe_failures_total.inc();
            let what = if error.is_inconclusive() {
                "probe errored and resulted in unknown state"
            } else {
                "probe failed"
            };
            ("Unhealthy", what, error.to_string())
        }
    };
    let text = format!("{kind:?} {what}: {message}");
    let name = Some(target.container.name.as_str());
    target.events.warning(&target.pod, name, reason, &text);
}

/// The time between the start of a container and its first probe.
///
/// Upstream's probes tick from the moment the pod is added, long before its process runs. So probes
/// that can kill a container first run at the next tick, and only readiness is probed at once, and
/// again on each sync while the pod starts.
fn first_check(kind: ProbeKind, delay: Duration, period: Duration) -> Duration {
    match kind {
        ProbeKind::Liveness => delay.max(period),
        ProbeKind::Startup => delay.max(period.min(STARTUP_PERIOD)),
        ProbeKind::Readiness => delay.max(READINESS_DELAY),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_probe_waits_for_its_initial_delay_or_period() {
        let s = Duration::from_secs;
        assert_eq!(first_check(ProbeKind::Liveness, s(0), s(10)), s(10));
        assert_eq!(first_check(ProbeKind::Liveness, s(30), s(10)), s(30));
        assert_eq!(first_check(ProbeKind::Startup, s(0), s(10)), s(1));
        assert_eq!(first_check(ProbeKind::Readiness, s(0), s(10)), READINESS_DELAY);
        assert_eq!(first_check(ProbeKind::Readiness, s(3), s(10)), s(3));
    }
}
