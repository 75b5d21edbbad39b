//! `kontiki up`: starts a whole cluster on this machine, as separate processes.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use kontiki_apimachinery::time;
use kontiki_base::clock::SystemClock;
use serde_json::Value;

use crate::https::Client;
use crate::local::layout::Layout;
use crate::local::process::{self, Process};
use crate::local::settings::{Settings, check_free, loopback};
use crate::local::{configs, docker};
use crate::output::Steps;
use crate::serving::told_to_end;
use crate::{config, files, kubeconfig};

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(25);
/// Longest look: a replica that waits for others takes connections and says nothing.
const LOOK: Duration = Duration::from_secs(5);
/// The last that controllers make in a new cluster: its kind has to be defined first.
const GATEWAY_CLASS: &str = "/apis/gateway.networking.k8s.io/v1/gatewayclasses/kontiki";

/// Start a cluster on this machine.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Replicas of the control plane: 1, 3, 5 or 7 [default: 3, or as before]
    #[arg(long)]
    servers: Option<u32>,
    /// Nodes [default: 1, or as before]
    #[arg(long, value_parser = clap::value_parser!(u32).range(..=NODES))]
    nodes: Option<u32>,
    /// Where to keep the cluster [default: ~/.kontiki]
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Return once the cluster is ready and leave it running
    #[arg(long)]
    detach: bool,
    /// Give pods and Services IPv6 addresses too; cannot be changed later
    #[arg(long)]
    ipv6: bool,
    /// Port of the API; the ports of further replicas follow in steps of ten; 0 chooses free ports [default: 6443, or as before]
    #[arg(long, value_parser = clap::value_parser!(u16).range(..=LAST_PORT))]
    port: Option<u16>,
}

/// The number of /24 networks in the cluster's /16.
const NODES: i64 = 256;
/// Port of the API unless one is named.
const PORT: u16 = 6443;
/// The highest that leaves room for the ports of seven replicas.
const LAST_PORT: i64 = 65_400;

/// Creates the files, starts the processes, waits until the cluster is ready, and prints what to do next.
pub async fn run(args: Args) -> Result<()> {
    let data_dir = args
        .data_dir
        .clone()
        .unwrap_or_else(files::default_data_dir);
    let layout = Layout::new(&data_dir);
    // Checked before anything is created, so that nothing is left behind if nodes are not possible.
    if will_have_nodes(&args, &layout)? {
        super::agent::check_root().context("--nodes 0 starts a control plane alone")?;
        docker::check(&docker::host()).await?;
    }
    let starting = layout.lock()?;
    let mut steps = Steps::default();
    let is_new = !layout.has_cluster()?;
    let settings = if is_new {
        new_settings(&args, &layout)?
    } else {
        settings_of_before(&args, &layout)?
    };
    let mut pod_listen = None;
    if settings.nodes > 0 {
        pod_listen = docker::bridge_address(&docker::host())
            .await
            .map(|address| SocketAddr::from((address, settings.port)));
    }
    if let Some(address) = pod_listen
        && is_down(&layout)
    {
        check_free(address)?;
    }
    steps.begin("certificates");
    let authorities = configs::write(&layout, &settings, pod_listen)?;
    steps.end(&format!("authority {}", &authorities.digest()?[..12]));
    let mut started = Vec::new();
    let mut end = pin!(told_to_end()?);
    let begun = tokio::select! {
        begun = start(&layout, &settings, is_new, &mut steps, &mut started) => begun,
        () = &mut end => Err(anyhow!("interrupted; what was started is ended again")),
    };
    if let Err(error) = begun {
        steps.give_up();
        println!("  logs: {}", layout.logs().display());
        // Logs and data are kept for troubleshooting, but the processes that this command has started are stopped.
        for process in started {
            process.stop().await?;
        }
        return Err(error);
    }
    // The next may bring more nodes while this one stays.
    drop(starting);
    println!("\nKontiki is up after {}.", steps.total());
    if Process::all(&layout)
        .iter()
        .any(Process::is_of_another_build)
    {
        println!("Some of it runs another build; `kontiki down` and `kontiki up` bring this one.");
    }
    print_next(&layout);
    if !args.detach {
        println!("\nCtrl-C ends it (start with --detach to leave it running).");
        end.await;
        println!();
        // Its data stays.
        super::down::stop(&layout, false).await?;
    }
    Ok(())
}

/// Whether the cluster has nodes or will get some, as new clusters do by default.
fn will_have_nodes(args: &Args, layout: &Layout) -> Result<bool> {
    if let Some(nodes) = args.nodes {
        return Ok(nodes > 0);
    }
    if !layout.has_cluster()? {
        return Ok(true);
    }
    Ok(config::load::<Settings>(&layout.settings())?.nodes > 0)
}

fn new_settings(args: &Args, layout: &Layout) -> Result<Settings> {
    refuse_other_files(layout)?;
    configs::forget_unfinished(layout)?;
    let cluster_id = crate::join::random_hex(8);
    let (servers, nodes) = (args.servers.unwrap_or(3), args.nodes.unwrap_or(1));
    let settings = Settings::choose(cluster_id, servers, nodes, args.port.unwrap_or(PORT))?;
    Ok(if args.ipv6 {
        settings.with_ipv6()
    } else {
        settings
    })
}

/// A cluster that is there gets more nodes, and stays as it is otherwise.
fn settings_of_before(args: &Args, layout: &Layout) -> Result<Settings> {
    Process::find_unnoted(layout)?;
    let mut settings: Settings = config::load(&layout.settings())?;
    let (servers, nodes, port) = (settings.servers, settings.nodes, settings.port);
    let differences = [
        (
            args.servers.is_some_and(|wanted| wanted != servers),
            format!("{servers} replicas"),
        ),
        (
            args.nodes.is_some_and(|wanted| wanted < nodes),
            format!("{nodes} nodes, and may get more but not fewer"),
        ),
        (
            args.port.is_some_and(|wanted| ![0, port].contains(&wanted)),
            format!("port {port}"),
        ),
        (
            args.ipv6 && !settings.cluster_cidr.contains(','),
            "no IPv6".to_owned(),
        ),
    ];
    if let Some((_, has)) = differences.iter().find(|(differs, _)| *differs) {
        bail!(
            "the cluster in {} has {has}; end it with `kontiki down --purge` first, or name another --data-dir",
            layout.dir().display()
        );
    }
    settings.nodes = args.nodes.unwrap_or(nodes);
    if is_down(layout) {
        settings.check_free()?;
    }
    Ok(settings)
}

/// `down --purge` removes the whole directory, so it has to be the cluster's alone.
fn refuse_other_files(layout: &Layout) -> Result<()> {
    let has_files = std::fs::read_dir(layout.dir()).is_ok_and(|mut files| files.next().is_some());
    if has_files && !layout.is_begun() {
        bail!(
            "{} holds other files, which `kontiki down --purge` would remove; name an empty directory",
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
    steps: &mut Steps,
    started: &mut Vec<Process>,
) -> Result<()> {
    steps.begin("control plane");
    let now = time::rfc3339(SystemClock::shared().unix_ms());
    let mut processes = Vec::new();
    for idx in 1..=settings.servers {
        let server = Process::new(layout, &Settings::server_name(idx));
        if server.ensure("server")? {
            started.push(server.clone());
        }
        processes.push(server);
    }
    // Agents may start now: they try until a replica takes them.
    let mut nodes = Vec::new();
    for idx in 1..=settings.nodes {
        let agent = Process::new(layout, &Settings::node_name(idx));
        let mut heard_since = String::new();
        if agent.ensure("agent")? {
            started.push(agent.clone());
            // What is stored of the node may be from before.
            heard_since.clone_from(&now);
        }
        nodes.push((agent.name.clone(), heard_since));
        processes.push(agent);
    }
    let client = Client::new(kubeconfig::read(&layout.kubeconfig())?)?;
    wait_until(&processes, "the control plane", || async {
        for (api, _) in &settings.server_ports {
            if !replica_ready(layout, *api).await {
                return None;
            }
        }
        // Later its users decide whether there is such a class.
        let has_class = !is_new || is_found(&client, GATEWAY_CLASS).await;
        (has_class && is_found(&client, "/readyz").await).then_some(())
    })
    .await?;
    steps.end(&format!("{} replicas agree", settings.servers));
    if settings.nodes > 0 {
        steps.begin("nodes");
        wait_until(&processes, "the nodes", || async {
            are_ready(&client, &nodes).await.ok()?.then_some(())
        })
        .await?;
        steps.end(&format!("{} ready", settings.nodes));
    }
    Ok(())
}

async fn is_found(client: &Client, path: &str) -> bool {
    let answer = client.get(path).await;
    answer.is_ok_and(|answer| answer.code == 200)
}

async fn replica_ready(layout: &Layout, port: u16) -> bool {
    let ready = async {
        let mut access = kubeconfig::read(&layout.kubeconfig())?;
        access.server = format!("https://{}", loopback(port));
        anyhow::Ok(Client::new(access)?.get("/readyz").await?.code == 200)
    };
    ready.await.unwrap_or(false)
}

/// Whether all these nodes are ready, with a heartbeat after the time next to their name.
async fn are_ready(client: &Client, nodes: &[(String, String)]) -> Result<bool> {
    for (name, since) in nodes {
        // One by one: lists tell no heartbeats.
        let node = client.get(&format!("/api/v1/nodes/{name}")).await?;
        if !is_ready(&node.json()?, since) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn is_ready(node: &Value, heard_since: &str) -> bool {
    let conditions = node["status"]["conditions"].as_array();
    let ready = conditions
        .into_iter()
        .flatten()
        .find(|condition| condition["type"] == "Ready" && condition["status"] == "True");
    // Times in the same format can be compared as strings.
    ready.is_some_and(|ready| {
        let heard = ready["lastHeartbeatTime"].as_str();
        heard.unwrap_or_default() >= heard_since
    })
}

/// Polls until `check` succeeds; fails when a process ends or time runs out.
async fn wait_until<F>(processes: &[Process], what: &str, check: impl Fn() -> F) -> Result<()>
where
    F: Future<Output = Option<()>>,
{
    let deadline = tokio::time::Instant::now() + READY_TIMEOUT;
    while !matches!(tokio::time::timeout(LOOK, check()).await, Ok(Some(()))) {
        process::reap();
        for process in processes {
            process.check_running()?;
        }
        if tokio::time::Instant::now() > deadline {
            bail!(
                "{what} did not become ready in {} s; see the logs",
                READY_TIMEOUT.as_secs()
            );
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}

fn print_next(layout: &Layout) {
    // If the user has set `KUBECONFIG`, he uses other files, so the shared one is not changed.
    let is_told = std::env::var_os("KUBECONFIG").is_some_and(|it| !it.is_empty());
    let shared = kubeconfig::shared::file_of(layout).filter(|_| !is_told);
    let added =
        shared.filter(|it| kubeconfig::shared::add(it, &layout.kubeconfig()).unwrap_or(false));
    if let Some(file) = added {
        println!(
            "kubectl finds it as the context kontiki of {}.",
            file.display()
        );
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
        refuse_other_files(&layout).unwrap();
        std::fs::write(dir.path().join("main.rs"), "").unwrap();
        let error = refuse_other_files(&layout).unwrap_err().to_string();
        assert!(error.contains("other files"), "{error}");
        files::create_private_dir(&layout.pki()).unwrap();
        assert!(refuse_other_files(&layout).is_err());
        std::fs::remove_file(dir.path().join("main.rs")).unwrap();
        refuse_other_files(&layout).unwrap();
    }

    #[test]
    fn whether_there_will_be_nodes_is_known_before_anything_is_made() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(&dir.path().join("new"));
        let asked = |nodes| {
            let args = Args {
                servers: None,
                nodes,
                data_dir: None,
                detach: false,
                ipv6: false,
                port: None,
            };
            will_have_nodes(&args, &layout).unwrap()
        };
        assert_eq!([None, Some(0), Some(2)].map(asked), [true, false, true]);
        assert!(!layout.dir().exists());
        // As before, where there is a cluster.
        files::create_private_dir(layout.dir()).unwrap();
        let settings = Settings::choose("c".to_owned(), 1, 0, 0).unwrap();
        config::save(&layout.settings(), &settings).unwrap();
        assert_eq!([None, Some(1)].map(asked), [false, true]);
    }

    #[test]
    fn what_is_stored_of_a_node_from_before_does_not_count() {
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
