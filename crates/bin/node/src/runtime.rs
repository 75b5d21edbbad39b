//! Creates the client of a node's container runtime. If the runtime is the built-in containerd,
//! also configures, starts and supervises that daemon.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::future::LocalBoxFuture;
use kontiki_config::{AgentConfig, RuntimeKind};
use kontiki_containerd::{Archive, Client, Containerd, Daemon, Settings};
use kontiki_local_engine::{containerd, docker};
use kontiki_runtime::cri::{Cri, CriConfig, base_runtime_spec};
use kontiki_runtime::docker::DEFAULT_PROGRESS_TIMEOUT;
use kontiki_runtime::images::PAUSE_IMAGE;
use kontiki_runtime::{Runtime, SandboxSpec, check_sandbox, labels};

use crate::images;

/// The directory of the CRI client's files, below the data directory.
const CRI_DIR: &str = "cri";
/// The directory of the user's additions to containerd's config, below the data directory.
const DROP_IN_DIR: &str = "containerd.d";
const POD_LOG_DIR: &str = "/var/log/pods";
/// The pod uid of the sandbox that tests a new config of containerd.
const CHECK_UID: &str = "config";

/// Creates a client of the runtime, without contacting the runtime.
pub fn client(config: &AgentConfig, kind: &RuntimeKind) -> Result<Arc<dyn Runtime>> {
    let open_files = config.container_open_files;
    let socket = match kind {
        RuntimeKind::Docker => {
            return Ok(Arc::new(images::engine(config).with_open_files(open_files)));
        }
        RuntimeKind::Builtin => Containerd::create(&config.data_dir)?.socket(),
        RuntimeKind::Socket(path) => path.clone(),
    };
    Ok(Arc::new(Cri::new(CriConfig {
        socket,
        state_dir: std::path::absolute(config.data_dir.join(CRI_DIR))?,
        log_dir: PathBuf::from(POD_LOG_DIR),
        cgroup_driver: config.cgroup_driver.clone(),
        open_files,
        pull_progress_timeout: config
            .image_pull_progress_timeout
            .map_or(DEFAULT_PROGRESS_TIMEOUT, |seconds| Duration::from_secs(seconds.get().into())),
    })))
}

/// Checks that the runtime can be used. For the built-in runtime, returns the containerd to start.
///
/// This must not disturb running processes: before an upgrade, the new binary calls this function
/// as a test while the old agent still runs.
pub async fn prepare(config: &AgentConfig, kind: &RuntimeKind) -> Result<Option<Daemon>> {
    match kind {
        RuntimeKind::Docker => docker::check(&config.docker_host).await.map(|()| None),
        RuntimeKind::Socket(path) => containerd::check(path).await.map(|()| None),
        RuntimeKind::Builtin => {
            let containerd = Containerd::create(&config.data_dir)?;
            let archive = Archive::find()?;
            let daemon = containerd.prepare(archive.as_ref(), &settings(config)?)?;
            if archive.is_none() {
                let versions = containerd.current_manifest()?;
                tracing::warn!(
                    "this build carries no containerd, so the node keeps using {versions}"
                );
            }
            Ok(Some(daemon))
        }
    }
}

fn settings(config: &AgentConfig) -> Result<Settings> {
    let data_dir = std::path::absolute(&config.data_dir)?;
    let (cni_config_dir, cni_bin_dir) = kontiki_network::plugin::directories(
        &config.data_dir,
        config.cni_config_dir.as_deref(),
        &config.cni_bin_dir,
    );
    Ok(Settings {
        pause_image: format!("docker.io/{PAUSE_IMAGE}"),
        base_runtime_spec: base_runtime_spec(config.container_open_files),
        registry_dir: data_dir.join(CRI_DIR).join("hosts"),
        cni_config_dir: std::path::absolute(cni_config_dir)?,
        cni_bin_dir: std::path::absolute(cni_bin_dir)?,
        drop_in_dir: data_dir.join(DROP_IN_DIR),
        uses_systemd_cgroups: config.cgroup_driver.as_deref().map(|driver| driver == "systemd"),
        prefers_standard_paths: is_installed(&data_dir),
    })
}

/// Whether this is the node that is installed on the machine, rather than a node of a local
/// cluster.
fn is_installed(data_dir: &Path) -> bool {
    let cgroups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    data_dir == AgentConfig::default().data_dir || cgroups.contains("/kontiki@agent.service")
}

/// Runs `agent`. If the node uses the built-in containerd, starts containerd first, and keeps it
/// running until `agent` ends.
pub async fn supervise(
    daemon: Option<Daemon>,
    runtime: Arc<dyn Runtime>,
    agent: impl Future<Output = Result<()>>,
) -> Result<()> {
    let Some(mut daemon) = daemon else {
        return agent.await;
    };
    let checks = Checks(runtime);
    daemon.start(&checks).await?;
    tokio::select! {
        result = agent => result,
        never = daemon.supervise(&checks) => match never {},
    }
}

/// Health checks of the built-in containerd, for use by its supervisor.
struct Checks(Arc<dyn Runtime>);

impl Client for Checks {
    type Error = kontiki_runtime::Error;

    async fn ping(&self) -> Result<(), Self::Error> {
        self.0.list(vec![(labels::POD_UID, CHECK_UID.to_owned())]).await.map(drop)
    }

    async fn check_sandbox(&self) -> Result<(), Self::Error> {
        let spec = SandboxSpec::for_check(self.0.capabilities(), CHECK_UID);
        // An earlier check may have been interrupted.
        self.0.remove(&spec.name).await?;
        check_sandbox(self.0.as_ref(), &spec).await
    }
}

/// Checks the runtime and returns its client. Starts the built-in containerd if the node uses it
/// and it is not running.
pub fn open<'a>(
    config: &'a AgentConfig,
    kind: &'a RuntimeKind,
) -> LocalBoxFuture<'a, Result<Arc<dyn Runtime>>> {
    Box::pin(async move {
        let daemon = prepare(config, kind).await?;
        let runtime = client(config, kind)?;
        if let Some(mut daemon) = daemon {
            daemon.start_unless_running(&Checks(Arc::clone(&runtime))).await?;
        }
        Ok(runtime)
    })
}
