//! The flags and checks that the commands for local clusters share. This file also has the hidden
//! command `kontiki local`, whose helper processes run nodes in containers.

use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use clap::Parser as _;
use clap::builder::NonEmptyStringValueParser;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_config::identity::{IDENTITY, Identity};
use kontiki_daemon as daemon;
use kontiki_io::signal::shutdown_signal;
use kontiki_local::containers::inside::{self, Placement};
use kontiki_local::containers::{Containers, NodeTask};
use kontiki_local::layout::Layout;
use kontiki_local::process::{KILL_PODS, Process};
use kontiki_local::{clusters, kubeconfigs};

use super::{agent, block_on, up};

/// The flags that select a local cluster. `--context` and `--kubeconfig` work as in other commands,
/// but they can only select a cluster that already exists.
#[derive(Debug, Default, clap::Args)]
pub struct ClusterArgs {
    /// Name of the cluster, to run several clusters on this machine [default: default]
    #[arg(long, conflicts_with = "data_dir")]
    pub name: Option<String>,
    /// Directory of the cluster [default: ~/.kontiki, or ~/.kontiki-clusters/NAME]
    #[arg(long)]
    pub data_dir: Option<PathBuf>,
    /// Kubeconfig context of an existing cluster on this machine
    #[arg(long, value_name = "NAME", conflicts_with_all = ["name", "data_dir"],
          value_parser = NonEmptyStringValueParser::new())]
    pub context: Option<String>,
    /// Kubeconfig file with that context
    #[arg(long, value_name = "FILE", conflicts_with_all = ["name", "data_dir"])]
    pub kubeconfig: Option<PathBuf>,
}

impl ClusterArgs {
    /// Whether a flag has chosen the cluster.
    pub fn is_explicit(&self) -> bool {
        let Self { name, data_dir, context, kubeconfig } = self;
        name.is_some() || data_dir.is_some() || context.is_some() || kubeconfig.is_some()
    }

    pub fn layout(&self) -> Result<Layout> {
        if self.context.is_some() || self.kubeconfig.is_some() {
            let file = self.kubeconfig.clone();
            let context = self.context.clone();
            let args = KubeconfigArgs::default().with_context_of(file, context);
            return kubeconfigs::cluster_of_context(&args);
        }
        match &self.data_dir {
            Some(dir) => Ok(Layout::new(dir)),
            None => clusters::named(self.name.as_deref().unwrap_or(clusters::DEFAULT)),
        }
    }
}

/// Fails if the cluster belongs to another user, because that user could not read the files that
/// this process writes. Also fails if another container runs the cluster.
pub fn check_owner(layout: &Layout) -> Result<()> {
    up::check_volume_is_free()?;
    let owner = layout.settings().metadata().ok().map(|it| it.uid());
    if let Some(owner) = owner.filter(|it| *it != 0 && *it != nix::unistd::geteuid().as_raw()) {
        let dir = layout.dir().display();
        bail!(
            "the cluster in {dir} belongs to user {owner}. Run this command as that user, without \
             sudo."
        );
    }
    Ok(())
}

/// The stored identity of a local cluster's replica; `None` before its first start.
pub fn identity(layout: &Layout, name: &str) -> Option<Identity> {
    kontiki_config::load(&layout.data(name).join(IDENTITY)).ok()
}

/// Finds the running process of a replica. It searches the local clusters of this user, and the
/// cluster whose directory contains the kubeconfig.
pub fn find_replica(kubeconfig: &KubeconfigArgs, cluster_id: &str, id: u64) -> Option<Process> {
    let files = kubeconfig.files();
    let beside_files = files.iter().filter_map(|it| it.parent().map(Layout::new));
    beside_files.chain(clusters::all()).find_map(|layout| {
        Process::all(&layout).into_iter().find(|process| {
            let is_wanted_replica =
                |it: Identity| it.cluster_id == cluster_id && it.replica_id == id;
            identity(&layout, &process.name).is_some_and(is_wanted_replica)
                && process.pid().is_some()
        })
    })
}

#[derive(Debug, clap::Subcommand)]
pub enum Helper {
    /// On this machine: run a node's container, and print its log
    Node {
        #[arg(long)]
        config: PathBuf,
        #[arg(long)]
        cleanup: bool,
        #[arg(long, requires = "cleanup")]
        purge: bool,
        #[arg(long, env = KILL_PODS)]
        now: bool,
    },
    /// On this machine: connect to the nodes' network, and restart the nodes after the Docker
    /// Engine has restarted
    Relay {
        /// The cluster's settings
        #[arg(long)]
        config: PathBuf,
    },
    /// In a container: run the agent
    Agent { placement: String },
    /// In a container: hold the nodes' network
    Idle,
    /// In a container: open the API's ports, and pass their connections to the relay
    OfferApi { pod_api: SocketAddr, ports: Vec<u16> },
    /// In a container: let the relay connect to the nodes' ports
    ServePorts,
    /// In a container: pass a published port's connections to the nodes
    Forward { to: SocketAddr },
}

pub fn run(helper: Helper) -> Result<()> {
    match helper {
        Helper::Node { config, cleanup, purge, now } => {
            let task = if cleanup { NodeTask::Cleanup { purge, now } } else { NodeTask::Run };
            block_on(node(&config, task))
        }
        Helper::Relay { config } => until_stopped(relay(&config)),
        Helper::Agent { placement } => {
            let placement = serde_json::from_str(&placement).context("invalid placement")?;
            // The namespace is entered before the runtime starts, so that its threads inherit it.
            let _files = inside::enter_engine_file_system()?;
            block_on(run_agent(placement))
        }
        Helper::Idle => until_stopped(inside::hold_network()),
        Helper::OfferApi { pod_api, ports } => until_stopped(inside::offer_api(pod_api, &ports)),
        Helper::ServePorts => until_stopped(inside::serve_ports()),
        // This version only needs the port. The relay still passes the whole address, because the
        // container may run an older version that needs it.
        Helper::Forward { to } => until_stopped(inside::forward(to.port())),
    }
}

/// Runs `work` until it ends or the process gets SIGTERM. The signal needs a handler, because the
/// first process of a container ignores it by default.
fn until_stopped(work: impl Future<Output = Result<()>>) -> Result<()> {
    // One thread is enough and saves memory: there are several of these processes, and they only
    // copy bytes.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        daemon::init()?;
        tokio::select! {
            result = work => result,
            () = shutdown_signal()? => Ok(()),
        }
    })
}

fn layout_in(dir: Option<&Path>) -> Result<Layout> {
    dir.map(Layout::new).context("the config file does not belong to a local cluster")
}

fn containers(layout: &Layout) -> Result<Containers> {
    let settings = kontiki_config::load(&layout.settings())?;
    Containers::of(&settings).context("the nodes of this cluster do not run in containers")
}

async fn node(config: &Path, task: NodeTask) -> Result<()> {
    daemon::init()?;
    let containers = containers(&layout_in(config.ancestors().nth(2))?)?;
    let config = kontiki_config::load(config)?;
    let stop = shutdown_signal()?;
    match containers.run_node(config, task, stop).await? {
        0 => Ok(()),
        // Exit without a message, so that the agent's error stays the last line of the log.
        1 => std::process::exit(1),
        code => bail!("the node's container ended with code {code}"),
    }
}

async fn relay(settings: &Path) -> Result<()> {
    let writer = || kontiki_io::output::LogWriter;
    kontiki_telemetry::start("kontiki-relay", &kontiki_config::host_name(), "info", writer)?;
    let layout = layout_in(settings.parent())?;
    let containers = containers(&layout)?;
    // Run both at once. A restore waits until the nodes are ready, and the nodes reach the API
    // through the relay.
    tokio::join!(containers.relay(), up::restore_after_interruptions(&layout, &containers));
    Ok(())
}

async fn run_agent(placement: Placement) -> Result<()> {
    #[derive(clap::Parser)]
    struct Command {
        #[command(flatten)]
        args: agent::Args,
    }
    let docker_host = placement.apply().await?;
    placement.adopt_host_gateway()?;
    let config = placement.config.to_string_lossy();
    let words = ["agent", "--config", &config, "--docker-host", &docker_host];
    let words = words.into_iter().chain(placement.flags.iter().map(String::as_str));
    agent::run(Command::try_parse_from(words)?.args).await
}
