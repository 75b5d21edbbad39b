//! `kontiki start` and `kontiki up`: start a whole cluster on this machine. Each replica and each
//! node is a separate process.

mod config;
mod containers;
mod host;
mod start;
mod storage_class;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use kontiki_containerd::Containerd;
use kontiki_daemon::preflight;
use kontiki_io::output::{self, Progress};
use kontiki_io::signal::shutdown_signal;
use kontiki_local::layout::Layout;
use kontiki_local::networks::UsedNetworks;
use kontiki_local::process::Process;
use kontiki_local::reservations::Reservations;
use kontiki_local::settings::{ContainerSettings, Settings, check_free};
use kontiki_local::words::counted;
use kontiki_local::{clusters, configs, kubeconfigs};
use kontiki_local_engine::docker;

use self::containers::ContainerArgs;
pub use self::containers::restore::restore_after_interruptions;
use self::containers::supervisor::Supervisor;
pub use self::containers::supervisor::{check_volume_is_free, wait_for_main_process};
use self::host::HostArgs;
use self::start::Start;
use super::down;
use super::local::{ClusterArgs, check_owner};

#[derive(Debug, Default, clap::Args)]
pub struct Args {
    /// Number of control plane replicas: 1, 3, 5 or 7 [default: 3, or as before]
    #[arg(long)]
    servers: Option<u32>,
    /// Number of nodes [default: 1, or as before]
    #[arg(long, value_parser = clap::value_parser!(u32).range(..=MAX_NODES))]
    nodes: Option<u32>,
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Return once the cluster is ready, and leave it running. `kontiki start` always does this
    #[arg(long)]
    detach: bool,
    /// Give pods and Services IPv6 addresses too. This cannot be changed later
    #[arg(long)]
    ipv6: bool,
    /// API port. The ports of the individual replicas follow in steps of ten. 0 chooses free ports
    /// [default: 6443, or 0 with --name, or as before]
    #[arg(long, value_parser = clap::value_parser!(u16).range(..=MAX_PORT))]
    port: Option<u16>,
    /// Network of pods, optionally followed by a comma and an IPv6 network. This cannot be changed
    /// later [default: a free /16 from 10.244.0.0/16 upward]
    #[arg(long, value_name = "CIDR")]
    cluster_cidr: Option<String>,
    /// Network of Services, in the same form as --cluster-cidr. This cannot be changed later
    /// [default: a free /16 from 10.96.0.0/16 upward]
    #[arg(long, value_name = "CIDR")]
    service_cidr: Option<String>,
    /// Container runtime of the nodes. With builtin, which needs root, each node runs its own
    /// containerd. This cannot be changed later [default: docker]
    #[arg(long, value_parser = [DOCKER, "builtin"])]
    runtime: Option<String>,
    /// TOML file with keys for the replicas under `server`, and for the nodes under `agent`. The
    /// file replaces the cluster's config.toml [default: the cluster's config.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    containers: ContainerArgs,
    #[command(flatten)]
    host: HostArgs,
}

impl Args {
    pub fn detached(mut self) -> Self {
        self.detach = true;
        self
    }
}

/// Each node needs a /24 network, and the cluster's /16 has this many of them.
const MAX_NODES: i64 = 256;
/// The pause between Ctrl-C and stopping the cluster. Wrappers such as `timeout` deliver one Ctrl-C
/// twice, and a second Ctrl-C would kill the pods.
const REPEATED_SIGNAL_DELAY: Duration = Duration::from_millis(100);
const DOCKER: &str = "docker";
const DEFAULT_PORT: u16 = 6443;
/// The highest port that leaves room for the ports of seven replicas.
const MAX_PORT: i64 = 65_400;

/// Creates the files, starts the processes, waits until the cluster is ready, and prints what to do
/// next.
pub async fn run(args: Args) -> Result<()> {
    let layout = args.cluster.layout()?;
    check_owner(&layout)?;
    // Check the nodes before creating anything, so that a machine that cannot run them is left
    // without files.
    let containers = check_nodes(&args, &layout).await?;
    let supervisor = Supervisor::claim(&layout, containers.as_ref()).await?;
    let lock = layout.lock()?;
    let mut progress = Progress::default();
    let is_new = !layout.has_cluster()?;
    let mut reservations = Reservations::default();
    let settings = if is_new {
        new_settings(&args, &layout, containers.is_some(), &mut reservations)
    } else {
        existing_settings(&args, &layout, &mut reservations)
    };
    let settings = settings.and_then(|mut settings| {
        let has_changed = settings.containers.is_some() && settings.containers != containers;
        ensure_down_if(has_changed, &layout)?;
        settings.containers = containers;
        settings.check_room()?;
        host::check(&settings.host)?;
        let config = config::check(&layout, &settings, args.config.as_deref())?;
        Ok((settings, config))
    });
    let (settings, config) = settings.inspect_err(|_| {
        // Remove the directories that were created for a new cluster that is now refused. This only
        // succeeds if they are empty, so an existing cluster is safe.
        if args.cluster.data_dir.is_none() && std::fs::remove_dir(layout.dir()).is_ok() {
            clusters::remove_empty_parent(&layout);
        }
    })?;
    let pod_api = match settings.containers {
        Some(_) => configs::pod_relay(&layout),
        None => pod_listen(&settings).await,
    };
    if settings.containers.is_none()
        && let Some(address) = pod_api
        && is_down(&layout)
    {
        check_free(address)?;
    }
    config.install(&layout)?;
    progress.begin("certificates");
    let authority = configs::write(&layout, &settings, pod_api)?;
    progress.end(&format!("authority {}", &authority.digest()?[..12]));
    let mut start = Start {
        layout: &layout,
        settings: &settings,
        authority: &authority,
        is_new,
        progress,
        started: Vec::new(),
    };
    let mut end = pin!(shutdown_signal()?);
    let result = tokio::select! {
        result = start.run() => result,
        () = &mut end => Err(anyhow!("the start was interrupted. The processes that it had started \
                                      have been stopped.")),
    };
    let Start { mut progress, started, .. } = start;
    if let Err(error) = result {
        progress.fail();
        println!("  logs: {}", layout.logs().display());
        // Logs and data are kept for troubleshooting, but the processes that this command has
        // started are stopped.
        for process in started.iter().rev() {
            stop_with_helpers(&layout, process).await?;
        }
        return Err(error);
    }
    // Release the lock, so that another `up` can add nodes while this one stays in the foreground.
    drop(lock);
    drop(reservations);
    println!("\nKontiki is up after {}.", progress.total());
    config.print_notes(&layout, &settings);
    if let Some(supervisor) = supervisor {
        return supervisor.run(&layout, &settings, end).await;
    }
    if Process::all(&layout).iter().any(Process::runs_other_binary) {
        let flag = clusters::flag(&layout);
        println!(
            "Some processes run a different build. Run `kontiki stop{flag}`, then `kontiki start{flag}`, to restart them."
        );
    }
    print_next_steps(&layout, &settings);
    check_current_context(&layout, args.detach)?;
    if !args.detach {
        println!(
            "\nPress Ctrl-C to stop the cluster (or start it with --detach to leave it running)."
        );
        end.await;
        tokio::time::sleep(REPEATED_SIGNAL_DELAY).await;
        println!("\nStopping {}.", clusters::describe(&layout));
        down::stop(&layout, false, Duration::from_secs(down::DEFAULT_TIMEOUT_S)).await?;
    }
    Ok(())
}

/// Fails if this machine cannot run the nodes. Returns their settings if they run in containers.
async fn check_nodes(args: &Args, layout: &Layout) -> Result<Option<ContainerSettings>> {
    let has_nodes = will_have_nodes(args, layout)?;
    if is_builtin(args, layout)? {
        return args.containers.check_for_builtin(layout, has_nodes).map(|()| None);
    }
    let containers = args.containers.choose(layout, has_nodes).await?;
    if containers.is_some() {
        args.host.check_for_containers()?;
    }
    Ok(containers)
}

async fn stop_with_helpers(layout: &Layout, process: &Process) -> Result<()> {
    process.stop().await?;
    if process.is_node() {
        let data_dir = layout.data(&process.name);
        kontiki_traffic::stop(&data_dir).await;
        if let Some(containerd) = Containerd::find(&data_dir)? {
            containerd.stop().await?;
        }
    }
    Ok(())
}

/// Whether the nodes run the built-in containerd. Fails if the flag contradicts the cluster.
fn is_builtin(args: &Args, layout: &Layout) -> Result<bool> {
    let given = args.runtime.as_deref();
    if !layout.has_cluster()? {
        return Ok(given.is_some_and(|it| it != DOCKER));
    }
    let settings: Settings = kontiki_config::load(&layout.settings())?;
    let stored = settings.runtime.as_deref().unwrap_or(DOCKER);
    if given.is_some_and(|it| it != stored) {
        bail!(
            "the cluster in {} has the runtime {stored}, and the runtime cannot be changed. Delete \
             the cluster with `kontiki delete{}` first, or choose another --name or --data-dir.",
            layout.dir().display(),
            clusters::flag(layout)
        );
    }
    Ok(stored != DOCKER)
}

/// Returns the address at which the replicas listen for pods. The address of Docker's bridge is
/// preferred, because it stays the same when the machine moves to another network.
async fn pod_listen(settings: &Settings) -> Option<SocketAddr> {
    let mut address = settings.host.pod_api_address;
    if address.is_none() && settings.nodes > 0 {
        address = docker::bridge_address(&docker::host()).await;
        if address.is_none() && settings.runtime.is_some() {
            address = Some(kontiki_config::primary_address()).filter(|it| !it.is_loopback());
            match address {
                Some(address) => println!(
                    "Pods reach the API at {address}. Other machines can reach it there too, \
                     unless `lan-access` is off. Choose another address with --pod-api-address."
                ),
                None => println!(
                    "This machine has no default route, so pods cannot reach the API. Choose an address with --pod-api-address."
                ),
            }
        } else if address.is_none() {
            println!(
                "Docker's default bridge has no address here, so pods cannot reach the API. Choose one with --pod-api-address."
            );
        }
    }
    address.map(|address| SocketAddr::from((address, settings.port)))
}

/// Whether the cluster has nodes or will get some, as new clusters do by default.
fn will_have_nodes(args: &Args, layout: &Layout) -> Result<bool> {
    if let Some(nodes) = args.nodes {
        return Ok(nodes > 0);
    }
    if !layout.has_cluster()? {
        return Ok(true);
    }
    Ok(kontiki_config::load::<Settings>(&layout.settings())?.nodes > 0)
}

fn new_settings(
    args: &Args,
    layout: &Layout,
    has_containers: bool,
    reservations: &mut Reservations,
) -> Result<Settings> {
    ensure_no_other_files(layout)?;
    configs::remove_unfinished(layout)?;
    let cluster_id = kontiki_pki::random_hex(8);
    let servers = args.servers.unwrap_or(3);
    let nodes = args.nodes.unwrap_or(1);
    // Named clusters run next to others, so they leave the usual ports to the default one.
    let is_named = clusters::name(layout).is_some_and(|name| name != clusters::DEFAULT);
    let port = args.port.unwrap_or(if is_named { 0 } else { DEFAULT_PORT });
    let is_listed = args.cluster.data_dir.is_none();
    let read_used = || {
        let mut used = UsedNetworks::read();
        if is_listed {
            add_networks_of_other_clusters(args, &mut used);
        }
        used
    };
    let pods = args.cluster_cidr.as_deref();
    let services = args.service_cidr.as_deref();
    // A reservation only bridges the time until other clusters can see the networks. They see those
    // of a cluster that `kontiki list` shows, and those that get routes on this machine. Any other
    // cluster needs no reservation.
    let networks = if is_listed || (nodes > 0 && !has_containers) {
        reservations.choose_networks(read_used, pods, services)?
    } else {
        read_used().choose(pods, services)?
    };
    let has_ipv6 = networks.0.contains(',') || networks.1.contains(',');
    let choose =
        || Settings::choose_ports(cluster_id.clone(), servers, nodes, port, networks.clone());
    let mut settings = reservations.choose_ports(choose, port == 0)?;
    if args.ipv6 || has_ipv6 {
        settings = settings.with_ipv6();
    }
    preflight::networks(&settings.cluster_cidr, &settings.service_cidr)?;
    let used = read_used();
    for (flag, given, cidr) in [
        ("--cluster-cidr", &args.cluster_cidr, &settings.cluster_cidr),
        ("--service-cidr", &args.service_cidr, &settings.service_cidr),
    ] {
        if given.is_none()
            && nodes > 0
            && let Some(route) = used.shadowed_route(cidr)
        {
            println!(
                "The cluster's network {cidr} overlaps this machine's route to {route}. Other \
                 hosts with an address in the cluster's network become unreachable. If you need \
                 those hosts, create the cluster with another {flag}."
            );
        }
    }
    settings.host = args.host.apply_to(&settings.host);
    settings.runtime = args.runtime.clone().filter(|it| it != DOCKER);
    Ok(settings)
}

/// Marks the networks of other local clusters as used. A stopped cluster has no routes that would
/// show its networks, but it must be able to start again. A network that the user gives with a flag
/// may overlap those of other clusters.
fn add_networks_of_other_clusters(args: &Args, used: &mut UsedNetworks) {
    let others = clusters::all().into_iter();
    for other in others.filter_map(|it| kontiki_config::load::<Settings>(&it.settings()).ok()) {
        if args.cluster_cidr.is_none() {
            used.add(&other.cluster_cidr);
        }
        if args.service_cidr.is_none() {
            used.add(&other.service_cidr);
        }
    }
}

/// The settings of an existing cluster. The number of nodes can be increased, and the host settings
/// can change.
fn existing_settings(
    args: &Args,
    layout: &Layout,
    reservations: &mut Reservations,
) -> Result<Settings> {
    Process::adopt_orphans(layout)?;
    let mut settings: Settings = kontiki_config::load(&layout.settings())?;
    let servers = settings.servers;
    let nodes = settings.nodes;
    let port = settings.port;
    // The flag may lack the IPv6 network that `--ipv6` has added.
    let differs = |given: &Option<String>, stored: &str| {
        given.as_deref().is_some_and(|it| it != stored && Some(it) != stored.split(',').next())
    };
    let difference = if args.servers.is_some_and(|it| it != servers) {
        Some(counted(servers as usize, "replica"))
    } else if args.nodes.is_some_and(|it| it < nodes) {
        Some(format!("{}, which cannot be reduced", counted(nodes as usize, "node")))
    } else if args.port.is_some_and(|it| it != 0 && it != port) {
        Some(format!("port {port}"))
    } else if differs(&args.cluster_cidr, &settings.cluster_cidr) {
        Some(format!("the pod network {}", settings.cluster_cidr))
    } else if differs(&args.service_cidr, &settings.service_cidr) {
        Some(format!("the Service network {}", settings.service_cidr))
    } else {
        (args.ipv6 && !settings.cluster_cidr.contains(',')).then(|| "no IPv6".to_owned())
    };
    if let Some(has) = difference {
        bail!(
            "the cluster in {} has {has}. To use other settings, delete the cluster with `kontiki \
             delete{}` first, or choose another --name or --data-dir.",
            layout.dir().display(),
            clusters::flag(layout)
        );
    }
    settings.nodes = args.nodes.unwrap_or(nodes);
    let host = args.host.apply_to(&settings.host);
    ensure_down_if(host != settings.host, layout)?;
    if is_down(layout) {
        reservations.hold_ports(&settings)?;
    }
    reservations.hold_networks(&settings.cluster_cidr, &settings.service_cidr);
    settings.host = host;
    Ok(settings)
}

fn ensure_down_if(has_changed: bool, layout: &Layout) -> Result<()> {
    if has_changed && !is_down(layout) {
        bail!(
            "the cluster in {} runs with other settings. Stop it with `kontiki stop{}`, which \
             keeps its data, and try again.",
            layout.dir().display(),
            clusters::flag(layout)
        );
    }
    Ok(())
}

/// Fails if the directory for a new cluster contains other files, because `kontiki delete` deletes
/// the whole directory.
fn ensure_no_other_files(layout: &Layout) -> Result<()> {
    // Users may put `config.toml` there before the first start.
    let has_files = std::fs::read_dir(layout.dir())
        .is_ok_and(|files| files.flatten().any(|it| it.path() != layout.config_file()));
    if has_files && !layout.has_cluster_files() {
        bail!(
            "{} contains other files, which `kontiki delete` would delete. Choose an empty \
             directory.",
            layout.dir().display()
        );
    }
    Ok(())
}

/// Whether no process of the cluster runs. If some do, only the missing ones are started.
fn is_down(layout: &Layout) -> bool {
    Process::all(layout).iter().all(|process| process.pid().is_none())
}

fn print_next_steps(layout: &Layout, settings: &Settings) {
    let delivery = kubeconfigs::deliver(layout);
    if let Some((context, file)) = &delivery.shared {
        println!("Added the context {context} to {}.", file.display());
        if let Some(usual) = clusters::context(layout).filter(|usual| usual != context) {
            println!("The context is not called {usual}, because another cluster had that name.");
        }
    }
    if let Some(problem) = &delivery.problem {
        eprintln!("note: {problem:#}");
    }
    if let (1.., (http, https)) = (settings.nodes, configs::ingress_ports(layout, settings))
        && (http, https) != (80, 443)
        && http.min(https) != 0
    {
        println!("Ingresses answer at http://localhost:{http} and https://localhost:{https}.");
    }
    println!("\n  export KUBECONFIG={}", delivery.own.display());
    println!("  kubectl get nodes");
    println!("  kontiki status");
}

/// Warns if the current context still leads to another Kontiki cluster. If the name that this
/// cluster would get leads to another cluster too, the user could not notice the mistake, so a
/// detached start fails instead.
fn check_current_context(layout: &Layout, is_detached: bool) -> Result<()> {
    let Some(context) = kubeconfigs::other_current_context(layout) else {
        return Ok(());
    };
    let message = format!(
        "the cluster is running, but the current context {context:?} still leads to another \
         cluster. Export KUBECONFIG as shown above before you run other commands."
    );
    let is_mistakable = kubeconfigs::is_possible_context(layout, &context)
        || kubeconfigs::is_usual_context_taken(layout);
    if is_detached && is_mistakable {
        bail!(message);
    }
    output::warn(&message);
    Ok(())
}

#[cfg(test)]
mod tests {
    use kontiki_io::files;

    use super::*;

    #[test]
    fn a_directory_with_other_files_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        ensure_no_other_files(&layout).unwrap();
        std::fs::write(layout.config_file(), "").unwrap();
        ensure_no_other_files(&layout).unwrap();
        std::fs::write(dir.path().join("main.rs"), "").unwrap();
        let error = ensure_no_other_files(&layout).unwrap_err().to_string();
        assert!(error.contains("other files"), "{error}");
        files::create_private_dir(&layout.pki()).unwrap();
        assert!(ensure_no_other_files(&layout).is_err());
        std::fs::remove_file(dir.path().join("main.rs")).unwrap();
        ensure_no_other_files(&layout).unwrap();
    }

    #[test]
    fn cluster_keeps_its_runtime() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let chosen = |runtime: Option<&str>| {
            let args = Args { runtime: runtime.map(String::from), ..Args::default() };
            is_builtin(&args, &layout).ok()
        };
        let flags = [None, Some(DOCKER), Some("builtin")];
        assert_eq!(flags.map(chosen), [Some(false), Some(false), Some(true)]);
        let mut settings = Settings::choose("c".to_owned(), 1, 1, 0).unwrap();
        settings.runtime = Some("builtin".to_owned());
        kontiki_config::save(&layout.settings(), &settings).unwrap();
        assert_eq!(flags.map(chosen), [Some(true), None, Some(true)]);
    }

    #[test]
    fn node_check_creates_no_files() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(&dir.path().join("new"));
        let has_nodes = |nodes| {
            let args = Args { nodes, ..Args::default() };
            will_have_nodes(&args, &layout).unwrap()
        };
        assert_eq!([None, Some(0), Some(2)].map(has_nodes), [true, false, true]);
        assert!(!layout.dir().exists());
        // An existing cluster keeps its number of nodes.
        files::create_private_dir(layout.dir()).unwrap();
        let settings = Settings::choose("c".to_owned(), 1, 0, 0).unwrap();
        kontiki_config::save(&layout.settings(), &settings).unwrap();
        assert_eq!([None, Some(1)].map(has_nodes), [false, true]);
    }
}
