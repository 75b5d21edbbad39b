//! Checks whether the node can start sandboxes. A runtime can answer requests and still be unable
//! to start any.
//!
//! The agent runs a test sandbox when it starts without running pods, and whenever the sandbox of a
//! pod has failed. Only the test sandbox affects the node's readiness, so an invalid pod cannot
//! make the node unready. The test sandbox is not connected to the pod network, because a pod may
//! have to install that network first.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_agent_cgroups::Cgroups;
use kontiki_agent_core::node::NodeInfo;
use kontiki_base::backoff::Backoff;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_runtime::{Error as RuntimeError, Runtime, SandboxSpec, check_sandbox};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// How long checks must keep failing before a previously working node is marked as not ready. The
/// delay is needed because that takes the node's running pods out of service.
const FAILURE_GRACE: Duration = Duration::from_secs(30);
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));
/// The pause after a successful check. Without it, a pod whose sandbox keeps failing would trigger
/// checks all the time.
const MIN_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Outcome {
    Pending,
    /// The last check has passed, or the node does no checks.
    #[default]
    Passed,
    Failed(String),
}

#[derive(Default)]
pub struct SandboxCheck {
    pub outcome: watch::Sender<Outcome>,
    requested: Notify,
    /// The pod uid of the sandbox that is being checked.
    current_uid: Mutex<Option<String>>,
}

impl SandboxCheck {
    pub fn request(&self) {
        self.requested.notify_one();
    }

    /// Whether this uid belongs to the test sandbox of the running check. That sandbox has no Pod,
    /// but must not be removed by the cleanup of unknown pods.
    pub fn is_checking(&self, pod_uid: &str) -> bool {
        self.current_uid.lock().as_deref() == Some(pod_uid)
    }

    /// Returns why the node is not ready, or `None` if it can start sandboxes. Waits for the first
    /// check, so that a restart of the agent does not make the node briefly unready.
    pub async fn problem(&self, max_wait: Duration) -> Option<String> {
        let mut outcome = self.outcome.subscribe();
        let known = timeout(max_wait, outcome.wait_for(|it| *it != Outcome::Pending)).await;
        match known.ok().and_then(Result::ok).as_deref() {
            Some(Outcome::Passed) => None,
            Some(Outcome::Failed(error)) => {
                Some(format!("container runtime cannot start a sandbox: {error}"))
            }
            _ => Some("container runtime has not started a sandbox yet".to_owned()),
        }
    }
}

/// The components that a check uses.
pub struct SandboxCheckDeps {
    pub node: Arc<NodeInfo>,
    pub runtime: Arc<dyn Runtime>,
    pub cgroups: Arc<Cgroups>,
    pub sandbox_check: Arc<SandboxCheck>,
}

pub fn start(deps: SandboxCheckDeps) -> AbortOnDropHandle<()> {
    deps.sandbox_check.outcome.send_replace(Outcome::Pending);
    AbortOnDropHandle::new(spawn(TaskKind::Agent, async move {
        let listed = deps.runtime.list(deps.node.label_selector()).await;
        if !listed.is_ok_and(|all| all.iter().any(|it| it.running)) {
            check_until_passed(&deps, Duration::ZERO).await;
        }
        deps.sandbox_check.outcome.send_replace(Outcome::Passed);
        loop {
            deps.sandbox_check.requested.notified().await;
            check_until_passed(&deps, FAILURE_GRACE).await;
            deps.sandbox_check.outcome.send_replace(Outcome::Passed);
            sleep(MIN_INTERVAL).await;
        }
    }))
}

async fn check_until_passed(deps: &SandboxCheckDeps, grace: Duration) {
    let mut backoff = RETRY;
    let mut since = Instant::now();
    while let Err(error) = check(deps).await {
        if deps.runtime.info().await.is_err() {
            // The runtime is down. The node's status reports that separately, so it does not count
            // as a failed check.
            since = Instant::now();
        } else {
            tracing::warn!(%error, "failed to start a test sandbox; retrying");
            // Keep the first error. Each error names a different sandbox id, so replacing it would
            // update the Node after every attempt.
            let outcome = &deps.sandbox_check.outcome;
            if since.elapsed() >= grace && !matches!(*outcome.borrow(), Outcome::Failed(_)) {
                outcome.send_replace(Outcome::Failed(error.to_string()));
            }
        }
        sleep(backoff.next_delay(deps.node.random.as_ref())).await;
    }
}

/// Runs one test sandbox. The sandbox has the node's labels, so the cleanup of unknown pods removes
/// it if the check leaves it behind.
async fn check(deps: &SandboxCheckDeps) -> Result<(), RuntimeError> {
    let uid = format!("{:016x}", deps.node.random.bits());
    let mut spec = SandboxSpec::for_check(deps.runtime.capabilities(), &uid);
    spec.labels.extend(deps.node.label_selector().into_iter().map(|(k, v)| (k.to_owned(), v)));
    let metadata = ObjectMeta { uid: Some(uid.clone()), ..ObjectMeta::default() };
    let pod = Arc::new(Pod { metadata, spec: Some(PodSpec::default()), status: None });
    *deps.sandbox_check.current_uid.lock() = Some(uid.clone());
    let result = match deps.cgroups.parent(&pod).await {
        Ok(cgroup_parent) => {
            check_sandbox(deps.runtime.as_ref(), &SandboxSpec { cgroup_parent, ..spec }).await
        }
        Err(error) => Err(error.into_runtime_error()),
    };
    *deps.sandbox_check.current_uid.lock() = None;
    deps.cgroups.release(&uid);
    result
}
