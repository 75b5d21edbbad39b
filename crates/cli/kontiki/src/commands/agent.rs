//! `kontiki agent`: one node, or many simulated ones (`hollow`).

mod hollow;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use kontiki_agent::{
    Agent, AgentConfig as Node, Capacity, IngressPorts, NetworkConfig, Part, Thresholds,
};
use kontiki_apimachinery::quantity::{cpu_milli, memory_bytes};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_network::linux::cni::Cni;
use kontiki_runtime::docker::Docker;
use kontiki_runtime::images::{OLD_PAUSE_IMAGES, PAUSE_IMAGE};
use tokio::sync::watch;

use crate::config::{self, AgentConfig};
use crate::join;
use crate::kubeconfig::Which;
use crate::local::docker;
use crate::renewal::{self, Kept};
use crate::serving::{self, JoinArgs};

/// Largest packet on pods' links.
const MTU: u32 = 1500;
/// The version that each node reports.
const VERSION: &str = concat!("v", env!("CARGO_PKG_VERSION"));

/// Run one node.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Config file; flags override what it says
    #[arg(long)]
    config: Option<PathBuf>,
    /// Name of the node [default: the host name]
    #[arg(long)]
    node_name: Option<String>,
    /// Where keys and pods' files are kept
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// host:port of a replica; may be given several times, others are learned
    #[arg(long = "server")]
    servers: Vec<String>,
    /// Address of this node for other nodes [default: found out]
    #[arg(long)]
    node_address: Option<Ipv4Addr>,
    /// Label of the node; may be given several times
    #[arg(long = "label", value_name = "KEY=VALUE")]
    labels: Vec<String>,
    #[command(flatten)]
    join: JoinArgs,
    /// Docker Engine's socket
    #[arg(long)]
    docker_host: Option<String>,
    /// Run this many simulated nodes, named after --node-name and numbered, instead of a real one
    #[arg(long, value_name = "N")]
    hollow: Option<u32>,
    /// Milliseconds that a simulated container takes to start or stop, on average; 0 to measure the control plane alone
    /// [default: 125]
    #[arg(long, value_name = "MS")]
    hollow_start_ms: Option<u64>,
    /// Log filter
    #[arg(long)]
    log: Option<String>,
    /// Remove this node's containers, links and rules instead of running it
    #[arg(long)]
    cleanup: bool,
    /// With --cleanup: remove the helper image as well
    #[arg(long, requires = "cleanup")]
    purge: bool,
    #[command(flatten, next_help_heading = "With --hollow, as an administrator")]
    which: Which,
}

/// Runs until SIGTERM; containers stay.
pub async fn run(args: Args) -> Result<()> {
    serving::begin()?;
    let (cleanup, purge) = (args.cleanup, args.purge);
    let which = args.which.clone();
    let mut config = merge(args)?;
    config::checks::agent(&config, cleanup).start("kontiki-agent")?;
    if config.hollow > 0 {
        return hollow::run(&config, &which, stopping()?).await;
    }
    if cleanup {
        check_root()?;
        // Existing pods may have been connected by CNI plugins, even if the agent no longer uses them for new ones.
        config.cni_config_dir.get_or_insert_default();
        return clean(&node(&config)?, purge)
            .await
            .context("this node cannot be cleaned up");
    }
    let mut learned = Vec::new();
    if let Some(join) = config.join.clone() {
        learned = join::node(&config, &join).await?;
        config.servers.push(join.endpoint);
    }
    let node = node(&config)?;
    node.replicas.learn(&learned);
    if node.replicas.candidates().is_empty() {
        bail!("no replica is named; use --server HOST:PORT, or servers in the config");
    }
    check_root()?;
    docker::check(&config.docker_host).await?;
    let keep = renewal::keep_node(
        config.data_dir.join("pki"),
        node.replicas.clone(),
        node.tls.clone(),
        join::Rejoin::node(&config, node.replicas.clone()),
    );
    let keeping = spawn(TaskKind::Housekeeping, keep);
    let ended = Agent::run(node, stopping()?).await;
    keeping.abort();
    ended.context("the agent ended")
}

/// True once SIGTERM or SIGINT came.
fn stopping() -> Result<watch::Receiver<bool>> {
    let (stop, stopping) = watch::channel(false);
    let end = serving::told_to_end()?;
    spawn(TaskKind::Housekeeping, async move {
        end.await;
        stop.send_replace(true);
    });
    Ok(stopping)
}

/// Without root a node would take pods and connect none.
pub fn check_root() -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        bail!("the network of a node's pods needs root; run this as root");
    }
    Ok(())
}

async fn clean(node: &Node, purge: bool) -> Result<()> {
    Agent::cleanup(node).await?;
    if purge {
        for image in OLD_PAUSE_IMAGES.iter().chain([&PAUSE_IMAGE]) {
            node.runtime.remove_image(image).await?;
        }
    }
    Ok(())
}

fn merge(args: Args) -> Result<AgentConfig> {
    let mut config: AgentConfig = match &args.config {
        Some(path) => config::load(path)?,
        None => AgentConfig::default(),
    };
    macro_rules! set {
        ($($field:ident),*) => { $(if let Some(value) = args.$field { config.$field = value; })* };
    }
    set!(node_name, data_dir, docker_host, hollow, log);
    config.hollow_start_ms = args.hollow_start_ms.or(config.hollow_start_ms);
    if !args.servers.is_empty() {
        config.servers = args.servers;
    }
    if !args.labels.is_empty() {
        config.labels = args.labels;
    }
    config.node_address = args.node_address.or(config.node_address);
    config.join = args.join.config().or(config.join);
    if config.node_name.is_empty() {
        config.node_name = config::host_name();
    }
    Ok(config)
}

fn node(config: &AgentConfig) -> Result<Node> {
    let kept = Kept {
        dir: config.data_dir.join("pki"),
        name: "node",
    };
    let Some(trusted) = kept.load()? else {
        bail!(
            "this node has no certificate in {}; join with --join and --token-file (see `kontiki token create`)",
            kept.dir.display()
        );
    };
    Ok(Node {
        node_name: config.node_name.clone(),
        replicas: serving::replica_picker(&config.servers, &config.data_dir),
        tls: renewal::node_tls(trusted).into(),
        runtime: Arc::new(Docker::new(&config.docker_host)),
        network: NetworkConfig::Linux {
            mtu: MTU,
            plugins: plugins(config),
            localhost: config.localhost_ports,
        },
        data_dir: config.data_dir.clone(),
        node_ip: config.node_address,
        node_second_ip: config.node_ipv6_address,
        labels: labels(&config.labels)?,
        capacity: None,
        reserved: reserved(&config.system_reserved)?,
        static_pods: Some(
            config
                .static_pod_path
                .clone()
                .unwrap_or_else(|| config.data_dir.join("static-pods")),
        ),
        shutdown_grace_s: config.shutdown_grace_period,
        thresholds: thresholds(&config.eviction_hard)?,
        unsafe_sysctls: config.allowed_unsafe_sysctls.clone(),
        ingress: ports(config),
        version: VERSION.to_owned(),
        host: None,
    })
}

fn plugins(config: &AgentConfig) -> Option<Cni> {
    Some(Cni {
        config_dir: config.cni_config_dir.clone()?,
        bin_dir: config.cni_bin_dir.clone(),
        state_dir: config.data_dir.join("cni"),
    })
}

fn reserved(amounts: &BTreeMap<String, String>) -> Result<Capacity> {
    let mut reserved = Capacity::default();
    for (name, text) in amounts {
        let wrong = || format!("system-reserved: `{text}` is no amount of {name}");
        let bytes = || {
            memory_bytes(text)
                .map_err(anyhow::Error::new)
                .with_context(wrong)
        };
        match name.as_str() {
            "cpu" => reserved.cpu_milli = u64::try_from(cpu_milli(text).with_context(wrong)?)?,
            "memory" => reserved.memory_bytes = u64::try_from(bytes()?)?,
            "ephemeral-storage" => reserved.ephemeral_storage_bytes = u64::try_from(bytes()?)?,
            _ => bail!("system-reserved: {name} is none of cpu, memory, ephemeral-storage"),
        }
    }
    Ok(reserved)
}

fn thresholds(texts: &BTreeMap<String, String>) -> Result<Thresholds> {
    let mut thresholds = Thresholds::default();
    for (signal, text) in texts {
        let wrong = || format!("eviction-hard: {signal} takes an amount or percent, not `{text}`");
        let part = match text.strip_suffix('%') {
            Some(percent) => {
                let percent: u64 = percent.parse().with_context(wrong)?;
                if percent > 100 {
                    bail!(wrong());
                }
                Part::Percent(percent)
            }
            None => Part::Bytes(u64::try_from(memory_bytes(text).with_context(wrong)?)?),
        };
        match signal.as_str() {
            "memory.available" => thresholds.memory = part,
            "nodefs.available" => thresholds.disk = part,
            _ => bail!("eviction-hard: {signal} is neither memory.available nor nodefs.available"),
        }
    }
    Ok(thresholds)
}

/// None unless both ports are given.
fn ports(config: &AgentConfig) -> Option<IngressPorts> {
    let (http, https) = (config.ingress_http_port, config.ingress_https_port);
    (http != 0 && https != 0).then_some(IngressPorts { http, https })
}

fn labels(texts: &[String]) -> Result<BTreeMap<String, String>> {
    let label = |text: &String| {
        let (key, value) = text
            .split_once('=')
            .with_context(|| format!("`{text}` is no label; write it as key=value"))?;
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
    fn what_pods_do_not_get_is_said_as_kubelets_say_it() {
        let found = reserved(&map(&[("cpu", "500m"), ("memory", "1Gi")])).unwrap();
        assert_eq!((found.cpu_milli, found.memory_bytes), (500, 1 << 30));
        assert!(reserved(&map(&[("pods", "1")])).is_err());
        let found = thresholds(&map(&[
            ("memory.available", "200Mi"),
            ("nodefs.available", "10%"),
        ]));
        let wanted = Thresholds {
            memory: Part::Bytes(200 << 20),
            disk: Part::Percent(10),
        };
        assert_eq!(found.unwrap(), wanted);
        for (signal, text) in [
            ("memory.available", "x"),
            ("nodefs.available", "101%"),
            ("pid", "1"),
        ] {
            assert!(
                thresholds(&map(&[(signal, text)])).is_err(),
                "{signal} {text}"
            );
        }
    }
}
