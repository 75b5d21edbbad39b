//! Assembles a node from its config: joins the cluster, loads the node's credentials, prepares the
//! container runtime, and runs the agent together with its background tasks.
//!
//! The functions of this crate return boxed futures. This makes the compiler generate their code
//! here, and not in the calling crate `kontiki`, which is rebuilt after every change.

mod cleanup;
mod hollow;
mod images;
mod process;
mod runtime;
mod setup;

use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use futures::future::LocalBoxFuture;
use kontiki_agent::{Agent, Setup};
pub use kontiki_agent::{Grace, check_values};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_config::{AgentConfig, RuntimeKind};
use kontiki_containerd::Daemon;
use kontiki_daemon::data_dir::{DataDir, NODE_CERTIFICATE};
use kontiki_join::{Rejoin, renewal};
use kontiki_local::process::halt_signal;
use kontiki_traffic::Launcher;

pub use self::cleanup::{CleanupOptions, clean_up};
pub use self::hollow::run as run_hollow_nodes;
use self::process::shutdown_flag;
pub use self::process::{check_root, reset_inherited_state};
pub use self::runtime::open as open_runtime;

/// A node that has joined its cluster and is ready to run.
pub struct Node {
    setup: Setup,
    runtime_kind: RuntimeKind,
    /// The built-in containerd, if the node uses it. It has not been started yet.
    containerd: Option<Daemon>,
}

impl Node {
    /// Checks the config and the container runtime, and joins the cluster if necessary.
    ///
    /// This must not disturb a running agent: before an upgrade, the new binary calls this function
    /// as a test while the old agent still runs.
    pub fn prepare(
        mut config: AgentConfig,
        data_dir: Option<DataDir>,
        traffic: Launcher,
    ) -> LocalBoxFuture<'static, Result<Self>> {
        Box::pin(async move {
            kontiki_agent::check_network_keys(&config)?;
            let runtime_kind = config.runtime_kind()?;
            let mut members = Vec::new();
            if let Some(join) = config.join.clone() {
                members = kontiki_join::node(&config, &join).await?;
                config.servers.push(join.endpoint);
            }
            let mut setup = setup::build(config, Some(traffic))?;
            setup.replicas.set_members(&members);
            if setup.replicas.candidates().is_empty() {
                bail!(
                    "no replica is configured. Pass --server HOST:PORT, or set `servers` in the \
                     config file."
                );
            }
            check_root()?;
            if let Some(data_dir) = data_dir {
                data_dir.watch(NODE_CERTIFICATE)?;
            }
            let containerd = runtime::prepare(&setup.config, &runtime_kind).await?;
            setup.runtime_warnings = containerd.as_ref().map(Daemon::warnings);
            Ok(Self { setup, runtime_kind, containerd })
        })
    }

    /// Runs the node until the process gets a signal. After SIGTERM, the containers and the
    /// separate process that handles the node's network traffic keep running. After SIGUSR1, they
    /// are stopped before the agent exits.
    pub fn run(self) -> LocalBoxFuture<'static, Result<()>> {
        let Self { setup, runtime_kind, containerd } = self;
        Box::pin(async move {
            runtime_kind.record(&setup.config.data_dir)?;
            let client = Arc::clone(&setup.runtime);
            runtime::supervise(containerd, client, Box::pin(serve(setup))).await
        })
    }
}

/// Runs the agent. Meanwhile, renews the node's certificate and serves `kontiki upgrade`.
async fn serve(setup: Setup) -> Result<()> {
    let certificate_files = setup::certificate_files(&setup.config);
    let renewing = renewal::renew_node_certificate(
        certificate_files.dir.clone(),
        setup.replicas.clone(),
        setup.tls.clone(),
        Rejoin::node(&setup.config, setup.replicas.clone()),
    );
    let renewal_task = spawn(TaskKind::Housekeeping, renewing);
    let upgrades = kontiki_upgrade::serve_requests(
        setup.replicas.clone(),
        certificate_files,
        kontiki_handover::is_serving,
    );
    let upgrade_task = spawn(TaskKind::Housekeeping, upgrades);
    let result = Agent::run_with_halt(setup, shutdown_flag()?, Box::pin(halt_signal()?)).await;
    upgrade_task.abort();
    renewal_task.abort();
    result.context("the agent failed")
}
