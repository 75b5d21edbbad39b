//! `kontiki up`: starts a whole cluster on this machine, as separate processes.

mod host;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use kontiki_apimachinery::time;
use kontiki_base::clock::SystemClock;
use kontiki_client::api::ApiClient;
use kontiki_client::json::{text, true_condition};
use kontiki_client::kubeconfig;
use kontiki_io::files;
use kontiki_io::output::Progress;
use kontiki_local::layout::Layout;
use kontiki_local::networks::UsedNetworks;
use kontiki_local::process::Process;
use kontiki_local::settings::{Settings, check_free, loopback};
use kontiki_local::{configs, docker, process};
use kontiki_server::process::shutdown_signal;
use serde_json::Value;
use tokio::time::timeout;

use self::host::HostArgs;
use crate::preflight;

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Timeout of one readiness check. A replica that waits for its peers accepts connections but does not respond.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// The last object that controllers create in a new cluster, because its CRD has to be established first.
const GATEWAY_CLASS: &str = "/apis/gateway.networking.k8s.io/v1/gatewayclasses/kontiki";

#[derive(Debug, Default, clap::Args)]
pub struct Args {
    /// Number of control plane replicas: 1, 3, 5 or 7 [default: 3, or as before]
    #[arg(long)]
    servers: Option<u32>,
    /// Number of nodes [default: 1, or as before]
    #[arg(long, value_parser = clap::value_parser!(u32).range(..=MAX_NODES))]
    nodes: Option<u32>,
    /// Directory of the cluster [default: ~/.kontiki]
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Return once the cluster is ready and leave it running
    #[arg(long)]
    detach: bool,
    /// Give pods and Services IPv6 addresses too; cannot be changed later
    #[arg(long)]
    ipv6: bool,
    /// API port; each replica's own ports follow in steps of ten. 0 chooses free ports [default: 6443, or as before]
    #[arg(long, value_parser = clap::value_parser!(u16).range(..=MAX_PORT))]
    port: Option<u16>,
    /// Network of pods, optionally followed by a comma and an IPv6 network; cannot be changed later [default: a free /16 from
    /// 10.244.0.0/16 upward]
    #[arg(long, value_name = "CIDR")]
    cluster_cidr: Option<String>,
    /// The same for Services [default: a free /16 from 10.96.0.0/16 upward]
    #[arg(long, value_name = "CIDR")]
    service_cidr: Option<String>,
    #[command(flatten)]
    host: HostArgs,
}

/// The number of /24 networks in the cluster's /16.
const MAX_NODES: i64 = 256;
const DEFAULT_PORT: u16 = 6443;
/// The highest port that leaves room for the ports of seven replicas.
const MAX_PORT: i64 = 65_400;

/// Creates the files, starts the processes, waits until the cluster is ready, and prints what to do next.
pub async fn run(args: Args) -> Result<()> {
    let data_dir = args.data_dir.clone();
    let layout = Layout::new(&data_dir.unwrap_or_else(files::default_data_dir));
    // Checked before anything is created, so that nothing is left behind if nodes are not possible.
    if will_have_nodes(&args, &layout)? {
        super::agent::check_root()
            .context("cannot start nodes (--nodes 0 starts only the control plane)")?;
        docker::check(&docker::host()).await?;
    }
    let lock = layout.lock()?;
    let mut progress = Progress::default();
    let is_new = !layout.has_cluster()?;
    let settings = if is_new {
        new_settings(&args, &layout)?
    } else {
        existing_settings(&args, &layout)?
    };
    settings.check_room()?;
    host::check(&settings.host)?;
    let pod_listen = pod_listen(&settings).await;
    if let Some(address) = pod_listen
        && is_down(&layout)
    {
        check_free(address)?;
    }
    progress.begin("certificates");
    let authorities = configs::write(&layout, &settings, pod_listen)?;
    progress.end(&format!("authority {}", &authorities.digest()?[..12]));
    let mut started = Vec::new();
    let mut end = pin!(shutdown_signal()?);
    let result = tokio::select! {
        result = start(&layout, &settings, is_new, &mut progress, &mut started) => result,
        () = &mut end => Err(anyhow!("interrupted; the processes that were started have been stopped")),
    };
    if let Err(error) = result {
        progress.fail();
        println!("  logs: {}", layout.logs().display());
        // Logs and data are kept for troubleshooting, but the processes that this command has started are stopped.
        for process in started {
            process.stop().await?;
        }
        return Err(error);
    }
    // Release the lock, so that another `up` can add nodes while this one stays in the foreground.
    drop(lock);
    println!("\nKontiki is up after {}.", progress.total());
    if Process::all(&layout).iter().any(Process::runs_other_binary) {
        println!(
            "Some processes run a different build. Run `kontiki down`, then `kontiki up`, to restart them."
        );
    }
    print_next_steps(&layout);
    if !args.detach {
        println!(
            "\nPress Ctrl-C to stop the cluster (or start it with --detach to leave it running)."
        );
        end.await;
        println!();
        super::down::stop(&layout, false).await?;
    }
    Ok(())
}

/// Where the replicas listen for pods. Docker's bridge keeps its address on whichever network the machine is.
async fn pod_listen(settings: &Settings) -> Option<SocketAddr> {
    let mut address = settings.host.pod_api_address;
    if address.is_none() && settings.nodes > 0 {
        address = docker::bridge_address(&docker::host()).await;
        if address.is_none() {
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

fn new_settings(args: &Args, layout: &Layout) -> Result<Settings> {
    ensure_no_other_files(layout)?;
    configs::remove_unfinished(layout)?;
    let cluster_id = kontiki_pki::random_hex(8);
    let (servers, nodes) = (args.servers.unwrap_or(3), args.nodes.unwrap_or(1));
    let port = args.port.unwrap_or(DEFAULT_PORT);
    let used = UsedNetworks::read();
    let networks = used.choose(args.cluster_cidr.as_deref(), args.service_cidr.as_deref())?;
    let has_ipv6 = networks.0.contains(',') || networks.1.contains(',');
    let mut settings = Settings::choose_ports(cluster_id, servers, nodes, port, networks)?;
    if args.ipv6 || has_ipv6 {
        settings = settings.with_ipv6();
    }
    preflight::networks(&settings.cluster_cidr, &settings.service_cidr)?;
    for (flag, given, cidr) in [
        ("--cluster-cidr", &args.cluster_cidr, &settings.cluster_cidr),
        ("--service-cidr", &args.service_cidr, &settings.service_cidr),
    ] {
        if let Some(route) = used
            .shadowed_route(cidr)
            .filter(|_| given.is_none() && nodes > 0)
        {
            println!(
                "The cluster takes {cidr} out of this machine's route to {route}. If you need hosts there, create it with another {flag}."
            );
        }
    }
    settings.host = args.host.apply_to(&settings.host);
    Ok(settings)
}

/// The settings of an existing cluster. The number of nodes can be increased, and what is stated about the host can change.
fn existing_settings(args: &Args, layout: &Layout) -> Result<Settings> {
    Process::adopt_orphans(layout)?;
    let mut settings: Settings = kontiki_config::load(&layout.settings())?;
    let (servers, nodes, port) = (settings.servers, settings.nodes, settings.port);
    // The flag may lack the IPv6 network that `--ipv6` has added.
    let differs = |given: &Option<String>, stored: &str| {
        let given = given.as_deref();
        given.is_some_and(|it| it != stored && Some(it) != stored.split(',').next())
    };
    let difference = if args.servers.is_some_and(|it| it != servers) {
        Some(format!("{servers} replicas"))
    } else if args.nodes.is_some_and(|it| it < nodes) {
        Some(format!("{nodes} nodes, which cannot be reduced"))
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
            "the cluster in {} has {has}; delete it with `kontiki down --purge` first, or choose another --data-dir",
            layout.dir().display()
        );
    }
    settings.nodes = args.nodes.unwrap_or(nodes);
    let host = args.host.apply_to(&settings.host);
    if is_down(layout) {
        settings.check_free()?;
    } else if host != settings.host {
        bail!(
            "the cluster in {} runs with other settings; stop it with `kontiki down`, which keeps its data, and try again",
            layout.dir().display()
        );
    }
    settings.host = host;
    Ok(settings)
}

/// `down --purge` deletes the whole directory, so it must not contain anything else.
fn ensure_no_other_files(layout: &Layout) -> Result<()> {
    let has_files = std::fs::read_dir(layout.dir()).is_ok_and(|mut files| files.next().is_some());
    if has_files && !layout.has_cluster_files() {
        bail!(
            "{} contains other files, which `kontiki down --purge` would delete; choose an empty directory",
            layout.dir().display()
        );
    }
    Ok(())
}

/// Whether no process of the cluster runs. If some do, only the missing ones are started.
fn is_down(layout: &Layout) -> bool {
    Process::all(layout)
        .iter()
        .all(|process| process.pid().is_none())
}

async fn start(
    layout: &Layout,
    settings: &Settings,
    is_new: bool,
    progress: &mut Progress,
    started: &mut Vec<Process>,
) -> Result<()> {
    progress.begin("control plane");
    let now = time::rfc3339(SystemClock::shared().unix_ms());
    let mut processes = Vec::new();
    for idx in 1..=settings.servers {
        let server = Process::new(layout, &Settings::server_name(idx));
        if server.ensure("server")? {
            started.push(server.clone());
        }
        processes.push(server);
    }
    // Agents can start right away, because they retry until a replica accepts them.
    let mut nodes = Vec::new();
    for idx in 1..=settings.nodes {
        let agent = Process::new(layout, &Settings::node_name(idx));
        let mut heartbeat_since = String::new();
        if agent.ensure("agent")? {
            started.push(agent.clone());
            // The stored Node may still be Ready from the previous run, so wait for a new heartbeat.
            heartbeat_since.clone_from(&now);
        }
        nodes.push((agent.name.clone(), heartbeat_since));
        processes.push(agent);
    }
    let client_config = kubeconfig::read(&layout.kubeconfig())?;
    let client = ApiClient::new(&client_config)?;
    wait_until(&processes, "the control plane", || async {
        for (api, _) in &settings.server_ports {
            let replica = ApiClient::new(&client_config.at(&loopback(*api).to_string())).ok()?;
            if !is_found(&replica, "/readyz").await {
                return None;
            }
        }
        // Users of an existing cluster may have deleted the GatewayClass.
        let has_class = !is_new || is_found(&client, GATEWAY_CLASS).await;
        (has_class && is_found(&client, "/readyz").await).then_some(())
    })
    .await?;
    progress.end(&format!("{} replicas ready", settings.servers));
    if settings.nodes > 0 {
        progress.begin("nodes");
        wait_until(&processes, "the nodes", || async {
            are_ready(&client, &nodes).await.ok()?.then_some(())
        })
        .await?;
        progress.end(&format!("{} ready", settings.nodes));
    }
    Ok(())
}

async fn is_found(client: &ApiClient, path: &str) -> bool {
    let response = client.get(path).await;
    response.is_ok_and(|response| response.code == 200)
}

/// Whether all these nodes are ready, with a heartbeat after the time next to their name.
async fn are_ready(client: &ApiClient, nodes: &[(String, String)]) -> Result<bool> {
    for (name, since) in nodes {
        // Nodes are read one by one, because lists do not include heartbeats.
        let node = client.get(&format!("/api/v1/nodes/{name}")).await?;
        if !is_ready(&node.json()?, since) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn is_ready(node: &Value, heartbeat_since: &str) -> bool {
    // Times in the same format can be compared as strings.
    true_condition(node, "Ready")
        .is_some_and(|it| text(&it["lastHeartbeatTime"]) >= heartbeat_since)
}

/// Polls until `check` succeeds. Fails if a process exits or the timeout expires.
async fn wait_until<F>(processes: &[Process], what: &str, check: impl Fn() -> F) -> Result<()>
where
    F: Future<Output = Option<()>>,
{
    let deadline = tokio::time::Instant::now() + READY_TIMEOUT;
    while timeout(CHECK_TIMEOUT, check()).await != Ok(Some(())) {
        process::reap();
        for process in processes {
            process.check_running()?;
        }
        if tokio::time::Instant::now() > deadline {
            let seconds = READY_TIMEOUT.as_secs();
            bail!("{what} did not become ready in {seconds} s; see the logs");
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn print_next_steps(layout: &Layout) {
    // A user who has set `KUBECONFIG` does not use `~/.kube/config`, so it is left unchanged.
    let has_own_config = std::env::var_os("KUBECONFIG").is_some_and(|paths| !paths.is_empty());
    let added = layout.shared_kubeconfig().filter(|file| {
        !has_own_config && kubeconfig::shared::add(file, &layout.kubeconfig()).unwrap_or(false)
    });
    if let Some(file) = added {
        println!("Added the context kontiki to {}.", file.display());
    }
    println!("\n  export KUBECONFIG={}", layout.kubeconfig().display());
    println!("  kubectl get nodes");
    println!("  kontiki status");
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_directory_with_other_files_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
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
    fn node_check_creates_no_files() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(&dir.path().join("new"));
        let has_nodes = |nodes| {
            let args = Args {
                nodes,
                ..Args::default()
            };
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

    #[test]
    fn ready_condition_from_previous_run_does_not_count() {
        let node = json!({"status": {"conditions": [
            {"type": "Ready", "status": "True", "lastHeartbeatTime": "2026-12-22T12:00:00Z"}]}});
        for (since, is_enough) in [
            ("", true),
            ("2026-12-22T12:00:00Z", true),
            ("2026-12-22T12:00:01Z", false),
        ] {
            assert_eq!(is_ready(&node, since), is_enough, "{since}");
        }
    }
}
