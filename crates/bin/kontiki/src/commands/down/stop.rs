//! Stops a local cluster: its pods, its agents, their containers and networks, and its replicas.
//!
//! ```text
//!  agents stop their pods and exit ─▶ cleanup, with grace for remaining pods ─▶ replicas
//!        └─ Ctrl-C, --now or --timeout ─▶ agents are stopped ─▶ cleanup that kills ─┘
//! ```

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use futures::future::try_join_all;
use kontiki_io::output::Progress;
use kontiki_io::signal::shutdown_signal;
use kontiki_local::clusters;
use kontiki_local::containers::Containers;
use kontiki_local::layout::Layout;
use kontiki_local::process::{DETACHED, KILL_PODS, Process, RELAY};
use kontiki_local::settings::Settings;
use kontiki_local::words::counted;
use tokio::process::Command;
use tokio::time::sleep;

/// The default of `--timeout`. It only cuts short a very long grace period, or an agent that hangs.
pub const DEFAULT_TIMEOUT_S: u64 = 3600;
/// How long pods may take to stop before the user is told that Ctrl-C kills them.
const HINT_DELAY: Duration = Duration::from_secs(3);

/// What a cleanup of the nodes does besides removing their containers and networks.
#[derive(Debug, Clone, Copy, Default)]
pub struct Cleanup {
    /// Remove the nodes' own images and volumes.
    pub purges: bool,
    /// Give running containers no grace period.
    pub kills: bool,
}

/// Stops the cluster. Pods are killed after `timeout`, or when this process gets SIGINT or SIGTERM.
pub async fn stop(layout: &Layout, purges: bool, timeout: Duration) -> Result<()> {
    Process::adopt_orphans(layout)?;
    let mut progress = Progress::default();
    let cleanup = |kills| Cleanup { purges, kills };
    progress.begin("pods");
    let mut cleaned = None;
    if !timeout.is_zero() {
        let graceful = async {
            halt_nodes(layout).await?;
            remove_containers(layout, cleanup(false)).await
        };
        cleaned = unless_interrupted(graceful, timeout, &mut progress).await?;
    }
    let (cleaned, outcome) = match cleaned {
        Some(cleaned) => (cleaned, "stopped"),
        None => (kill_pods(layout, cleanup(true)).await, "killed"),
    };
    // Without a container engine, containers remain, but the control plane is stopped anyway.
    progress.end(cleaned.as_ref().map_or("some remain", |()| outcome));
    progress.begin("control plane");
    let n_servers = stop_all(layout, |_| true).await?;
    progress.end(&format!("{} stopped", counted(n_servers, "replica")));
    cleaned.with_context(|| {
        let flag = clusters::flag(layout);
        format!(
            "some containers or networks remain. Fix the cause, and run `kontiki stop{flag}` \
             again. Cause"
        )
    })
}

/// The result of `work`, or `None` if a signal or the time-out has cancelled it.
async fn unless_interrupted<T>(
    work: impl Future<Output = T>,
    timeout: Duration,
    progress: &mut Progress,
) -> Result<Option<T>> {
    let interrupt = shutdown_signal()?;
    let mut outcome = pin!(async {
        tokio::select! {
            done = work => Some(done),
            () = interrupt => None,
            () = sleep(timeout) => None,
        }
    });
    if let Ok(outcome) = tokio::time::timeout(HINT_DELAY, &mut outcome).await {
        return Ok(outcome);
    }
    progress.note("waiting for pods to end within their grace periods. Ctrl-C kills them.");
    Ok(outcome.await)
}

async fn halt_nodes(layout: &Layout) -> Result<()> {
    let processes = Process::all(layout);
    let nodes = processes.iter().filter(|it| it.is_node());
    try_join_all(nodes.map(Process::halt)).await.map(drop)
}

/// Stops the agents and kills their pods. Another signal cancels the cleanup, in case the container
/// engine hangs.
async fn kill_pods(layout: &Layout, cleanup: Cleanup) -> Result<()> {
    stop_all(layout, Process::is_node).await?;
    let interrupt = shutdown_signal()?;
    tokio::select! {
        cleaned = remove_containers(layout, cleanup) => cleaned,
        () = interrupt => Err(anyhow!("the command was interrupted")),
    }
}

/// Stops the processes that `is_chosen` accepts, and returns their number.
pub async fn stop_all(layout: &Layout, is_chosen: impl Fn(&Process) -> bool) -> Result<usize> {
    let mut processes = Process::all(layout);
    processes.retain(is_chosen);
    for process in &processes {
        process.stop().await?;
    }
    Ok(processes.len())
}

/// Removes the pods and networks of the nodes, whose agents must have stopped, and the nodes' own
/// containers.
pub async fn remove_containers(layout: &Layout, cleanup: Cleanup) -> Result<()> {
    let settings: Option<Settings> = kontiki_config::load(&layout.settings()).ok();
    let containers = settings.as_ref().and_then(Containers::of);
    let Some(containers) = containers else {
        return clean_nodes(layout, &["agent"], cleanup).await;
    };
    // Stop the relay, unless this process is the relay. The relay calls this function when it
    // restores the nodes.
    let relay = Process::new(layout, RELAY);
    if relay.pid() != Some(nix::unistd::getpid()) {
        relay.stop().await?;
    }
    containers.check_engine().await?;
    if containers.has_data().await? {
        clean_nodes(layout, &["local", "node"], cleanup).await?;
    }
    containers.remove(cleanup.purges).await
}

/// Runs `SUBCOMMAND --cleanup` for every node, even if it fails for some.
async fn clean_nodes(layout: &Layout, subcommand: &[&str], cleanup: Cleanup) -> Result<()> {
    let mut configs: Vec<PathBuf> = std::fs::read_dir(layout.configs())
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.starts_with("node-") && name.ends_with(".toml")
        })
        .collect();
    configs.sort();
    let mut failures = Vec::new();
    for config in &configs {
        if let Err(error) = clean_node(config, subcommand, cleanup).await {
            failures.push(format!("{error:#}"));
        }
    }
    if !failures.is_empty() {
        bail!("{}", failures.join("; "));
    }
    Ok(())
}

async fn clean_node(config: &Path, subcommand: &[&str], cleanup: Cleanup) -> Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(subcommand).args(["--cleanup", "--config"]).arg(config);
    if cleanup.purges {
        command.arg("--purge");
    }
    command.env(KILL_PODS, cleanup.kills.to_string());
    // The relay has this variable, and the child would inherit it. The child would then try to
    // start a session, which fails because it leads a process group.
    command.env_remove(DETACHED);
    // In a process group of its own, the cleanup does not get the terminal's Ctrl-C.
    command.process_group(0).stdin(Stdio::null()).kill_on_drop(true);
    let output = command.output().await?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stderr);
        // The error is the last line, after the log.
        let reason = text
            .trim_end()
            .lines()
            .last()
            .unwrap_or("no error message")
            .trim_start_matches(kontiki_io::output::ERROR_PREFIX);
        bail!("{}: {reason}", config.display());
    }
    Ok(())
}
