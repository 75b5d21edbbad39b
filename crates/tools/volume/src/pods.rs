//! The pods that have to be replaced when their claim gets another directory.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::pod::HasPhase as _;
use kontiki_apimachinery::volumes::pod_claim_names;
use kontiki_client::api::ApiClient;
use kontiki_client::typed::{name_of, namespace_of};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::claim::{ClaimName, get};

const POLL_PERIOD: Duration = Duration::from_millis(250);
/// How long a pod may take to disappear after its grace period.
const STOP_ALLOWANCE: Duration = Duration::from_secs(60);

/// The pods that use a claim, have a node, and have not ended.
pub struct Consumers(Vec<Pod>);

impl Consumers {
    pub async fn of(client: &ApiClient, claim: &ClaimName) -> Result<Self> {
        let mut pods: Vec<Pod> = Vec::new();
        let path = format!("/api/v1/namespaces/{}/pods", claim.namespace);
        client.list_as(&path, |pod: Pod| pods.push(pod)).await?;
        pods.retain(|pod| {
            let is_scheduled = pod.spec.as_ref().is_some_and(|it| it.node_name.is_some());
            is_scheduled && !has_ended(pod) && pod_claim_names(pod).contains(&claim.name)
        });
        Ok(Self(pods))
    }

    /// Fails if deleting a pod would lose it.
    pub fn check_replaceable(&self) -> Result<()> {
        for pod in &self.0 {
            let mut owners = pod.metadata.owner_references.iter().flatten();
            let has_controller = owners.any(|owner| owner.controller == Some(true));
            if !has_controller && pod.metadata.deletion_timestamp.is_none() {
                bail!(
                    "the pod {} uses the claim and has no controller that would replace it. \
                     Delete the pod first.",
                    name_of(pod)
                );
            }
        }
        Ok(())
    }

    /// Deletes the pods gracefully, without waiting for them.
    pub async fn delete(&self, client: &ApiClient) -> Result<()> {
        self.check_replaceable()?;
        for pod in &self.0 {
            let same = json!({"preconditions": {"uid": pod.metadata.uid}}).to_string();
            let response = client.send_with("DELETE", &path(pod), &[], same.into()).await?;
            // Either status code means that the pod is gone already.
            if !matches!(response.code, 404 | 409) {
                let failed = || format!("cannot delete the pod {}", name_of(pod));
                response.check().with_context(failed)?;
                println!("Deleted the pod {}, which its controller replaces.", name_of(pod));
            }
        }
        Ok(())
    }

    /// Waits until the containers of the deleted pods have stopped.
    pub async fn wait_until_stopped(&self, client: &ApiClient) -> Result<()> {
        for pod in &self.0 {
            let waiting = async {
                let runs = |now: Pod| now.metadata.uid == pod.metadata.uid && !has_ended(&now);
                while get(client, &path(pod)).await?.is_some_and(runs) {
                    sleep(POLL_PERIOD).await;
                }
                anyhow::Ok(())
            };
            let grace_s = pod.spec.as_ref().and_then(|it| it.termination_grace_period_seconds);
            let limit = Duration::from_secs(grace_s.unwrap_or(0).unsigned_abs()) + STOP_ALLOWANCE;
            let waited = timeout(limit, waiting).await;
            waited.with_context(|| format!("the pod {} did not stop in time", name_of(pod)))??;
        }
        Ok(())
    }
}

fn has_ended(pod: &Pod) -> bool {
    pod.phase().is_terminal()
}

fn path(pod: &Pod) -> String {
    format!("/api/v1/namespaces/{}/pods/{}", namespace_of(pod), name_of(pod))
}
