//! Simulated nodes. They speak the agents' protocol, but have no pod workers and keep none of the
//! objects that they receive, so that thousands of them can share a few cores with the replicas.
//!
//! The hollow nodes of `kontiki agent --hollow` cannot replace them, because their real pod workers
//! would need over 10 GB of memory for the 150,000 pods of the benchmark `cluster`.

mod machine;
mod pod;
mod propagation;
pub mod rest;
mod session;
mod socket;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::Bytes;
use kontiki_base::clock::{SharedClock, SystemClock};
use kontiki_base::limits::{CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES};
use kontiki_client::grpc::SERVER_NAME;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tower::service_fn;

pub use self::machine::name as node_name;
pub use self::pod::{CANARY_LABEL, FAILING_LABEL};
pub use self::propagation::{Change, Propagation, SAMPLE_TIMEOUT};
use self::session::Node;
use crate::load;
use crate::operations::{run_closed_loop, workers};
use crate::params::BenchParams;
use crate::progress::{Progress, wait_for};
use crate::replicas::{self, Replicas};
use crate::report::Results;
use crate::task::Task;

/// A server accepts 256 streams per connection.
const SESSIONS_PER_CONNECTION: usize = 200;
/// How many real sessions are opened concurrently. Each first receives all Services, endpoints and
/// nodes.
const CONCURRENT_OPENS: usize = 32;
/// The longest wait for a session and its data.
const SYNC_TIMEOUT: Duration = Duration::from_secs(300);
const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(3600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// An agent's default.
const MIN_POD_CAPACITY: usize = 110;
/// Open files for everything but the nodes' connections.
const RESERVED_FILES: usize = 512;
/// The timeouts of an agent's connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const KEEPALIVE: Duration = Duration::from_secs(10);

/// How a node is connected, and which data it subscribes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Link {
    /// Like a hollow node, the node shares a connection and only receives its own pods and the
    /// objects that they need.
    Shared,
    /// Like a real agent, the node has its own connection, receives the whole network, follows the
    /// list of replicas, and requests a token for each pod.
    Real,
}

/// How nodes answer their assignments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Behaviour {
    /// Nodes only send heartbeats.
    Idle,
    /// Nodes start and stop pods immediately.
    WithoutEvents,
    /// Nodes also send the Events that an agent would.
    Complete,
}

/// Totals over all nodes.
#[derive(Default)]
pub struct NodeCounters {
    /// Pods whose status `Running` a replica has acknowledged.
    pub n_started: AtomicU64,
    /// Events that were sent.
    pub n_events: AtomicU64,
    /// Tokens that were issued.
    pub n_tokens: AtomicU64,
    /// Sessions that ended after they had received all their data.
    pub n_lost_sessions: AtomicU64,
}

/// The simulated nodes of a benchmark.
pub struct Fleet {
    shared: Arc<Shared>,
    /// The task of each node, by its index.
    tasks: Mutex<BTreeMap<usize, Task>>,
    has_real_links: AtomicBool,
}

/// What all nodes have in common.
struct Shared {
    /// The benchmark's namespace, with which the nodes' names begin.
    owner: String,
    max_pods: usize,
    /// `host:port` of each replica.
    endpoints: Vec<String>,
    tls: ClientTlsConfig,
    /// The connections of [`Link::Shared`], by the indexes of the replica and of the group of
    /// nodes.
    channels: Mutex<BTreeMap<(usize, usize), Channel>>,
    behaviour: Mutex<Behaviour>,
    /// The number of sessions that have all their data, by the endpoint of their replica.
    synced: watch::Sender<BTreeMap<String, usize>>,
    last_error: Mutex<Option<String>>,
    counters: NodeCounters,
    propagation: Propagation,
    clock: SharedClock,
}

/// Raises this process's limit of open files. Fails if the hard limit is too low for
/// `n_connections`.
pub fn raise_file_limit(n_connections: usize) -> Result<()> {
    let (_, limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let needed = n_connections.saturating_add(RESERVED_FILES) as u64;
    ensure!(
        needed <= limit,
        "{n_connections} connections of nodes and their watches need {needed} open files, but the \
         hard limit is {limit}. Raise the limit with `ulimit -Hn`."
    );
    setrlimit(Resource::RLIMIT_NOFILE, limit, limit)
        .context("failed to raise the limit of open files")
}

/// A node's capacity, with room for an uneven spread of pods and for rollouts.
fn pod_capacity(pods_per_node: usize) -> usize {
    pods_per_node.saturating_mul(2).max(MIN_POD_CAPACITY)
}

/// Waits until the cluster has `n_pods` running pods.
pub async fn wait_until_running(load: &BenchParams, fleet: &Fleet, n_pods: usize) -> Result<()> {
    // Reading the nodes' counter is cheap, whereas a replica has to scan all pods. So a replica is
    // only asked at the end, or if the counter stalls because the nodes have missed
    // acknowledgements.
    let n_pods = n_pods as u64;
    let last_started = AtomicU64::new(u64::MAX);
    let n_running = || async {
        let n_started = fleet.counters().n_started.load(Ordering::Relaxed);
        if n_started < n_pods && last_started.swap(n_started, Ordering::Relaxed) != n_started {
            return Ok(n_started);
        }
        Ok(replicas::status(&load.client).await?.n_pods_running)
    };
    wait_for("running pods", n_pods, n_running).await
}

impl Fleet {
    /// Creates an empty fleet. Each node will have a capacity of at least twice `pods_per_node`.
    pub fn new(load: &BenchParams, replicas: &Replicas, pods_per_node: usize) -> Result<Self> {
        let config = load.client.config();
        let pair = config.identity.as_ref().context(
            "simulated nodes need a kubeconfig with an administrator's client certificate",
        )?;
        let tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(&config.ca_pem))
            .identity(Identity::from_pem(&pair.cert_pem, &pair.key_pem))
            .domain_name(SERVER_NAME);
        let shared = Shared {
            owner: load.namespace.clone(),
            max_pods: pod_capacity(pods_per_node),
            endpoints: replicas.all().iter().map(|it| it.endpoint().to_owned()).collect(),
            tls,
            channels: Mutex::default(),
            behaviour: Mutex::new(Behaviour::Idle),
            synced: watch::Sender::default(),
            last_error: Mutex::default(),
            counters: NodeCounters::default(),
            propagation: Propagation::default(),
            clock: SystemClock::shared(),
        };
        Ok(Self {
            shared: Arc::new(shared),
            tasks: Mutex::default(),
            has_real_links: AtomicBool::new(false),
        })
    }

    /// Applies to the changes of pods that arrive from now on.
    pub fn set_behaviour(&self, behaviour: Behaviour) {
        *self.shared.behaviour.lock() = behaviour;
    }

    pub fn counters(&self) -> &NodeCounters {
        &self.shared.counters
    }

    pub fn propagation(&self) -> &Propagation {
        &self.shared.propagation
    }

    /// The figures so far, for a progress message.
    pub fn figures(&self) -> String {
        let n_synced: usize = self.shared.synced.borrow().values().sum();
        let mut text = format!(
            "{n_synced} sessions, {} lost; {} pods started, {} Events sent",
            self.counters().n_lost_sessions.load(Ordering::Relaxed),
            self.counters().n_started.load(Ordering::Relaxed),
            self.counters().n_events.load(Ordering::Relaxed),
        );
        text.extend(self.propagation().figures());
        if let Some(error) = &*self.shared.last_error.lock() {
            text += &format!("; a node's last error: {error}");
        }
        text
    }

    /// Starts these nodes, or reconnects them if they run, and waits until each has a session and
    /// all its data.
    pub async fn attach(&self, nodes: Range<usize>, link: Link) -> Result<()> {
        let is_real = link == Link::Real;
        self.has_real_links.fetch_or(is_real, Ordering::Relaxed);
        let mut opening = VecDeque::new();
        for idx in nodes {
            if is_real && opening.len() == CONCURRENT_OPENS {
                self.wait_for_first(&mut opening).await?;
            }
            let previous = self.tasks.lock().remove(&idx);
            if let Some(previous) = previous {
                previous.stop().await;
            }
            let (sender, receiver) = oneshot::channel();
            let node = Node::new(Arc::clone(&self.shared), idx, link, sender);
            self.tasks.lock().insert(idx, Task::spawn(node.run()));
            opening.push_back(receiver);
        }
        while !opening.is_empty() {
            self.wait_for_first(&mut opening).await?;
        }
        Ok(())
    }

    async fn wait_for_first(&self, opening: &mut VecDeque<oneshot::Receiver<()>>) -> Result<()> {
        if let Some(synced) = opening.pop_front() {
            timeout(SYNC_TIMEOUT, synced).await.map_err(|_| self.not_synced())??;
        }
        Ok(())
    }

    fn not_synced(&self) -> anyhow::Error {
        anyhow!("some nodes have no session after {SYNC_TIMEOUT:?}: {}", self.figures())
    }

    /// Stops all nodes, and returns their indexes.
    pub async fn detach(&self) -> Vec<usize> {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        let mut nodes = Vec::new();
        for (idx, task) in tasks {
            task.stop().await;
            nodes.push(idx);
        }
        self.shared.channels.lock().clear();
        nodes
    }

    /// Waits until every node has a synced session with a replica other than `endpoint`.
    pub async fn wait_until_moved_from(&self, endpoint: &str) -> Result<()> {
        let n_nodes = self.tasks.lock().len();
        let mut synced = self.shared.synced.subscribe();
        let moved = synced.wait_for(|counts| {
            let others = counts.iter().filter(|(at, _)| *at != endpoint);
            others.map(|(_, count)| count).sum::<usize>() == n_nodes
        });
        let has_moved = timeout(SYNC_TIMEOUT, moved).await.is_ok();
        if has_moved { Ok(()) } else { Err(self.not_synced()) }
    }

    /// Removes the namespaces and the nodes, unless they are to be kept. A failure to do so does
    /// not discard the results.
    pub async fn finish(
        &self,
        load: &BenchParams,
        progress: &Progress<'_>,
        namespaces: &[String],
        results: Result<Results>,
    ) -> Result<Results> {
        if load.keeps_objects {
            return results;
        }
        if let Err(error) = &results {
            progress.print(&format!("{error:#}"));
        }
        let cleaned = progress.phase("cleaning up", self.clean_up(load, namespaces)).await;
        Ok(results?.with_failure(cleaned.err().map(|error| format!("{error:#}"))))
    }

    /// Removes the namespaces and the nodes, even if they are to be kept.
    pub async fn clean_up(&self, load: &BenchParams, namespaces: &[String]) -> Result<()> {
        timeout(CLEAN_UP_TIMEOUT, self.remove_all(load, namespaces)).await.context("timed out")?
    }

    /// The nodes are deleted last, because they have to finish the deletions of their pods.
    async fn remove_all(&self, load: &BenchParams, namespaces: &[String]) -> Result<()> {
        self.set_behaviour(Behaviour::WithoutEvents);
        if self.has_real_links.load(Ordering::Relaxed) {
            let n_nodes = self.tasks.lock().len();
            self.attach(0..n_nodes, Link::Shared).await?;
        }
        for namespace in namespaces {
            if load::owns_namespace(load, namespace).await? {
                load::delete_namespace(load, namespace).await?;
            }
        }
        for namespace in namespaces {
            while load::owns_namespace(load, namespace).await? {
                sleep(POLL_INTERVAL).await;
            }
        }
        let nodes = self.detach().await;
        let owner = self.shared.owner.clone();
        let n_nodes = nodes.len();
        let request = move |idx: usize| {
            let path = format!("/api/v1/nodes/{}", node_name(&owner, nodes[idx]));
            ("DELETE", path, Bytes::new())
        };
        let workers = workers(slice::from_ref(&load.client), load.connections.min(n_nodes)).await?;
        run_closed_loop(workers, n_nodes, None, Arc::new(request)).await?.check()
    }
}

impl Shared {
    /// The settings of an agent's connection. Each connection has its own TLS state, so no node
    /// resumes another node's TLS session.
    fn endpoint(&self, server: &str) -> Result<Endpoint> {
        Ok(Endpoint::from_shared(format!("https://{server}"))?
            .tls_config(self.tls.clone())?
            .connect_timeout(CONNECT_TIMEOUT)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .http2_keep_alive_interval(KEEPALIVE)
            .keep_alive_timeout(KEEPALIVE)
            .keep_alive_while_idle(true))
    }

    /// Opens a node's own connection.
    async fn dial(&self, server: String) -> Result<Channel> {
        let endpoint = self.endpoint(&server)?;
        Ok(endpoint.connect_with_connector(service_fn(socket::connect)).await?)
    }

    /// The replica to which a node connects first. Nodes are spread evenly.
    fn first_server(&self, node: usize) -> &str {
        &self.endpoints[node % self.endpoints.len()]
    }

    /// The connection to a node's first replica, shared with other nodes. It reconnects
    /// automatically.
    fn shared_channel(&self, node: usize) -> Result<Channel> {
        let n_servers = self.endpoints.len();
        let key = (node % n_servers, node / n_servers / SESSIONS_PER_CONNECTION);
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(&key) {
            return Ok(channel.clone());
        }
        let endpoint = self.endpoint(self.first_server(node))?;
        let channel = endpoint.connect_with_connector_lazy(service_fn(socket::connect));
        channels.insert(key, channel.clone());
        Ok(channel)
    }
}
