//! `kontiki uninstall`: takes this machine out of its cluster, and removes Kontiki from it. This
//! works after `kontiki install`, and after an installation by hand that follows the manual.
//!
//! The command first determines the effect on the cluster, and asks for confirmation. The data of a
//! role is deleted after all other steps for that role, so the command can be repeated after a
//! failure.

mod files;
pub(crate) mod node;
mod replica;

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::future::LocalBoxFuture;
use kontiki_client::config::ClientConfig;
use kontiki_client::kubeconfig::KubeconfigArgs;
pub use kontiki_client::safeguards::confirm;
use kontiki_config::{AgentConfig, GatewayConfig, ServerConfig};
use kontiki_io::output::Progress;

pub use self::files::refuse_mounts;
use self::node::Node;
use self::replica::Departure;
use crate::machine::{CONFIG_DIR, Machine, Role, RoleConfig, RootArgs};
use crate::{MAX_TIMEOUT_S, access, kubeconfig};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Remove only this service [default: all of them, the units and the program]
    role: Option<Role>,
    /// Delete the data without asking
    #[arg(long, short)]
    yes: bool,
    /// Continue even if the cluster may lose its quorum, or pods cannot be evicted or removed
    #[arg(long)]
    force: bool,
    /// Keep the program in /usr/local/bin
    #[arg(long)]
    keep_program: bool,
    /// Seconds to wait until the node's pods are evicted
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=MAX_TIMEOUT_S))]
    timeout: u64,
    #[command(flatten)]
    root: RootArgs,
    #[command(flatten, next_help_heading = "To delete the Node from a machine without a replica")]
    kubeconfig: KubeconfigArgs,
}

/// The services to remove, and what happens to them in the cluster.
struct Plan {
    node: Option<Node>,
    gateway: Option<GatewayConfig>,
    replica: Option<(ServerConfig, Departure)>,
    /// No service remains, so the units and the program are removed too.
    is_complete: bool,
}

pub fn run(args: Args) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(uninstall(args))
}

async fn uninstall(args: Args) -> Result<()> {
    let machine = args.root.machine()?;
    let _lock = machine.lock()?;
    let plan = Plan::make(&machine, &args).await?;
    let has_services = plan.node.is_some() || plan.gateway.is_some() || plan.replica.is_some();
    if !(has_services || plan.is_complete && files::has_shared(&machine)) {
        let what = args.role.map_or("service", Role::name);
        println!("No {what} of Kontiki is installed on this machine.");
        println!("To delete a local cluster, run `kontiki delete`.");
        return Ok(());
    }
    if !args.force
        && let Some((_, departure)) = &plan.replica
        && let Some(risk) = departure.risk()
    {
        bail!("{risk}. Nothing was changed. Pass --force to uninstall anyway.");
    }
    plan.print(&machine, &args);
    if !args.yes {
        print!("The data cannot be recovered. Continue? [y/N] ");
        confirm(std::io::stdin().lock())?;
    }
    println!();
    let mut left = Vec::new();
    let result = plan.carry_out(&machine, &args, &mut left).await;
    if result.is_ok() {
        let what = args.role.map(|role| format!("The {}", role.name()));
        println!("\n{} is uninstalled.", what.as_deref().unwrap_or("Kontiki"));
    }
    // The remaining tasks are printed after a failure too, because the next run no longer knows of
    // the services that are gone.
    if !left.is_empty() {
        println!("\nLeft to do:");
    }
    for task in left {
        println!("  - {task}");
    }
    result
}

/// Returns the config of a role if this machine has a config file, data or a service for that role.
/// Without a config file, it returns the defaults, because the service has used them.
async fn find<T: RoleConfig>(machine: &Machine) -> Result<Option<T>> {
    let config = machine.load_resolved::<T>();
    if let Some(config) = config.context("cannot find the data without a valid config")? {
        // Fail if the disk with the data is not mounted. Without its data, a replica would look as
        // if it had never joined a cluster.
        machine.data_dir(&config).check_mounts()?;
        return Ok(Some(config));
    }
    let config = machine.resolve(T::default());
    let state = machine.systemd().state(&T::ROLE.unit()).await?;
    // The service runs, but the default data directory does not exist, so the service uses a config
    // that is somewhere else. A replica would then look as if it had never joined, and would be
    // stopped regardless of the quorum.
    if state.pid.is_some() && !config.data_dir().exists() {
        let unit = T::ROLE.unit();
        let path = machine.config(T::ROLE);
        bail!(
            "{unit} runs without {}, so its data cannot be found. Copy the config of the service \
             to that path, and try again. Nothing was changed.",
            path.display()
        );
    }
    let exists = config.data_dir().exists() || state.is_enabled || !state.is_stopped;
    Ok(exists.then_some(config))
}

impl Plan {
    async fn make(machine: &Machine, args: &Args) -> Result<Self> {
        let is_chosen = |role| args.role.is_none_or(|chosen| chosen == role);
        let server = find::<ServerConfig>(machine).await?;
        let agent = find::<AgentConfig>(machine).await?;
        let gateway = find::<GatewayConfig>(machine).await?;
        let agent = if is_chosen(Role::Agent) { agent } else { None };
        let gateway = if is_chosen(Role::Gateway) { gateway } else { None };
        let mut departure = None;
        if let Some(server) = &server {
            departure = Some(Departure::plan(server).await);
        }
        let mut node = None;
        if let Some(agent) = agent {
            let own = departure
                .as_ref()
                .and_then(Departure::admin)
                .filter(|admin| access::is_same_cluster(admin, &agent));
            let ends_here = departure.as_ref().is_some_and(Departure::ends_cluster);
            let replica_admin = server.as_ref().and_then(|it| access::admin(it).ok());
            let is_own = replica_admin.is_some_and(|it| access::is_same_cluster(&it, &agent));
            let admin = given_admin(&args.kubeconfig, &agent).await?.or(own);
            let ends_with_cluster = is_chosen(Role::Server) && ends_here && is_own;
            node = Some(Node::new(agent, admin, ends_with_cluster));
        }
        Ok(Self {
            node,
            gateway,
            replica: if is_chosen(Role::Server) { server.zip(departure) } else { None },
            is_complete: args.role.is_none(),
        })
    }

    /// Returns the cluster ID of the replica, or else that of the node. A node only knows the part
    /// of the ID that stays the same after a restore.
    fn cluster_id(&self) -> Option<String> {
        let of_replica = self.replica.as_ref().and_then(|(_, it)| it.cluster_id());
        of_replica.map(str::to_owned).or_else(|| {
            let path = self.node.as_ref()?.config.data_dir.join("cluster-id");
            Some(kontiki_io::files::read(&path).ok()?.trim().to_owned())
        })
    }

    fn print(&self, machine: &Machine, args: &Args) {
        let host = kontiki_config::host_name();
        match self.cluster_id() {
            Some(id) => println!("This machine, {host}, belongs to cluster {id}."),
            None => println!("This machine is {host}."),
        }
        println!("This will:");
        if let Some(node) = &self.node {
            println!("  - {}", node.describe());
            let dir = node.config.data_dir.display();
            println!("  - delete {dir}, with the data of this node's local volumes");
        }
        if let Some(gateway) = &self.gateway {
            let name = gateway.name();
            let dir = gateway.data_dir.display();
            println!("  - stop the gateway {name}, and delete {dir}");
        }
        if let Some((config, departure)) = &self.replica {
            println!("  - {}", departure.describe(&config.name()));
            let dir = config.data_dir.display();
            println!("  - delete {dir}, with this replica's data and keys");
        }
        if self.is_complete {
            let dir = machine.path(CONFIG_DIR);
            println!("  - delete {} and Kontiki's units", dir.display());
        }
        if let Some(program) = files::local_program(machine)
            && self.is_complete
            && !args.keep_program
        {
            println!("  - delete {}", program.display());
        }
    }

    /// Removes the services. The node goes first and the replica last, because the other services
    /// need the replica in order to leave the cluster.
    async fn carry_out(
        &self,
        machine: &Machine,
        args: &Args,
        left: &mut Vec<String>,
    ) -> Result<()> {
        let systemd = machine.systemd();
        let mut progress = Progress::default();
        if let Some(node) = &self.node {
            let timeout = Duration::from_secs(args.timeout);
            node.remove(machine, timeout, args.force, &mut progress, left).await?;
        }
        if let Some(gateway) = &self.gateway {
            progress.begin("gateway");
            systemd.disable_and_stop(&Role::Gateway.unit()).await?;
            files::remove_role(machine, gateway, left)?;
            progress.end("removed");
        }
        if let Some((config, departure)) = &self.replica {
            progress.begin("replica");
            let outcome = departure.leave(args.force, left).await?;
            files::remove_snapshot_timer(machine).await?;
            systemd.disable_and_stop(&Role::Server.unit()).await?;
            if let Err(error) = kubeconfig::withdraw(&access::kubeconfig(config)) {
                left.push(format!("remove the cluster from ~/.kube/config ({error:#})"));
            }
            files::remove_role(machine, config, left)?;
            progress.end(&outcome);
        }
        progress.begin("files");
        if self.is_complete {
            files::remove_shared(machine, args.keep_program, left).await?;
        }
        systemd.run(&["daemon-reload"]).await?;
        if let Some((config, _)) = &self.replica {
            files::list_kept(machine, config, left);
        }
        progress.end("removed");
        Ok(())
    }
}

/// Returns the credentials that `--kubeconfig` or `--context` selects. The current context is never
/// used by default, because it may belong to any cluster.
async fn given_admin(flags: &KubeconfigArgs, agent: &AgentConfig) -> Result<Option<ClientConfig>> {
    if flags.to_args().is_empty() || !agent.has_joined() {
        return Ok(None);
    }
    let admin = flags.load().await?;
    if !access::is_same_cluster(&admin, agent) {
        bail!("the kubeconfig and this node belong to different clusters");
    }
    Ok(Some(admin))
}
