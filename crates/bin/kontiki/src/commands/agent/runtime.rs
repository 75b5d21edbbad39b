//! The container runtime of an agent: its client, and the built-in containerd's part in a start and
//! in a cleanup.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::future::LocalBoxFuture;
use kontiki_agent::{Agent, AgentConfig as Node, Grace};
use kontiki_base::clock::SystemClock;
use kontiki_config::{AgentConfig, RuntimeKind};
use kontiki_containerd::{Archive, Client, Containerd, Daemon, Settings};
use kontiki_local_engine::{containerd, docker};
use kontiki_runtime::cri::{Cri, CriConfig, base_runtime_spec};
use kontiki_runtime::docker::DEFAULT_PROGRESS_TIMEOUT;
use kontiki_runtime::fake::Fake;
use kontiki_runtime::images::{OLD_PAUSE_IMAGES, PAUSE_IMAGE};
use kontiki_runtime::{Runtime, SandboxSpec, check_sandbox, labels};
use nix::sys::stat::{Mode, umask};
use tokio::signal::unix::{SignalKind, signal};

use super::images;

/// Below the data directory, the files of the CRI client.
const CRI_DIR: &str = "cri";
/// Below the data directory, the user's additions to containerd's config.
const DROP_IN_DIR: &str = "containerd.d";
const POD_LOG_DIR: &str = "/var/log/pods";
/// The pod uid of the sandbox that tests a new config of containerd.
const CHECK_UID: &str = "config";

/// Resets what the agent has inherited from its parent, as far as it affects pods on any runtime.
pub fn reset_inherited_state() -> Result<()> {
    // Containers of any user must be able to read files such as their `/etc/hosts`.
    umask(Mode::S_IWGRP | Mode::S_IWOTH);
    // While SIGCHLD is ignored, the exit codes of programs such as CNI plugins are lost.
    signal(SignalKind::child()).map(drop).context("cannot handle SIGCHLD")
}

/// A client that has not contacted the runtime yet.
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

/// Fails if the runtime cannot be used, and returns the containerd to start if it is the built-in
/// one. The rehearsal of an upgrade calls this too, so it changes nothing that runs.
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
                tracing::warn!("this build carries no containerd, so the node keeps {versions}");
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

/// Whether this is the machine's own node, and not one of a local cluster.
fn is_installed(data_dir: &Path) -> bool {
    let cgroups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    data_dir == AgentConfig::default().data_dir || cgroups.contains("/kontiki@agent.service")
}

/// Runs `agent` once the built-in containerd serves, and keeps that containerd running meanwhile.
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

/// A client of a runtime that serves. The built-in containerd is started unless it runs.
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

/// Removes the node's containers and networks, and ends its built-in containerd.
pub async fn clean_up(
    config: &AgentConfig,
    mut node: Node,
    grace: Grace,
    purge: bool,
    mut without_runtime: bool,
) -> Result<()> {
    let kind = config.runtime_kind()?;
    // A node on another runtime has one too while it is being moved.
    let builtin = Containerd::find(&config.data_dir)?;
    let is_builtin = kind == RuntimeKind::Builtin;
    let own = builtin.as_ref().filter(|_| is_builtin);
    if own.is_some()
        && !without_runtime
        && let Err(error) = open(config, &kind).await
    {
        tracing::warn!("killing the containers without containerd: {error:#}");
        without_runtime = true;
    }
    if without_runtime {
        if let Some(containerd) = own {
            containerd.clean_up().await?;
        }
        // A runtime that has no containers lets the agent remove the rest.
        node.runtime = Arc::new(Fake::new(SystemClock::shared(), |_| None));
    }
    let cleaned = Agent::cleanup(&node, grace).await;
    match builtin {
        Some(containerd) if purge => containerd.purge().await?,
        Some(containerd) => containerd.clean_up().await?,
        None => {}
    }
    cleaned?;
    if purge {
        if !is_builtin {
            Agent::remove_cluster_images(&node).await?;
        }
        for image in OLD_PAUSE_IMAGES.iter().chain([&PAUSE_IMAGE]).filter(|_| !is_builtin) {
            node.runtime.remove_image(image).await?;
        }
        RuntimeKind::clear_record(&config.data_dir)?;
    }
    Ok(())
}
