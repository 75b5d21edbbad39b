//! The directory of replicas. It lists which replicas serve, at which addresses, and which replica
//! holds the virtual IP.
//!
//! ```text
//! every replica ──report──▶ leader ──writes──▶ directory ─┬─▶ endpoints of the Service `kubernetes`
//! (`reporter`)              (`coordinator`)               ├─▶ the list that agents, gateways and commands follow
//!                                                         ├─▶ kubeconfigs and server certificates
//!                                                         ├─▶ the store's quota (`quota`)
//!                                                         └─▶ the holder renews the virtual IP (`virtual_ip`)
//! ```
//!
//! The directory is an internal record in the store. The leader writes it only when something
//! changes.

mod clients;
mod coordinator;
mod neighbours;
mod quota;
mod reporter;
mod virtual_ip;

use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::cluster_id::{generation, lineage};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_base::ticks;
use kontiki_config::ServerConfig;
use kontiki_consensus::{Consensus, Contact};
use kontiki_proto::cluster::{ReplicaEndpoint, WatchReplicasResponse};
use kontiki_replica_settings::LiveSettings;
use kontiki_replication::{Changes, IfUndecodable, Record, ReplicaId};
use kontiki_rest::OpenConnections;
use kontiki_state::command::CONFIGURATION;
use reporter::Reporter;
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use virtual_ip::Holder;

/// The leader rebuilds the record from the replicas' reports within a second.
const RECORD: Record<Directory> = Record::new("replicas", IfUndecodable::SetAside);
/// How often the leader asks for reports, and the holder renews the virtual IP.
const PERIOD: Duration = Duration::from_secs(1);

/// The stored directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Directory {
    /// The full ID of the cluster. A restored cluster has another ID and ignores the directory in
    /// its snapshot, because it must not take over the addresses of the original cluster.
    cluster_id: String,
    replicas: Vec<Entry>,
    shared: SharedAddress,
    /// The replica whose config `shared` comes from.
    configured_by: Option<ReplicaId>,
    virtual_ip_holder: Option<ReplicaId>,
}

/// The directory's entry for one member of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Entry {
    id: ReplicaId,
    /// The API endpoint that the replica advertises. It is stored here so that a new endpoint wakes
    /// every task that watches the directory.
    endpoint: String,
    /// The address at which pods reach the replica, or `None` if the replica only listens on
    /// loopback.
    address: Option<SocketAddrV4>,
    serving: bool,
    /// The store quota that the replica's memory or config allows; `None` if its version has no
    /// quota.
    quota_bytes: Option<usize>,
}

/// The addresses through which clients reach whichever replica is serving.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct SharedAddress {
    virtual_ip: Option<SocketAddrV4>,
    /// `control-plane-endpoint`, as `host:port`.
    endpoint: Option<String>,
}

impl SharedAddress {
    fn configured(config: &ServerConfig) -> Self {
        let with_port = |ip| SocketAddrV4::new(ip, config.listen.port());
        Self {
            virtual_ip: config.virtual_ip.map(with_port),
            endpoint: config.control_plane_endpoint.clone(),
        }
    }

    /// Each address as `host:port`; the first is the one for kubeconfigs.
    fn endpoints(&self) -> impl Iterator<Item = String> {
        let virtual_ip = self.virtual_ip.map(|address| address.to_string());
        self.endpoint.clone().into_iter().chain(virtual_ip)
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Directory {
    /// The directory in this replica's state; empty before a leader has written one.
    fn read(consensus: &Consensus) -> Arc<Self> {
        let decoded = RECORD.read_or_log(&consensus.store().snapshot());
        let own = decoded.filter(|directory| directory.cluster_id == consensus.cluster_id());
        own.unwrap_or_default()
    }

    fn entry(&self, id: ReplicaId) -> Option<&Entry> {
        self.replicas.iter().find(|entry| entry.id == id)
    }
}

/// The flags of `kontiki server` that reproduce the shared address recorded in a snapshot.
pub fn shared_address_flags(snapshot: &kontiki_state::Snapshot) -> Vec<String> {
    let decoded = RECORD.read_or_log(snapshot);
    // Version 0.1.0 had neither a directory nor a shared address.
    let SharedAddress { virtual_ip, endpoint } = decoded.unwrap_or_default().shared.clone();
    let virtual_ip = virtual_ip.map(|it| format!("--virtual-ip {}", it.ip()));
    let endpoint = endpoint.map(|it| format!("--control-plane-endpoint {it}"));
    virtual_ip.into_iter().chain(endpoint).collect()
}

/// The endpoints of the Service `default/kubernetes`.
pub fn api_endpoints(consensus: &Consensus, pod_listen: Option<SocketAddr>) -> Vec<(String, u16)> {
    let directory = Directory::read(consensus);
    let serving = directory.replicas.iter().filter(|entry| entry.serving);
    let mut endpoints: Vec<(String, u16)> = serving
        .filter_map(|entry| entry.address.map(SocketAddr::V4))
        .chain(pod_listen)
        .map(|address| (address.ip().to_string(), address.port()))
        .collect();
    endpoints.sort();
    endpoints
}

/// The addresses that a replica's kubeconfig and server certificate carry.
#[derive(Debug, Clone, Default)]
pub struct Addresses {
    /// `host:port` for the kubeconfig's default context.
    pub endpoint: String,
    /// Name and `host:port` of each member.
    pub replicas: Vec<(String, String)>,
    /// Hosts for the server certificate that the config may lack: the shared addresses, and this
    /// replica's host in the membership.
    pub hosts: Vec<String>,
}

impl Addresses {
    /// The addresses according to the config alone. They are used until the store is loaded.
    pub fn configured(config: &ServerConfig) -> Self {
        Self::new(config, &SharedAddress::configured(config), Vec::new())
    }

    /// The addresses as the cluster has them now.
    pub fn current(config: &ServerConfig, consensus: &Consensus) -> Self {
        let shared = Some(Directory::read(consensus).shared.clone()).filter(|it| !it.is_empty());
        let shared = shared.unwrap_or_else(|| SharedAddress::configured(config));
        let members = consensus.members();
        let own = members.iter().find(|member| member.id == consensus.id());
        let own = own.and_then(|member| host_of(member.api_endpoint.clone()));
        let replicas = members.into_iter().map(|it| (it.name, it.api_endpoint));
        let mut addresses = Self::new(config, &shared, replicas.collect());
        addresses.hosts.extend(own);
        addresses
    }

    fn new(config: &ServerConfig, shared: &SharedAddress, replicas: Vec<(String, String)>) -> Self {
        let endpoint = shared.endpoints().next();
        Self {
            endpoint: endpoint.unwrap_or_else(|| config.advertise.clone()),
            replicas,
            hosts: shared.endpoints().filter_map(host_of).collect(),
        }
    }
}

fn host_of(endpoint: String) -> Option<String> {
    let (host, _) = endpoint.rsplit_once(':')?;
    Some(host.trim_matches(['[', ']']).to_owned())
}

/// The background tasks that maintain the directory on one replica.
pub struct Tasks {
    reporter: Arc<Reporter>,
    /// The list of replicas that agents, gateways and commands follow.
    pub list: watch::Receiver<WatchReplicasResponse>,
    virtual_ip: (oneshot::Sender<()>, JoinHandle<()>),
    others: [JoinHandle<()>; 4],
}

impl Tasks {
    /// Starts the tasks. The replica reports that it is not serving until `set_listening(true)` is
    /// called.
    pub fn start(
        config: &ServerConfig,
        consensus: &Consensus,
        contact: watch::Receiver<Contact>,
        contact_check: Duration,
        connections: OpenConnections,
        settings: Arc<LiveSettings>,
    ) -> anyhow::Result<Self> {
        let reporter = Reporter::register(config, consensus, contact);
        let quota = quota::Updater::new(config, consensus, reporter.clone(), settings)?;
        let (sender, list) = watch::channel(client_list(consensus));
        let kind = TaskKind::Housekeeping;
        // The leader need not poll more often than the replicas check their contact with it,
        // because only that check changes whether a replica serves.
        let settled_period = contact_check;
        let holder = Holder::new(consensus, reporter.clone(), config.listen, connections);
        let (stop, stopped) = oneshot::channel();
        Ok(Self {
            list,
            virtual_ip: (stop, spawn(kind, holder.run(stopped))),
            others: [
                spawn(kind, coordinator::run(consensus.clone(), settled_period)),
                spawn(kind, reporter.clone().run(config.clone(), consensus.clone())),
                spawn(kind, publish(consensus.clone(), sender)),
                spawn(kind, quota.run()),
            ],
            reporter,
        })
    }

    /// Records whether the replica's ports accept connections.
    pub fn set_listening(&self, is_listening: bool) {
        self.reporter.state().is_listening = is_listening;
    }

    /// Stops the tasks, and releases the virtual IP.
    pub async fn stop(self) {
        self.others.iter().for_each(JoinHandle::abort);
        let (stop, holding) = self.virtual_ip;
        drop(stop);
        let _ = holding.await;
    }
}

/// Wakes a task when an internal record changes, and at the latest after a period.
struct Ticker(Changes);

impl Ticker {
    fn new(consensus: &Consensus) -> Self {
        Self(Changes::of_resource(consensus.store(), CONFIGURATION))
    }

    async fn tick(&self) {
        tokio::select! {
            () = self.0.next() => {}
            () = ticks::next(PERIOD) => {}
        }
    }

    /// Like `tick`, but waits for a whole period unless an internal record changes.
    async fn pause(&self) {
        let _ = timeout(PERIOD, self.0.next()).await;
    }
}

/// Keeps the list for clients up to date.
async fn publish(consensus: Consensus, list: watch::Sender<WatchReplicasResponse>) {
    let ticker = Ticker::new(&consensus);
    loop {
        let new = client_list(&consensus);
        if *list.borrow() != new {
            list.send_replace(new);
        }
        ticker.tick().await;
    }
}

fn client_list(consensus: &Consensus) -> WatchReplicasResponse {
    let directory = Directory::read(consensus);
    let members = consensus.members().into_iter();
    let replicas = members.map(|member| ReplicaEndpoint {
        id: member.id,
        name: member.name,
        api_endpoint: member.api_endpoint,
        serving: directory.entry(member.id).is_none_or(|entry| entry.serving),
        holds_virtual_ip: directory.virtual_ip_holder == Some(member.id),
    });
    let virtual_ip = directory.shared.virtual_ip;
    WatchReplicasResponse {
        cluster_id: lineage(consensus.cluster_id()).to_owned(),
        generation: generation(consensus.cluster_id()),
        replicas: replicas.collect(),
        virtual_ip: virtual_ip.map_or_else(String::new, |it| it.ip().to_string()),
        interval_ms: 0,
    }
}
