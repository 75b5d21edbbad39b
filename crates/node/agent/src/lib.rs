//! The agent, which makes a machine a node. It opens one stream to any server, learns which pods belong on this node, and makes
//! the container engine and the network match.
//!
//! The agent listens on no ports, except for its pods' DNS and the health checks of load balancers. Its only persistent state
//! is the cluster's id and members; everything else is in the containers' labels. It never stops a container because the control plane is
//! unreachable.
//!
//! Not here: the store, consensus, decisions about where pods run.

mod admission;
mod config;
mod csi;
mod devices;
mod events;
pub mod hollow;
mod images;
mod ingress;
mod kubelet;
mod log_links;
mod machine;
mod mirror;
mod network;
mod node;
mod node_status;
mod objects;
mod outbox;
mod pod;
mod pods;
mod pressure;
mod probes;
mod services;
mod session;
mod shutdown;
mod static_pods;
mod tokens;
mod tunnel;
mod worker;

use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::sync::Arc;

pub use config::{
    AgentConfig, Capacity, Identity, IngressPorts, NetworkConfig, Part, Thresholds, TlsConfig,
};
use kontiki_base::clock::{SharedClock, SystemClock};
use kontiki_base::random::{Random, SystemRandom};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_network::PodNetwork;
use kontiki_network::hollow::Hollow;
use kontiki_network::linux::{Linux, routes};
pub use outbox::Outbox;
pub use session::assignments::{Assignments, News, OutOfSequence};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

use self::events::Recorder;
use self::node::Node;
use self::pods::Pods;

/// Why an agent could not run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The data directory cannot be used.
    #[error("cannot use the data directory {path}: {why}")]
    DataDir {
        /// The directory or file.
        path: String,
        /// The system's complaint.
        why: std::io::Error,
    },
    /// No address to be reached by.
    #[error("this machine has no IPv4 address but loopback; name one with --node-address")]
    NoAddress,
    /// The data directory belongs to another cluster.
    #[error(
        "this node belongs to cluster {own}, the server to {theirs}; \
         remove the agent's data directory to join another cluster"
    )]
    OtherCluster {
        /// The cluster that the node belongs to.
        own: String,
        /// The server's cluster.
        theirs: String,
    },
    /// The TLS identity is unusable.
    #[error("TLS identity: {0}")]
    Tls(String),
    /// The container engine or the network failed during cleanup.
    #[error("cleanup: {0}")]
    Cleanup(String),
}

/// Entry points.
pub struct Agent;

impl Agent {
    /// Runs until `shutdown` becomes true. Containers keep running afterwards.
    pub async fn run(config: AgentConfig, shutdown: watch::Receiver<bool>) -> Result<(), Error> {
        let cluster_id = match known_cluster(&config)? {
            Some(cluster_id) => cluster_id,
            None => match session::introduce(&config, shutdown.clone()).await? {
                Some(cluster_id) => {
                    remember_cluster(&config, &cluster_id)?;
                    cluster_id
                }
                None => return Ok(()),
            },
        };
        let node = build_node(&config, cluster_id).await?;
        let pods = Pods::new(Arc::clone(&node));
        let network_changed = Arc::new(Notify::new());
        let _loops = [
            Loop(spawn(TaskKind::Agent, Arc::clone(&pods).watch_engine())),
            Loop(spawn(
                TaskKind::Network,
                network::follow(Arc::clone(&node), Arc::clone(&network_changed)),
            )),
            Loop(spawn(
                TaskKind::Agent,
                pressure::watch(Arc::clone(&node), Arc::clone(&pods)),
            )),
            Loop(spawn(TaskKind::Agent, csi::watch(Arc::clone(&node)))),
            Loop(spawn(
                TaskKind::Agent,
                static_pods::watch(
                    Arc::clone(&node),
                    Arc::clone(&pods),
                    config.static_pods.clone(),
                ),
            )),
        ];
        let ingress = Arc::clone(&node).follow_ingress(config.ingress, shutdown.clone());
        let ingress = spawn(TaskKind::Network, ingress);
        let leave = shutdown::wait(shutdown, &node, &pods, config.shutdown_grace_s);
        let sessions = session::run(&config, &node, &pods, network_changed);
        tokio::select! {
            ended = sessions => ended?,
            () = leave => {}
        }
        // Let the proxy finish its requests. This cannot be an error: a panic would have ended the process.
        drop(ingress.await);
        Ok(())
    }

    /// Removes all containers, network interfaces, firewall rules and folders of this node.
    pub async fn cleanup(config: &AgentConfig) -> Result<(), Error> {
        let Some(cluster_id) = known_cluster(config)? else {
            return Ok(());
        };
        let node = build_node(config, cluster_id).await?;
        let engine = pods::remove_everything(&node).await;
        // Clean up the network even if the engine does not answer.
        let network = node.network.cleanup().await;
        engine.map_err(|error| Error::Cleanup(error.to_string()))?;
        network.map_err(|error| Error::Cleanup(error.to_string()))
    }
}

/// A background task that is aborted when this is dropped.
pub(crate) struct Loop(JoinHandle<()>);

impl Drop for Loop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

fn is_hollow(config: &AgentConfig) -> bool {
    config.network == NetworkConfig::Hollow
}

pub(crate) async fn build_node(
    config: &AgentConfig,
    cluster_id: String,
) -> Result<Arc<Node>, Error> {
    let (clock, random) = (SystemClock::shared(), Arc::new(SystemRandom));
    build_node_on(config, cluster_id, clock, random).await
}

/// A node with a clock and randomness of the caller's choice.
pub(crate) async fn build_node_on(
    config: &AgentConfig,
    cluster_id: String,
    clock: SharedClock,
    random: Arc<dyn Random>,
) -> Result<Arc<Node>, Error> {
    let hollow = is_hollow(config);
    let outbox = Arc::new(Outbox::default());
    let ip = match config.node_ip {
        Some(ip) => ip,
        None => own_address().await?,
    };
    let network: Arc<dyn PodNetwork> = match &config.network {
        NetworkConfig::Linux {
            mtu,
            plugins,
            localhost,
        } => {
            let (name, plugins) = (&config.node_name, plugins.clone());
            let network = Linux::new(&cluster_id, name, *mtu, plugins);
            Arc::new(match localhost {
                true => network.with_localhost(),
                false => network,
            })
        }
        NetworkConfig::Hollow => Arc::new(Hollow::with(hollow::pods(ip))),
    };
    let second_ip = match config.node_second_ip {
        None => routes::default_address::<Ipv6Addr>().await.ok().flatten(),
        given => given,
    };
    let capacity = config
        .capacity
        .unwrap_or_else(|| machine::capacity(&config.data_dir));
    Ok(Arc::new(Node {
        name: config.node_name.clone(),
        cluster_id,
        ip,
        second_ip,
        capacity,
        allocatable: allocatable(capacity, config, hollow),
        thresholds: config.thresholds,
        unsafe_sysctls: config.unsafe_sysctls.clone(),
        runtime: Arc::clone(&config.runtime),
        network,
        clock: Arc::clone(&clock),
        random,
        data_dir: config.data_dir.clone(),
        mirror: mirror::Mirror::default(),
        events: Recorder::new(config.node_name.clone(), clock, Arc::clone(&outbox)),
        outbox,
        ledger: admission::Ledger::default(),
        pressure: pressure::Pressure::default(),
        statics: static_pods::Statics::default(),
        objects: objects::Objects::default(),
        is_halting: watch::Sender::new(false),
        network_trouble: watch::Sender::new(None),
        isolating: tokio::sync::Mutex::default(),
        csi: csi::Drivers::default(),
        devices: devices::Drivers::default(),
        pulls: images::Pulls::default(),
        pulled: images::pulled::Pulled::default(),
        ingress: ingress::Ingress::default(),
        tokens: tokens::Tokens::default(),
        sampler: kubelet::Sampler::default(),
        log_links: log_links::LogLinks::below((!hollow).then(|| log_links::ROOT.into())),
        settings: parking_lot::Mutex::default(),
        writes_files: !hollow,
    }))
}

/// The resources of the node that pods can use: its capacity, minus what is reserved for the system, minus what must stay free.
fn allocatable(capacity: Capacity, config: &AgentConfig, hollow: bool) -> Capacity {
    let least = |part: Part, size: u64| if hollow { 0 } else { part.of(size) };
    let (reserved, thresholds) = (config.reserved, config.thresholds);
    let (memory, disk) = (capacity.memory_bytes, capacity.ephemeral_storage_bytes);
    Capacity {
        cpu_milli: capacity.cpu_milli.saturating_sub(reserved.cpu_milli),
        memory_bytes: memory
            .saturating_sub(reserved.memory_bytes)
            .saturating_sub(least(thresholds.memory, memory)),
        ephemeral_storage_bytes: disk
            .saturating_sub(reserved.ephemeral_storage_bytes)
            .saturating_sub(least(thresholds.disk, disk)),
        pods: capacity.pods,
    }
}

async fn own_address() -> Result<Ipv4Addr, Error> {
    let found = routes::default_address::<Ipv4Addr>().await;
    found.ok().flatten().ok_or(Error::NoAddress)
}

const CLUSTER_FILE: &str = "cluster-id";

fn known_cluster(config: &AgentConfig) -> Result<Option<String>, Error> {
    if is_hollow(config) {
        return Ok(config
            .host
            .as_ref()
            .map(|host| host.cluster_id().to_owned()));
    }
    let path = config.data_dir.join(CLUSTER_FILE);
    match std::fs::read_to_string(&path) {
        Ok(text) => Ok(Some(text.trim().to_owned()).filter(|id| !id.is_empty())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(why) => Err(data_dir(&path, why)),
    }
}

fn remember_cluster(config: &AgentConfig, cluster_id: &str) -> Result<(), Error> {
    if is_hollow(config) {
        return Ok(());
    }
    let folder = &config.data_dir;
    std::fs::create_dir_all(folder).map_err(|why| data_dir(folder, why))?;
    let path = folder.join(CLUSTER_FILE);
    std::fs::write(&path, cluster_id).map_err(|why| data_dir(&path, why))
}

fn data_dir(path: &Path, why: std::io::Error) -> Error {
    Error::DataDir {
        path: path.display().to_string(),
        why,
    }
}
