//! `kontiki agent --hollow N`: many simulated nodes in one process, for scale tests and for sizing
//! a cluster. Their sessions, pod workers and statuses are real; containers and network only exist
//! in memory.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::LocalBoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use kontiki_agent::Agent;
use kontiki_agent::hollow::{self, Host};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_client::grpc;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_config::AgentConfig;
use kontiki_failover::ReplicaPicker;
use kontiki_pki::TlsConfig;
use kontiki_proto::cluster::GetStatusRequest;
use tokio::time::sleep;

use crate::process::shutdown_flag;
use crate::setup::VERSION;

/// The number of nodes that start at the same time, before a pause. Each node's first session
/// causes a write.
const START_BATCH: u32 = 100;
const PAUSE: Duration = Duration::from_millis(50);

/// Average time for a container to start or stop. A pod with one container and its sandbox then
/// starts in 100 to 400 ms.
const START_MS: u64 = 125;

/// Runs the simulated nodes until the process is asked to stop.
pub fn run<'a>(
    config: &'a AgentConfig,
    kubeconfig: &'a KubeconfigArgs,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(run_nodes(config, kubeconfig))
}

async fn run_nodes(config: &AgentConfig, kubeconfig: &KubeconfigArgs) -> Result<()> {
    let stopping = shutdown_flag()?;
    let client_config = kubeconfig.load_with_failover().await?;
    let mut cluster = grpc::cluster(&client_config).await?;
    let status = grpc::call(cluster.get_status(GetStatusRequest {})).await?;
    let identity = client_config
        .identity
        .as_ref()
        .context("hollow nodes need an administrator's client certificate")?;
    let tls = TlsConfig {
        ca_pem: client_config.ca_pem.clone().into(),
        cert_pem: identity.cert_pem.clone().into(),
        key_pem: identity.key_pem.clone().into(),
        server_name: "kubernetes".into(),
    };
    let step = Duration::from_millis(config.hollow_start_ms.unwrap_or(START_MS));
    let host = Host::new(status.cluster_id, config.node_name.clone(), step);
    let endpoint = client_config.endpoint().to_owned();
    let replicas = Arc::new(ReplicaPicker::new(vec![endpoint]));
    let mut nodes = FuturesUnordered::new();
    for idx in 0..config.hollow {
        if *stopping.borrow() {
            break;
        }
        let replicas = replicas.clone();
        let version = VERSION.to_owned();
        let setup = hollow::setup(idx, replicas, tls.clone(), version, host.clone());
        nodes.push(spawn(TaskKind::Agent, Agent::run(setup, stopping.clone())));
        if (idx + 1).is_multiple_of(START_BATCH) {
            sleep(PAUSE).await;
        }
    }
    tracing::info!(nodes = config.hollow, "all hollow nodes have started");
    while let Some(result) = nodes.next().await {
        result?.context("a hollow node failed")?;
    }
    Ok(())
}
