//! `kontiki agent --hollow N`: many simulated nodes in one process, for scale tests and for sizing a cluster. Their sessions,
//! pod workers and statuses are real; containers and network only exist in memory.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::stream::{FuturesUnordered, StreamExt as _};
use kontiki_agent::hollow::{Host, config as node};
use kontiki_agent::{Agent, TlsConfig};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_failover::ReplicaPicker;
use kontiki_proto::cluster::GetStatusRequest;
use tokio::sync::watch;
use tokio::time::sleep;

use super::VERSION;
use crate::client;
use crate::config::AgentConfig;
use crate::kubeconfig::Which;

/// The number of nodes that start at the same time, before a pause. Each node's first session causes a write.
const BEGIN_TOGETHER: u32 = 100;
const PAUSE: Duration = Duration::from_millis(50);

/// What a container takes to start or stop, on average. A pod of one container and its sandbox thus starts within 100 to 400 ms.
const START_MS: u64 = 125;

/// Runs until the process is asked to stop.
pub async fn run(
    config: &AgentConfig,
    which: &Which,
    stopping: watch::Receiver<bool>,
) -> Result<()> {
    let access = which.serving_access().await?;
    let mut cluster = client::cluster(&access).await?;
    let status = cluster.get_status(GetStatusRequest {}).await;
    let status = status.map_err(client::refused)?.into_inner();
    let identity = access.identity.as_ref();
    let identity = identity.context("hollow nodes need an administrator's client certificate")?;
    let tls = TlsConfig {
        ca_pem: access.ca_pem.clone().into(),
        cert_pem: identity.cert_pem.clone().into(),
        key_pem: identity.key_pem.clone().into(),
        server_name: "kubernetes".into(),
    };
    let step = Duration::from_millis(config.hollow_start_ms.unwrap_or(START_MS));
    let host = Host::new(status.cluster_id, config.node_name.clone(), step);
    let replicas = Arc::new(ReplicaPicker::new(vec![access.endpoint().to_owned()]));
    let mut nodes = FuturesUnordered::new();
    for idx in 0..config.hollow {
        if *stopping.borrow() {
            break;
        }
        let node = node(
            idx,
            replicas.clone(),
            tls.clone(),
            VERSION.to_owned(),
            host.clone(),
        );
        nodes.push(spawn(TaskKind::Agent, Agent::run(node, stopping.clone())));
        if (idx + 1).is_multiple_of(BEGIN_TOGETHER) {
            sleep(PAUSE).await;
        }
    }
    tracing::info!(nodes = config.hollow, "all hollow nodes have started");
    while let Some(ended) = nodes.next().await {
        ended?.context("a hollow node ended")?;
    }
    Ok(())
}
