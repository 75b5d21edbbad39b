//! `kontiki install`: makes this machine a replica, a node or a gateway, as services of systemd.
//! `kontiki install cluster` does the same to other machines, over SSH.
//!
//! Everything is checked before anything is written. Each later step does nothing if it has been
//! done before, so the command can be repeated after a failure, and to change settings.

mod checks;
mod cluster;
pub(crate) mod draft;
mod flags;
mod protocol;
pub(crate) mod ready;
mod remote;
mod sample;
pub(crate) mod service;

use std::fs::File;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use clap::Subcommand;
use futures::future::LocalBoxFuture;
use kontiki_client::config::ClientConfig;
use kontiki_config::{AgentConfig, GatewayConfig, JoinConfig, ServerConfig};
use kontiki_daemon::gateway;
use kontiki_io::output::Progress;

pub use self::cluster::CheckSettings;
use self::cluster::ClusterFlags;
use self::draft::Draft;
use self::flags::{AgentFlags, ServerFlags};
use self::service::Service;
use crate::machine::{Machine, Role, RoleConfig as _, RootArgs, remove_file};
use crate::{MAX_TIMEOUT_S, access, kubeconfig, runtime, units};

/// Completes a replica's config with the settings in its data directory, as a start would, and
/// returns warnings. The caller provides it, because only the server can check a backup schedule.
pub type InheritSettings = fn(&mut ServerConfig) -> Result<Vec<String>>;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    role: RoleFlags,
    /// Seconds to wait for each service
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 300)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=MAX_TIMEOUT_S))]
    timeout: u64,
    #[command(flatten)]
    root: RootArgs,
    /// The step of `kontiki install cluster` for which this command runs
    #[arg(long, global = true, hide = true)]
    remote_step: Option<RemoteStep>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum RemoteStep {
    /// Stop after the checks. The machine gets its token and nftables later
    Check,
    /// Install, but leave the kubeconfig and the next steps to the user's computer
    Install,
}

#[derive(Debug, Subcommand)]
enum RoleFlags {
    /// Install a whole cluster on other machines, over SSH
    ///
    /// Checks all machines, installs and joins them, sets up certificates, backups and
    /// notifications, and makes the cluster the current context of your kubeconfig. Run the command
    /// again after a failure, to change settings, or with more machines. To extend a cluster, name
    /// one of its replicas first.
    Cluster(ClusterFlags),
    /// Install a replica and a node. Without --join, this creates a cluster
    ///
    /// The settings are saved in /etc/kontiki. Run the command again to change them.
    /// `--token-file -` reads the token from standard input.
    Server(ServerFlags),
    /// Install a node. `kontiki token create` prints the whole command
    ///
    /// The settings are saved in /etc/kontiki. Run the command again to change them.
    /// `--token-file -` reads the token from standard input. On the machine of a replica, no token
    /// is needed.
    Agent(AgentFlags),
    /// Install a gateway. `kontiki token create --role gateway` prints the whole command
    ///
    /// The settings are saved in /etc/kontiki. Run the command again to change them.
    /// `--token-file -` reads the token from standard input.
    Gateway(gateway::Args),
    /// Serve the requests of `kontiki install cluster` on standard input
    #[command(hide = true)]
    Remote,
}

pub fn run(
    args: Args,
    inherit: InheritSettings,
    check: CheckSettings,
) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(install(args, inherit, check))
}

async fn install(args: Args, inherit: InheritSettings, check: CheckSettings) -> Result<()> {
    let timeout = Duration::from_secs(args.timeout);
    let machine = || args.root.machine();
    let step = args.remote_step;
    match args.role {
        RoleFlags::Cluster(flags) => cluster::run(flags, timeout, check).await,
        RoleFlags::Server(flags) => {
            Installer::new(&machine()?, timeout, step)?.server(flags, inherit).await
        }
        RoleFlags::Agent(flags) => Installer::new(&machine()?, timeout, step)?.agent(flags).await,
        RoleFlags::Gateway(flags) => {
            Installer::new(&machine()?, timeout, step)?.gateway(flags).await
        }
        RoleFlags::Remote => remote::serve(&machine()?).await,
    }
}

struct Installer<'a> {
    machine: &'a Machine,
    timeout: Duration,
    remote_step: Option<RemoteStep>,
    progress: Progress,
    _lock: File,
}

impl<'a> Installer<'a> {
    fn new(
        machine: &'a Machine,
        timeout: Duration,
        remote_step: Option<RemoteStep>,
    ) -> Result<Self> {
        let lock = machine.lock()?;
        Ok(Self { machine, timeout, remote_step, progress: Progress::default(), _lock: lock })
    }

    fn is_only_check(&self) -> bool {
        self.remote_step == Some(RemoteStep::Check)
    }

    async fn server(&mut self, flags: ServerFlags, inherit: InheritSettings) -> Result<()> {
        let machine = self.machine;
        let file = flags.server.config.clone();
        let replica =
            Draft::new(machine, file.as_deref(), |config| flags::server(flags.server, config))?;
        // Repeating the command does not add a node that was left out the first time.
        let is_node = machine.config(Role::Agent).exists();
        let has_node_flags = flags.node.is_given() || flags.shared.is_given();
        let wants_node = !replica.is_established() || is_node || has_node_flags;
        let mut node = None;
        if !flags.no_node && (wants_node || flags.sample) {
            let mut draft = Draft::new(machine, None, |mut config: AgentConfig| {
                if !is_node {
                    config.node_name = replica.config.name();
                }
                flags.shared.merge(&mut config);
                Ok(flags.node.merge(config))
            })?;
            runtime::choose(&mut draft.config)?;
            draft.join_own_replica(machine, &replica.config);
            node = Some(draft);
        }

        self.progress.begin("machine");
        checks::server(machine, &replica, inherit).await?;
        if let Some(node) = &node {
            checks::node_beside(&replica, node)?;
            self.check_node(node)
                .await
                .context("this machine cannot be a node (--no-node installs only the replica)")?;
        }
        self.progress.end("checked");
        if self.is_only_check() {
            return Ok(());
        }
        self.install_units().await?;

        self.progress.begin("replica");
        // Saved first, so that the next run knows of the node if this one is interrupted.
        if !is_node && let Some(node) = &node {
            node.save(machine)?;
        }
        let service = Service::start(machine, &replica).await?;
        if replica.config.initial_members.len() > 1 && !replica.has_joined {
            self.progress.note(
                "this replica starts serving once all replicas in initial-members are \
                 running. Start the other replicas now.",
            );
        }
        let probe = async || ready::replica(&replica.config).await;
        service.wait(&mut self.progress, self.timeout, probe).await?;
        let admin = access::admin(&replica.config)?;
        if let Some(node) = &node {
            self.start_node(node, Some(&admin)).await?;
        }
        let mut sample_urls = Vec::new();
        if flags.sample
            && let Some(node) = &node
        {
            self.progress.begin("sample");
            sample_urls = sample::deploy(&admin, &node.config, self.timeout).await?;
            self.progress.end("its pod is ready");
        }

        if self.remote_step.is_some() {
            if let Some(node) = &node {
                runtime::advise(&node.config).await;
            }
            return Ok(());
        }
        self.print_total();
        kubeconfig::share(&access::kubeconfig(&replica.config));
        let ports = [replica.config.listen, replica.config.peer_listen];
        checks::advise_on_firewall(machine, &ports).await;
        if let Some(node) = &node {
            runtime::advise(&node.config).await;
        }
        println!("\n  kontiki status");
        for url in sample_urls {
            println!("  curl {url}");
        }
        if node.is_none() && !is_node {
            println!("  sudo kontiki install agent            # makes this machine a node too");
        }
        println!("  kontiki token create                  # prints the command that adds a node");
        println!("  kontiki token create --role server    # the same for a replica");
        Ok(())
    }

    async fn agent(&mut self, flags: AgentFlags) -> Result<()> {
        let machine = self.machine;
        let file = flags.config.clone();
        let mut node = Draft::new(machine, file.as_deref(), |config| Ok(flags.merge(config)))?;
        runtime::choose(&mut node.config)?;
        let replica = machine.load_resolved::<ServerConfig>()?;
        let replica = replica.filter(|it| {
            let is_own = |join: &JoinConfig| join.endpoint == access::local_endpoint(it.listen);
            it.has_joined() && node.token.is_none() && node.config.join.as_ref().is_none_or(is_own)
        });
        let admin = replica.as_ref().map(access::admin).transpose()?;
        if let Some(replica) = &replica {
            node.join_own_replica(machine, replica);
        }
        self.progress.begin("machine");
        if admin.is_none() && !self.is_only_check() {
            checks::can_join(&node).await?;
        }
        self.check_node(&node).await?;
        self.progress.end("checked");
        if self.is_only_check() {
            return Ok(());
        }
        self.install_units().await?;
        self.start_node(&node, admin.as_ref()).await?;
        if self.remote_step.is_none() {
            self.print_total();
        }
        runtime::advise(&node.config).await;
        Ok(())
    }

    async fn gateway(&mut self, flags: gateway::Args) -> Result<()> {
        let file = flags.config.clone();
        let gateway = Draft::<GatewayConfig>::new(self.machine, file.as_deref(), |config| {
            Ok(gateway::merge(flags, config))
        })?;
        self.progress.begin("machine");
        checks::gateway(self.machine, &gateway).await?;
        self.progress.end("checked");
        self.install_units().await?;
        self.progress.begin("gateway");
        let service = Service::start(self.machine, &gateway).await?;
        let probe = async || ready::gateway(&gateway.config).await;
        service.wait(&mut self.progress, self.timeout, probe).await?;
        self.print_total();
        checks::advise_on_firewall(self.machine, &[gateway.config.listen]).await;
        Ok(())
    }

    async fn check_node(&self, node: &Draft<AgentConfig>) -> Result<()> {
        checks::agent(node).await?;
        if self.is_only_check() { Ok(()) } else { checks::nftables() }
    }

    async fn install_units(&mut self) -> Result<()> {
        self.progress.begin("unit");
        let program = std::env::current_exe().context("cannot find this program's file")?;
        let installed = units::install(self.machine, &program)?;
        // Reload even if nothing was written now, because an earlier run may have been interrupted
        // here.
        self.machine.systemd().run(&["daemon-reload"]).await?;
        if installed.starts_other_build {
            self.progress.note(&format!(
                "the services run {}, which is a different build from this program. To replace \
                 the installed build, run `kontiki upgrade`.",
                installed.program.display()
            ));
        }
        self.progress.end(&installed.unit.display().to_string());
        Ok(())
    }

    /// Starts the agent. With the credentials of a replica on this machine, it gets a token that is
    /// deleted after its use.
    async fn start_node(
        &mut self,
        node: &Draft<AgentConfig>,
        admin: Option<&ClientConfig>,
    ) -> Result<()> {
        self.progress.begin("node");
        let token_file = self.machine.token(Role::Agent);
        let reads_token = |join: &JoinConfig| join.token_file.as_ref() == Some(&token_file);
        let admin = admin.filter(|admin| {
            let is_same = !node.has_joined || access::is_same_cluster(admin, &node.config);
            is_same && node.config.join.as_ref().is_some_and(reads_token)
        });
        let mut own_token = None;
        if let Some(admin) = admin {
            match access::create_token(admin, Role::Agent.token_role()).await {
                Ok(token) => {
                    self.machine.save_token(Role::Agent, &token.to_string())?;
                    own_token = Some((admin, token.id));
                }
                // A node that has joined only needs a token if its certificate no longer works.
                Err(_) if node.has_joined => {}
                Err(error) => bail!("this machine's replica did not issue a join token: {error:#}"),
            }
        }
        runtime::provide(&node.config)?;
        let service = Service::start(self.machine, node).await?;
        let mut probe = ready::Node::new(&node.config, node.has_joined && service.is_restarted);
        let probe = async || probe.check().await;
        service.wait(&mut self.progress, self.timeout, probe).await?;
        if let Some((admin, id)) = own_token {
            remove_file(&token_file)?;
            // A token that cannot be deleted now expires by itself, and nobody has a copy.
            let _ = access::delete_token(admin, id).await;
        }
        Ok(())
    }

    fn print_total(&self) {
        println!("\nKontiki is installed after {}.", self.progress.total());
    }
}
