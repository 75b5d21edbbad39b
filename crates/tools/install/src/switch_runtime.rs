//! `kontiki switch-runtime`: moves the installed node to another container runtime.
//!
//! ```text
//!  drain ─▶ copy images ─▶ stop agent ─▶ remove containers ─▶ record ─▶ start agent ─▶ uncordon
//! ```
//!
//! A record in the data directory names the runtime that may have containers. Once it names the new
//! runtime, a repeated command skips ahead to starting the agent. Another file in the data
//! directory marks the switch as unfinished.

mod images;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::future::LocalBoxFuture;
use k8s_openapi::api::core::v1;
use kontiki_client::api::ApiClient;
use kontiki_config::{AgentConfig, RuntimeKind};
use kontiki_io::files;
use kontiki_io::output::{self, Progress};
use kontiki_runtime::Runtime;
use serde::{Deserialize, Serialize};

use crate::install::draft::Draft;
use crate::install::ready;
use crate::install::service::Service;
use crate::machine::{Machine, Role, RoleConfig as _, RootArgs, remove_file};
use crate::uninstall::confirm;
use crate::uninstall::node::{Node, drain, set_unschedulable};
use crate::{MAX_TIMEOUT_S, access, runtime};

/// The file in the data directory that holds an [`Unfinished`] switch.
const UNFINISHED: &str = "runtime-switch.json";

/// Returns a client of a runtime that serves. The caller provides it, because only the agent's
/// command can configure the built-in containerd.
pub type OpenRuntime =
    for<'a> fn(&'a AgentConfig, &'a RuntimeKind) -> LocalBoxFuture<'a, Result<Arc<dyn Runtime>>>;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The new runtime: docker, builtin, or the socket of a containerd
    runtime: RuntimeKind,
    /// Evict the pods without asking
    #[arg(long, short)]
    yes: bool,
    /// Continue even if the old runtime is down, pods cannot be evicted, or images cannot be copied
    #[arg(long)]
    force: bool,
    /// Seconds to wait until the pods are evicted, and again until the node is ready
    #[arg(long, value_name = "SECONDS", default_value_t = 300)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=MAX_TIMEOUT_S))]
    timeout: u64,
    #[command(flatten)]
    root: RootArgs,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Unfinished {
    /// A node that an administrator had cordoned stays so.
    was_cordoned: bool,
}

struct Switch<'a> {
    machine: &'a Machine,
    args: &'a Args,
    node: Node,
    progress: Progress,
}

pub fn run(args: Args, open: OpenRuntime) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(switch(args, open))
}

async fn switch(args: Args, open: OpenRuntime) -> Result<()> {
    let machine = args.root.machine()?;
    let _lock = machine.lock()?;
    let config = machine.load_resolved::<AgentConfig>()?.filter(|it| it.has_joined()).context(
        "no node is installed on this machine. To choose the runtime of a new node, pass --runtime \
         to `kontiki install`.",
    )?;
    let old = RuntimeKind::recorded(&config.data_dir)?;
    let new = &args.runtime;
    let is_configured = config.runtime_kind().is_ok_and(|it| it == *new);
    let node = Node::new(config, None, false);
    let name = node.config.node_name.clone();
    let mut switch = Switch { machine: &machine, args: &args, node, progress: Progress::default() };
    if is_configured && !switch.unfinished_file().exists() {
        println!("The node {name} already uses {new}.");
        return Ok(());
    }
    runtime::check(&switch.node.config, new).await?;
    let old = old.filter(|old| old != new);
    if let Some(old) = &old {
        print_plan(&name, old, new);
        if !args.yes {
            print!("Continue? [y/N] ");
            confirm(std::io::stdin().lock())?;
        }
        println!();
    }
    switch.carry_out(old.as_ref(), open).await.with_context(|| {
        format!(
            "the switch is unfinished, and {name} may still be cordoned. Run this command again to \
             continue, or run it with the old runtime to go back. Cause"
        )
    })?;
    println!("\nThe node {name} uses {new}.");
    Ok(())
}

async fn open_serving(
    open: OpenRuntime,
    config: &AgentConfig,
    kind: &RuntimeKind,
) -> Result<Arc<dyn Runtime>> {
    let runtime = open(config, kind).await?;
    runtime.info().await?;
    Ok(runtime)
}

fn print_plan(name: &str, old: &RuntimeKind, new: &RuntimeKind) {
    println!("This moves the node {name} from {old} to {new}. It will:");
    println!("  - evict the node's pods (those without a controller do not come back)");
    println!("  - copy the images that the node has not pulled from a registry");
    println!(
        "  - remove the node's containers, their logs and emptyDir volumes (local volumes stay)"
    );
    if *old == RuntimeKind::Builtin {
        println!("  - delete the built-in containerd and its images");
    }
    match (old, new) {
        (RuntimeKind::Docker, _) => {
            println!("Log collectors on this node must then parse the CRI log format.")
        }
        (_, RuntimeKind::Docker) => {
            println!("Log collectors on this node must then parse Docker's log format.")
        }
        _ => {}
    }
}

impl Switch<'_> {
    fn unfinished_file(&self) -> PathBuf {
        self.node.config.data_dir.join(UNFINISHED)
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(self.args.timeout)
    }

    async fn carry_out(&mut self, old: Option<&RuntimeKind>, open: OpenRuntime) -> Result<()> {
        let client = self.node.connect().await;
        let client = client.context("cannot connect to this node's cluster")?;
        let unfinished = self.begin(&client).await?;
        if let Some(old) = old {
            self.leave(&client, old, open).await?;
        }
        self.start().await?;
        if self.args.runtime != RuntimeKind::Builtin {
            runtime::remove_builtin(&self.node.config).await?;
        }
        if !unfinished.was_cordoned {
            let uncordoned = set_unschedulable(&client, &self.node.config.node_name, false).await;
            uncordoned.context("cannot uncordon the node")?;
        }
        remove_file(&self.unfinished_file())
    }

    async fn begin(&self, client: &ApiClient) -> Result<Unfinished> {
        let path = self.unfinished_file();
        if path.exists() {
            return serde_json::from_str(&files::read(&path)?).with_context(|| {
                format!("cannot use {}. Delete that file. Cause", path.display())
            });
        }
        let node: v1::Node = access::get(client, &self.node.path()).await?;
        let was_cordoned = node.spec.and_then(|spec| spec.unschedulable) == Some(true);
        let unfinished = Unfinished { was_cordoned };
        files::write_private(&path, &serde_json::to_vec(&unfinished)?)?;
        Ok(unfinished)
    }

    /// Takes the node's pods and images off the old runtime.
    async fn leave(
        &mut self,
        client: &ApiClient,
        old: &RuntimeKind,
        open: OpenRuntime,
    ) -> Result<()> {
        let systemd = self.machine.systemd();
        let unit = Role::Agent.unit();
        let config = &self.node.config;
        let force = self.args.force;
        // Opened first, so that no pod is evicted for a runtime that does not work.
        self.progress.begin("runtimes");
        let target = open(config, &self.args.runtime).await?;
        let version = target.info().await?.version;
        let source = match open_serving(open, config, old).await {
            Ok(source) => source,
            Err(error) if force => {
                self.progress.end(&format!("{version}; {old} is down: {error:#}"));
                return self.abandon(client, old).await;
            }
            Err(error) => bail!(
                "the old runtime does not respond ({error:#}). Pass --force to leave {old} without \
                 copying its images."
            ),
        };
        self.progress.end(&version);

        self.progress.begin("pods");
        // Without an agent, evicted pods would never end.
        if systemd.state(&unit).await?.pid.is_none() || config.runtime_kind().is_err() {
            let cordoned = set_unschedulable(client, &config.node_name, true).await;
            cordoned.context("cannot cordon the node")?;
            self.progress.end("not evicted, because the agent is stopped");
        } else {
            match drain(client, &config.node_name, self.timeout()).await {
                Ok(()) => self.progress.end("evicted"),
                Err(error) if force => self.progress.end(&format!("not all evicted: {error:#}")),
                Err(error) => bail!(
                    "not all pods were evicted ({error:#}). Pass --force to stop them anyway."
                ),
            }
        }

        self.progress.begin("images");
        let mut n_copied = 0;
        for names in images::without_registry(source.as_ref(), &config.data_dir).await? {
            match images::copy(source.as_ref(), target.as_ref(), &names).await {
                Ok(()) => n_copied += 1,
                Err(error) if force => self.progress.note(&format!("{error:#}")),
                Err(error) => bail!("{error:#}. Pass --force to continue without that image."),
            }
        }
        self.progress.end(&format!("{n_copied} copied"));

        self.progress.begin("containers");
        systemd.run(&["stop", &unit]).await?;
        self.node.run_cleanup(self.machine, &[], false).await?;
        self.progress.end("removed");
        Ok(())
    }

    /// Leaves a runtime that is down. No pod is evicted, because the agent could not end it.
    async fn abandon(&mut self, client: &ApiClient, old: &RuntimeKind) -> Result<()> {
        self.progress.begin("containers");
        let cordoned = set_unschedulable(client, &self.node.config.node_name, true).await;
        cordoned.context("cannot cordon the node")?;
        let systemd = self.machine.systemd();
        let unit = Role::Agent.unit();
        systemd.run(&["stop", &unit]).await?;
        self.node.run_cleanup(self.machine, &["--without-runtime"], true).await?;
        if *old == RuntimeKind::Builtin {
            self.progress.end("killed");
        } else {
            self.progress.end(&format!("left in {old}"));
            output::warn(&format!(
                "containers in {old} may still be running and using local volumes. Remove them, or \
                 reboot the machine."
            ));
        }
        Ok(())
    }

    async fn start(&mut self) -> Result<()> {
        let machine = self.machine;
        let new = &self.args.runtime;
        self.progress.begin("node");
        let draft = || {
            Draft::new(machine, None, |config: AgentConfig| {
                Ok(AgentConfig { runtime: new.to_key(), ..config })
            })
        };
        draft()?.save(machine)?;
        new.record(&self.node.config.data_dir)?;
        // Create a second draft, which finds no change. If the start fails, the service then does
        // not restore the previous config, which would contradict the record.
        let draft = draft()?;
        let service = Service::start(machine, &draft).await?;
        let mut probe = ready::Node::new(&self.node.config, service.is_restarted);
        service
            .wait(&mut self.progress, Duration::from_secs(self.args.timeout), async || {
                probe.check().await
            })
            .await
    }
}
