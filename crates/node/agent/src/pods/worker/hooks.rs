//! Runs lifecycle hooks, also across a restart of the runtime.

use k8s_openapi::api::core::v1::{Container as Spec, LifecycleHandler};
use kontiki_agent_probes::{Error, check};
use kontiki_runtime::Error as RuntimeError;

use super::{RETRY, WorkerDeps};

/// Runs a hook, and repeats it for as long as the runtime is unreachable. An unreachable runtime is
/// not a failure of the hook, and Kubernetes delivers hooks at least once. The caller gives up when
/// the container's grace period is over, or when the container should no longer start.
pub(super) async fn run_hook(
    deps: &WorkerDeps,
    spec: &Spec,
    id: &str,
    pod_ip: &str,
    hook: &LifecycleHandler,
) -> Result<(), Error> {
    loop {
        match check::hook(&*deps.prober, &*deps.runtime, spec, id, pod_ip, hook).await {
            Err(Error::Runtime(RuntimeError::Unreachable(_))) => tokio::time::sleep(RETRY).await,
            result => return result,
        }
    }
}
