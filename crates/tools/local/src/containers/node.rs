//! Runs a node's agent in a container. A process on this machine represents the agent, and owns its
//! pid file and its log.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures::TryStreamExt as _;
use kontiki_config::{AgentConfig, PKI};
use kontiki_io::files;
use kontiki_local_engine::docker;
use kontiki_runtime::docker::SystemMount;
use kontiki_runtime::{LogOptions, Runtime as _};
use serde_json::json;

use super::inside::{self, DATA, Placement};
use super::{Containers, image, own};
use crate::process::halt_signal;

/// How long an agent may take to end. It is shorter than the time that `kontiki down` gives this
/// process to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(12);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeTask {
    Run,
    /// `kontiki agent --cleanup`, with these flags.
    Cleanup {
        purge: bool,
        now: bool,
    },
}

impl Containers {
    pub(super) fn data_mount(&self) -> SystemMount {
        SystemMount { source: self.name(), target: DATA.into() }
    }

    /// Runs the agent until it ends or `stop` completes, and copies its log to standard error.
    /// Returns its exit code.
    pub async fn run_node(
        &self,
        config: AgentConfig,
        task: NodeTask,
        stop: impl Future<Output = ()>,
    ) -> Result<i64> {
        let name = format!("{}-{}", self.name(), config.node_name);
        self.create_node(&name, config, task).await?;
        let result = self.follow(&name, stop).await;
        let removed = self.engine.remove(&name).await;
        result.and_then(|code| Ok(removed.map(|()| code)?))
    }

    async fn create_node(&self, name: &str, config: AgentConfig, task: NodeTask) -> Result<()> {
        let image = self.ensure_image().await?;
        let volume = self.engine.ensure_volume(&self.name(), self.labels()).await?;
        let dir = Path::new(&volume).join(&config.node_name);
        // A cleanup must work when the folders and the network have gone.
        let is_run = task == NodeTask::Run;
        let folders = if is_run { &self.own.mounts[..] } else { &[] };
        let placement = Placement {
            container: name.to_owned(),
            network: self.network_container(),
            docker_host: self.own.docker_host.clone(),
            config: dir.join("agent.toml"),
            folders: folders.iter().map(|it| it.target.clone().into()).collect(),
            flags: match task {
                NodeTask::Run => Vec::new(),
                NodeTask::Cleanup { purge, now } => {
                    [("--cleanup", true), ("--purge", purge), ("--now", now)]
                        .into_iter()
                        .filter(|(_, is_set)| *is_set)
                        .map(|(flag, _)| flag.to_owned())
                        .collect()
                }
            },
        };
        let arguments = ["agent", &serde_json::to_string(&placement)?];
        let mut container = self.container(name.to_owned(), &image, &arguments);
        container.is_agent = true;
        container.network =
            if is_run { format!("container:{}", self.network_container()) } else { "none".into() };
        container.env.push(format!("DOCKER_CONFIG={}", dir.join("docker").display()));
        container.mounts.push(self.data_mount());
        for (idx, folder) in folders.iter().enumerate() {
            let source = self.engine_path(&folder.source).await?;
            container.mounts.push(SystemMount { source, target: inside::folder_mount(idx) });
        }
        let files = node_files(config, &dir, is_run)?;
        self.engine.remove(name).await?;
        let created = self.engine.create_system(&container).await;
        created.context("failed to create the node's container")?;
        Ok(self.engine.upload(name, DATA, files).await?)
    }

    /// The path by which the engine knows a folder. It differs if this process runs in a container.
    async fn engine_path(&self, folder: &str) -> Result<String> {
        let Some(container) = own::find(&self.engine).await? else {
            return Ok(folder.to_owned());
        };
        Ok(own::engine_path(&container.mounts, Path::new(folder))?.display().to_string())
    }

    async fn follow(&self, name: &str, stop: impl Future<Output = ()>) -> Result<i64> {
        self.engine.start(name).await.context("failed to start the node's container")?;
        let mut ended = pin!(async {
            let options = LogOptions { follow: true, ..LogOptions::default() };
            let mut log = self.engine.logs(name, &options).await?;
            while let Some(chunk) = log.try_next().await? {
                // A full disk must not end the node.
                let _ = std::io::stderr().write_all(&chunk);
            }
            self.engine.wait(name).await
        });
        let halt = halt_signal()?;
        let forward_halt = async {
            halt.await;
            self.engine.kill(name, "SIGUSR1").await?;
            std::future::pending().await
        };
        tokio::select! {
            code = &mut ended => return code.context("lost the node's container"),
            failed = forward_halt => return failed,
            () = stop => {}
        }
        self.engine.kill(name, "SIGTERM").await?;
        let code = tokio::time::timeout(STOP_TIMEOUT, ended).await;
        Ok(code.context("the agent did not stop in time, and is killed")??)
    }
}

/// The files that an agent needs from this machine, as an archive for the volume. `dir` is the
/// node's directory in the engine's file system.
fn node_files(mut config: AgentConfig, dir: &Path, is_run: bool) -> Result<Bytes> {
    let mut files: Vec<(PathBuf, String)> = Vec::new();
    for name in ["ca.crt", "node.crt", "node.key"] {
        let path = Path::new(PKI).join(name);
        files.push((path.clone(), files::read(&config.data_dir.join(path))?));
    }
    let resolv_conf = config.resolv_conf.as_mut();
    if let Some(path) = resolv_conf.filter(|it| is_run && !it.as_os_str().is_empty()) {
        files.push(("resolv.conf".into(), files::read(path)?));
        *path = dir.join("resolv.conf");
    }
    // Credential helpers are left out, because they are programs of the user's session.
    let logins = docker::read_json(&docker::config_dir().join("config.json"))
        .and_then(|it| it.get("auths").cloned());
    let logins = json!({ "auths": logins.unwrap_or_else(|| json!({})) });
    files.push(("docker/config.json".into(), logins.to_string()));
    config.data_dir = dir.to_owned();
    // An upgraded binary would start in the engine's file system, without access to the container's
    // files.
    config.remote_upgrade = Some(false);
    files.push(("agent.toml".into(), toml::to_string(&config)?));

    let mut archive = tar::Builder::new(Vec::new());
    for (path, text) in files {
        let mut header = image::header(text.len() as u64, 0o600);
        let path = Path::new(&config.node_name).join(path);
        archive.append_data(&mut header, path, text.as_bytes())?;
    }
    Ok(archive.into_inner()?.into())
}
