//! Static pods, which are defined by manifests in a directory of the machine and run independently
//! of the control plane (upstream `pkg/kubelet/config`, `pkg/kubelet/pod`).
//!
//! Each static pod is represented in the API by a mirror pod with a different uid. Statuses are
//! reported for the mirror pod, and streams to the mirror pod are served from the static pod.

mod manifest;
mod mirror_pods;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kontiki_agent_core::api_client::ApiClient;
use kontiki_agent_core::cache::{ChangedResources, ObjectCache};
use kontiki_agent_core::node::NodeInfo;
use kontiki_scheme::kind::Kind;

use crate::pods::PodManager;

/// Interval at which the directory is scanned.
const PERIOD: Duration = Duration::from_secs(5);

/// Keeps the static pods in sync with the manifests, until the agent stops.
pub async fn watch(
    node: Arc<NodeInfo>,
    cache: Arc<ObjectCache>,
    api_client: Arc<ApiClient>,
    pods: Arc<PodManager>,
    pod_kind: Option<&'static Kind>,
) {
    let Some(pod_kind) = pod_kind else {
        return;
    };
    let mut logged_errors = BTreeMap::new();
    loop {
        let found = manifest::read(&node, pod_kind, &mut logged_errors);
        let is_some = !found.is_empty();
        let before = cache.replace_static_pods(found);
        // Notify the pod manager even if nothing has changed. A pod whose manifest came back while
        // it was terminating may only be able to start now.
        if is_some || !before.is_empty() {
            pods.assigned(ChangedResources { pods: true, ..ChangedResources::default() });
        }
        if let Ok(mut api) = api_client.client()
            && let Err(error) = mirror_pods::sync(&node, &cache, &mut api).await
        {
            tracing::warn!(error = error.message(), "failed to update mirror pods");
        }
        tokio::time::sleep(PERIOD).await;
    }
}
