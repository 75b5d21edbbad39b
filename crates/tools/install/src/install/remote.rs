//! `kontiki install remote`: serves the requests of `kontiki install cluster` on one machine, from
//! standard input. It ends when that input ends, even in the middle of a request.

mod admin;
mod facts;
mod network;
mod subcommand;

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use futures::future::join_all;
use kontiki_config::ServerConfig;
use kontiki_local::networks::UsedNetworks;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::sync::mpsc;

use self::network::Listeners;
use self::subcommand::{Subcommand, reply};
use super::protocol::{MARKER, Networks, READY, Reply, Request};
use crate::machine::Machine;

pub async fn serve(machine: &Machine) -> Result<()> {
    let mut requests = read_lines();
    let mut listeners = Listeners::default();
    println!("{MARKER}{READY}");
    while let Some(line) = requests.recv().await {
        // The parser's error may quote a credential.
        let request = serde_json::from_str(&line).ok().context("the request is malformed")?;
        let outcome = tokio::select! {
            outcome = handle(machine, &mut listeners, request) => outcome,
            // The client sends one request at a time, so this is the end of the connection.
            _ = requests.recv() => break,
        };
        reply(&outcome.map_or_else(|error| Reply::Failed(format!("{error:#}")), Reply::Done));
    }
    Ok(())
}

/// Reads standard input on a thread of its own, which does not keep the process from exiting.
fn read_lines() -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut lines = std::io::stdin().lines().map_while(Result::ok);
        lines.try_for_each(|line| sender.blocking_send(line))
    });
    receiver
}

async fn handle(machine: &Machine, listeners: &mut Listeners, request: Request) -> Result<Value> {
    Ok(match request {
        Request::Inspect => json!(facts::gather(machine).await?),
        Request::Check { arguments, networks, backup_dir } => {
            listeners.close().await;
            json!(check(&arguments, networks, backup_dir.as_deref()).await?)
        }
        Request::Listen { tcp_ports, udp_port } => {
            json!(listeners.open(&tcp_ports, udp_port).await)
        }
        Request::Probe { targets } => json!(join_all(targets.iter().map(network::probe)).await),
        Request::InstallNftables => json!(install_nftables().await?),
        Request::Install { arguments, token } => {
            listeners.close().await;
            let mut install = Subcommand::new(["install", "--remote-step=install"])?;
            install.command.args(arguments);
            json!(install.run(&token.unwrap_or_default(), reply).await?)
        }
        Request::HasSharedBackup { file } => json!(has_shared_backup(machine, &file)?),
        Request::Admin(request) => admin::handle(machine, request).await?,
    })
}

async fn check(
    arguments: &[String],
    networks: Option<Networks>,
    backup_dir: Option<&Path>,
) -> Result<()> {
    let mut check = Subcommand::new(["install", "--remote-step=check"])?;
    check.command.args(arguments);
    // The installation repeats any warnings.
    check.run("", |_| {}).await?;
    if let Some(Networks { pods, services }) = networks {
        UsedNetworks::read().choose(Some(&pods), Some(&services))?;
    }
    if let Some(dir) = backup_dir {
        ensure!(
            dir.is_dir(),
            "the directory for backups, {}, does not exist. Mount a network file system there on \
             all replicas, or use an S3 bucket.",
            dir.display()
        );
    }
    Ok(())
}

async fn install_nftables() -> Result<()> {
    let (program, commands) = facts::package_manager().context("no package manager was found")?;
    for arguments in commands {
        let mut command = Command::new(program);
        command.args(*arguments).env("DEBIAN_FRONTEND", "noninteractive").stdin(Stdio::null());
        let failed = || format!("`{program} {}` failed", arguments.join(" "));
        let output = command.output().await.with_context(failed)?;
        let complaint = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{}: {}", failed(), complaint.trim());
    }
    Ok(())
}

/// A backup that is on the same file system as the system or the replica's data is lost together
/// with them.
fn has_shared_backup(machine: &Machine, file: &Path) -> Result<bool> {
    let replica = machine.load_resolved::<ServerConfig>()?.unwrap_or_default();
    let device = |path: &Path| path.metadata().ok().map(|it| it.dev());
    let local = [device(Path::new("/")), device(&replica.data_dir)];
    Ok(device(file).is_some_and(|it| !local.contains(&Some(it))))
}
