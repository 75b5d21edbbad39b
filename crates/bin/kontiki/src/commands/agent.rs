//! `kontiki agent`: one node, or many simulated ones (`hollow`).

mod hollow;
mod images;
mod ingress;
mod pod_network;
pub mod runtime;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use kontiki_agent::{
    Agent, AgentConfig as Node, Capacity, Grace, ImageGc, NetworkConfig, StaticPodConfig,
    Threshold, Thresholds,
};
use kontiki_apimachinery::names;
use kontiki_apimachinery::quantity::{cpu_milli, memory_bytes};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_config::{AgentConfig, RuntimeKind};
use kontiki_daemon::{self as daemon, JoinArgs, NodeArgs, preflight};
use kontiki_failover::replica_picker;
use kontiki_io::signal::shutdown_signal;
use kontiki_join::renewal::{self, CertificateFiles};
use kontiki_local::process::{KILL_PODS, halt_signal};
use tokio::sync::watch;

use crate::upgrade;

/// The version that each node reports.
const VERSION: &str = concat!("v", env!("CARGO_PKG_VERSION"));

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Config file; flags override its settings
    #[arg(long)]
    config: Option<PathBuf>,
    /// Name of the node [default: the host name]
    #[arg(long)]
    node_name: Option<String>,
    /// Directory for keys and pod files
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// host:port of a replica; repeatable. Other replicas are discovered
    #[arg(long = "server")]
    servers: Vec<String>,
    /// Address at which other nodes reach this one [default: detected]
    #[arg(long)]
    node_address: Option<Ipv4Addr>,
    /// How pods reach those on other machines: vxlan, routes or wireguard [default: vxlan]
    #[arg(long, value_name = "BACKEND")]
    pod_network: Option<String>,
    /// MTU of pods [default: that of the machine's link, less what a tunnel takes]
    #[arg(long)]
    mtu: Option<u32>,
    /// The same for IPv6, in dual-stack clusters [default: detected]
    #[arg(long)]
    node_ipv6_address: Option<Ipv6Addr>,
    /// Interface whose addresses the node uses and follows [default: that of the default route]
    #[arg(long, value_name = "NAME", conflicts_with = "node_address")]
    node_interface: Option<String>,
    /// Node label; repeatable
    #[arg(long = "label", value_name = "KEY=VALUE")]
    labels: Vec<String>,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    join: JoinArgs,
    /// File with the resolvers and search domains for pods; "" for none [default: /etc/resolv.conf]
    #[arg(long, value_name = "FILE")]
    resolv_conf: Option<std::ffi::OsString>,
    /// Socket of the Docker Engine
    #[arg(long)]
    docker_host: Option<String>,
    #[command(flatten)]
    ingress: ingress::IngressArgs,
    /// Run this many simulated nodes, named after --node-name and numbered, instead of a real one
    #[arg(long, value_name = "N")]
    hollow: Option<u32>,
    /// Average milliseconds that a simulated container takes to start or stop; 0 measures the
    /// control plane alone [default: 125]
    #[arg(long, value_name = "MS")]
    hollow_start_ms: Option<u64>,
    /// Log filter
    #[arg(long)]
    log: Option<String>,
    /// Remove this node's containers, traffic process, network interfaces and firewall rules
    /// instead of running it
    #[arg(long)]
    cleanup: bool,
    /// With --cleanup: also remove the pause image, or the built-in containerd and all its images
    #[arg(long, requires = "cleanup")]
    purge: bool,
    /// With --cleanup: do not contact the runtime; the containers of an external one remain
    #[arg(long, requires = "cleanup", hide = true)]
    without_runtime: bool,
    /// With --cleanup: kill running containers, without their grace periods
    #[arg(long, env = KILL_PODS, hide_env = true)]
    now: bool,
    #[command(flatten, next_help_heading = "With --hollow, as an administrator")]
    kubeconfig: KubeconfigArgs,
}

/// Runs until SIGTERM, after which containers and the traffic process keep running, or SIGUSR1,
/// which stops them first.
pub async fn run(args: Args) -> Result<()> {
    daemon::init()?;
    runtime::reset_inherited_state()?;
    let mut dir = None;
    if args.hollow.is_none() {
        let default = AgentConfig::default().data_dir;
        dir = Some(upgrade::launch(&args.config, &args.data_dir, default).await?);
    }
    let cleanup = args.cleanup;
    let purge = args.purge;
    let without_runtime = args.without_runtime;
    if args.now && !cleanup {
        bail!("--now needs --cleanup");
    }
    let grace = if args.now { Grace::Skip } else { Grace::Honour };
    let kubeconfig = args.kubeconfig.clone();
    let mut config = merge(args)?;
    preflight::agent(&config, cleanup).start("kontiki-agent")?;
    if config.hollow > 0 {
        return hollow::run(&config, &kubeconfig, shutdown_flag()?).await;
    }
    if cleanup {
        check_root()?;
        // Nothing is pulled, so the plugins may be uninstalled already.
        config.image_credential_provider_config = None;
        config.image_credential_provider_bin_dir = None;
        // The containers are those of the recorded runtime, whatever the config asks for.
        if let Some(recorded) = RuntimeKind::recorded(&config.data_dir)? {
            config.runtime = Some(recorded.to_string());
        }
        return runtime::clean_up(&config, node(&config)?, grace, purge, without_runtime)
            .await
            .context("failed to clean up this node");
    }
    daemon::protect_from_oom_killer();
    pod_network::check(&config)?;
    ingress::check(&config)?;
    let kind = config.runtime_kind()?;
    let mut learned = Vec::new();
    if let Some(join) = config.join.clone() {
        learned = kontiki_join::node(&config, &join).await?;
        config.servers.push(join.endpoint);
    }
    let mut node = node(&config)?;
    node.replicas.set_members(&learned);
    if node.replicas.candidates().is_empty() {
        bail!(
            "no replica is configured; pass --server HOST:PORT, or set `servers` in the config file"
        );
    }
    check_root()?;
    if let Some(dir) = dir {
        dir.watch(daemon::data_dir::NODE_CERTIFICATE)?;
    }
    let containerd = runtime::prepare(&config, &kind).await?;
    node.runtime_warnings = containerd.as_ref().map(|it| it.warnings());
    let work = async {
        kind.record(&config.data_dir)?;
        let client = Arc::clone(&node.runtime);
        runtime::supervise(containerd, client, Box::pin(serve(&config, node))).await
    };
    upgrade::run(&config.data_dir, config.remote_upgrade, work).await
}

async fn serve(config: &AgentConfig, node: Node) -> Result<()> {
    let renewing = renewal::renew_node_certificate(
        config.data_dir.join("pki"),
        node.replicas.clone(),
        node.tls.clone(),
        kontiki_join::Rejoin::node(config, node.replicas.clone()),
    );
    let renewal_task = spawn(TaskKind::Housekeeping, renewing);
    let upgrades = kontiki_upgrade::serve_requests(
        node.replicas.clone(),
        certificate_files(config),
        kontiki_handover::is_serving,
    );
    let upgrade_task = spawn(TaskKind::Housekeeping, upgrades);
    let result = Agent::run_with_halt(node, shutdown_flag()?, Box::pin(halt_signal()?)).await;
    upgrade_task.abort();
    renewal_task.abort();
    result.context("the agent failed")
}

/// A flag that becomes true on SIGTERM or SIGINT.
fn shutdown_flag() -> Result<watch::Receiver<bool>> {
    let (stop, shutdown_flag) = watch::channel(false);
    let end = shutdown_signal()?;
    spawn(TaskKind::Housekeeping, async move {
        end.await;
        stop.send_replace(true);
    });
    Ok(shutdown_flag)
}

/// Without root, a node would accept pods and then fail to set up their network.
pub fn check_root() -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        bail!("a node needs root to set up pod networking; run this command as root");
    }
    Ok(())
}

fn merge(args: Args) -> Result<AgentConfig> {
    let mut config: AgentConfig = daemon::load_config(args.config.as_deref())?;
    macro_rules! set {
        ($($field:ident),*) => { $(if let Some(value) = args.$field { config.$field = value; })* };
    }
    set!(node_name, data_dir, docker_host, hollow, log);
    args.ingress.merge(&mut config);
    args.node.merge(&mut config);
    config.hollow_start_ms = args.hollow_start_ms.or(config.hollow_start_ms);
    if !args.servers.is_empty() {
        config.servers = args.servers;
    }
    if !args.labels.is_empty() {
        config.labels = args.labels;
    }
    config.pod_network = args.pod_network.or(config.pod_network);
    config.mtu = args.mtu.or(config.mtu);
    config.resolv_conf = args.resolv_conf.map(PathBuf::from).or(config.resolv_conf);
    // An address and an interface exclude each other, so a flag for one overrides both keys.
    if args.node_address.is_some() || args.node_interface.is_some() {
        (config.node_address, config.node_interface) = (args.node_address, args.node_interface);
    }
    config.node_ipv6_address = args.node_ipv6_address.or(config.node_ipv6_address);
    config.join = args.join.config().or(config.join);
    if config.node_name.is_empty() {
        config.node_name = kontiki_config::host_name();
    }
    Ok(config.with_local_defaults())
}

fn certificate_files(config: &AgentConfig) -> CertificateFiles {
    CertificateFiles { dir: config.data_dir.join("pki"), name: "node" }
}

fn node(config: &AgentConfig) -> Result<Node> {
    let cert_files = certificate_files(config);
    let Some(credentials) = cert_files.load()? else {
        bail!(
            "this node has no certificate in {}; join with --join and --token-file (see `kontiki token create`)",
            cert_files.dir.display()
        );
    };
    let static_pods = config.static_pod_path.clone();
    Ok(Node {
        node_name: config.node_name.clone(),
        replicas: replica_picker(&config.servers, &config.data_dir),
        tls: renewal::node_tls(credentials).into(),
        runtime: runtime::client(config, &config.runtime_kind()?)?,
        runtime_warnings: None,
        credential_sources: images::credential_sources(config)?,
        network: NetworkConfig::Linux {
            backend: pod_network::backend(config)?,
            mtu: config.mtu,
            plugins: Some(pod_network::cni(config)),
            localhost: config.localhost_ports,
            lan_access: config.lan_access,
        },
        data_dir: config.data_dir.clone(),
        node_ip: config.node_address,
        node_ipv6: config.node_ipv6_address,
        node_interface: config.node_interface.clone(),
        host_gateway: config.host_gateway,
        external_addresses: kontiki_agent::external_addresses(&config.node_external_addresses)?,
        labels: labels(&config.labels)?,
        registration: kontiki_agent::parse_registration(&config.taints, &config.roles)?,
        kubelet_port: config.kubelet_port,
        health_port: ingress::health_port(config),
        floating_ip_hook: ingress::floating_ip_hook(config)?,
        capacity: None,
        reserved: reserved_with_replicas(config)?,
        reserved_pids: reserved_pids(&config.system_reserved)?,
        static_pods: Some(StaticPodConfig {
            dir: static_pods.unwrap_or_else(|| config.data_dir.join("static-pods")),
            pod_kind: &kontiki_kinds::core::pod::KIND,
        }),
        shutdown_grace_s: config.shutdown_grace_period,
        thresholds: thresholds(&config.eviction_hard)?,
        image_gc: match config.image_gc {
            None | Some(kontiki_config::ImageGc::DiskUsage) => ImageGc::DiskUsage,
            Some(kontiki_config::ImageGc::DiskPressure) => ImageGc::DiskPressure,
            Some(kontiki_config::ImageGc::Off) => ImageGc::Off,
        },
        max_unused_image_age: config.max_unused_image_age()?,
        host_gateway_names: host_gateway_names(config)?,
        unsafe_sysctls: config.allowed_unsafe_sysctls.clone(),
        resolv_conf: config.resolv_conf.clone(),
        ingress: ingress::config(config)?,
        traffic: Some(super::traffic::launcher(config)),
        version: VERSION.to_owned(),
        host: None,
    })
}

/// Fails for the values that an agent or the API server would refuse after the preflight checks.
pub fn check_values(config: &AgentConfig) -> Result<()> {
    pod_network::check(config)?;
    ingress::check(config)?;
    ingress::floating_ip_hook(config)?;
    kontiki_agent::external_addresses(&config.node_external_addresses)?;
    kontiki_agent::parse_registration(&config.taints, &config.roles)?;
    for (key, value) in labels(&config.labels)? {
        let problems = [names::qualified_name(&key), names::label_value(&value)].concat();
        if !problems.is_empty() {
            bail!(
                "labels: invalid label {key:?} with the value {value:?}: {}",
                problems.join("; ")
            );
        }
    }
    reserved(&config.system_reserved)?;
    reserved_pids(&config.system_reserved)?;
    host_gateway_names(config)?;
    thresholds(&config.eviction_hard).map(drop)
}

fn host_gateway_names(config: &AgentConfig) -> Result<Vec<String>> {
    let hosts = config.host_gateway_names.clone().unwrap_or_default();
    if let Some(name) = hosts.iter().find(|name| !names::dns1123_subdomain(name).is_empty()) {
        bail!("host-gateway-names: invalid name {name:?}: expected a DNS name in lower case");
    }
    Ok(hosts)
}

/// `system-reserved`. Unless that key sets memory, the memory of this machine's replicas is
/// reserved.
fn reserved_with_replicas(config: &AgentConfig) -> Result<Capacity> {
    let mut reserved = reserved(&config.system_reserved)?;
    if !config.system_reserved.contains_key("memory") {
        reserved.memory_bytes = kontiki_config::memory::reserved_for_replicas(&config.data_dir)?;
        if reserved.memory_bytes > 0 {
            let memory_mib = reserved.memory_bytes >> 20;
            tracing::info!(memory_mib, "reserving memory for the control plane on this machine");
        }
    }
    Ok(reserved)
}

fn reserved(amounts: &BTreeMap<String, String>) -> Result<Capacity> {
    let mut reserved = Capacity::default();
    for (name, text) in amounts {
        let invalid = || format!("system-reserved: invalid quantity {text:?} for {name}");
        let bytes = || memory_bytes(text).with_context(invalid);
        match name.as_str() {
            "cpu" => reserved.cpu_milli = u64::try_from(cpu_milli(text).with_context(invalid)?)?,
            "memory" => reserved.memory_bytes = u64::try_from(bytes()?)?,
            "ephemeral-storage" => reserved.ephemeral_storage_bytes = u64::try_from(bytes()?)?,
            "pid" => {}
            _ => bail!(
                "system-reserved: unknown resource {name:?}: expected cpu, memory, ephemeral-storage or pid"
            ),
        }
    }
    Ok(reserved)
}

fn reserved_pids(amounts: &BTreeMap<String, String>) -> Result<Option<u64>> {
    let Some(text) = amounts.get("pid") else {
        return Ok(None);
    };
    let reserved = (text.parse())
        .with_context(|| format!("system-reserved: invalid pid {text:?}: expected a number"))?;
    if let Some(max) = kontiki_agent::kernel_max_pids().filter(|max| reserved >= *max) {
        bail!("system-reserved: pid must be less than the kernel's {max} process IDs");
    }
    Ok(Some(reserved))
}

fn thresholds(texts: &BTreeMap<String, String>) -> Result<Thresholds> {
    let mut thresholds = Thresholds::default();
    for (signal, text) in texts {
        let invalid = || {
            format!("eviction-hard: invalid {signal} {text:?}: expected a quantity or a percentage")
        };
        let part = match text.strip_suffix('%') {
            Some(percent) => {
                let percent: u64 = percent.parse().with_context(invalid)?;
                if percent > 100 {
                    bail!(invalid());
                }
                Threshold::Percent(percent)
            }
            None => Threshold::Bytes(u64::try_from(memory_bytes(text).with_context(invalid)?)?),
        };
        match signal.as_str() {
            "memory.available" => thresholds.memory = part,
            "nodefs.available" => thresholds.disk = part,
            "nodefs.inodesFree" => thresholds.inodes = part,
            _ => bail!(
                "eviction-hard: unknown signal {signal:?}: expected memory.available, nodefs.available or nodefs.inodesFree"
            ),
        }
    }
    Ok(thresholds)
}

fn labels(texts: &[String]) -> Result<BTreeMap<String, String>> {
    let label = |text: &String| {
        let (key, value) = text
            .split_once('=')
            .with_context(|| format!("invalid label {text:?}: expected KEY=VALUE"))?;
        Ok((key.to_owned(), value.to_owned()))
    };
    texts.iter().map(label).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        pairs.iter().map(owned).collect()
    }

    #[test]
    fn label_that_the_api_would_refuse_is_named() {
        let check = |label: &str| {
            check_values(&AgentConfig { labels: vec![label.into()], ..AgentConfig::default() })
        };
        check("example.com/disk=ssd").unwrap();
        assert!(check("a b=c").unwrap_err().to_string().contains("invalid label \"a b\""));
    }

    #[test]
    fn parses_reservations_and_thresholds_like_kubelet() {
        let found = reserved(&map(&[("cpu", "500m"), ("memory", "1Gi")])).unwrap();
        assert_eq!((found.cpu_milli, found.memory_bytes), (500, 1 << 30));
        assert!(reserved(&map(&[("pods", "1")])).is_err());
        let pids = |text| reserved_pids(&map(&[("pid", text)])).ok();
        assert_eq!(["100", "-1", "99999999"].map(pids), [Some(Some(100)), None, None]);
        let found = thresholds(&map(&[("memory.available", "200Mi"), ("nodefs.available", "10%")]));
        let expected = Thresholds {
            memory: Threshold::Bytes(200 << 20),
            disk: Threshold::Percent(10),
            ..Thresholds::default()
        };
        assert_eq!(found.unwrap(), expected);
        for (signal, text) in
            [("memory.available", "x"), ("nodefs.available", "101%"), ("pid", "1")]
        {
            let parsed = thresholds(&map(&[(signal, text)]));
            assert!(parsed.is_err(), "{signal} {text}");
        }
    }
}
