//! Pings a few other nodes (the neighbours), to notice within seconds that a machine is gone.
//!
//! This node then stops using the endpoints on the silent node, even without a control plane. The
//! session reports the result, so that the leader can remove those endpoints for all nodes. If this
//! node is itself cut off from its neighbours, it leaves the addresses of the load balancer pool to
//! other nodes.

mod liveness;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use k8s_openapi::api::core::v1::Node;
use kontiki_agent_core::api_client::ApiClient;
use kontiki_agent_core::cache::{ObjectCache, parse};
use kontiki_apimachinery::meta::{POD_NETWORK_ANNOTATION, annotation};
use kontiki_base::resources;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_internal_proto::node::NeighbourReport;
use kontiki_network::linux::probe::{self, Pinger, bridge_address, forget_unanswered_flows};
use kontiki_network::linux::virtual_ip::is_disconnected;
use kontiki_network::{Cidr, Path};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use self::liveness::{Answer, Liveness};
use super::member;
use crate::network::NetworkManager;
use crate::traffic::{Silence, Traffic};

const PERIOD: Duration = Duration::from_millis(500);
/// The number of nodes that each node watches, however large the cluster is.
const MAX_NEIGHBOURS: usize = 16;
/// The maximum number of Nodes that are decoded while choosing the neighbours.
const MAX_CANDIDATES: usize = 64;
/// Neighbours are chosen again after this many rounds, plus one round for every `NODES_PER_ROUND`
/// nodes. This keeps the cost per round constant as the cluster grows.
const SELECTION_ROUNDS: usize = 4;
const NODES_PER_ROUND: usize = 50;
/// After this many rounds of silence, the unanswered conntrack flows to the neighbour's pods are
/// deleted. The Service rules have normally been updated before the first deletion.
const SWEEP_ROUNDS: [u32; 2] = [1, 10];
/// The port at which a silent neighbour is probed by TCP. Any port would do, because a refused
/// connection is an answer too. Firewalls between nodes tend to admit the kubelet's port.
const TCP_PORT: u16 = 10250;

pub struct NeighbourWatcher {
    pub network: Arc<NetworkManager>,
    pub api_client: Arc<ApiClient>,
    pub report: watch::Sender<NeighbourReport>,
    pub traffic: Arc<Traffic>,
    /// Called after endpoints in the cache have changed.
    pub on_endpoints_changed: Box<dyn Fn() + Send + Sync>,
}

#[derive(Debug)]
struct Neighbour {
    ip: Ipv4Addr,
    pod_cidr: Cidr,
    ipv6_pod_cidr: Option<Cidr<Ipv6Addr>>,
    is_ready: bool,
    liveness: Liveness,
}

/// The neighbours by node name.
type Neighbours = BTreeMap<String, Neighbour>;

/// The sockets that ping a neighbour's machine directly, and its bridge through the pod network.
/// Both are needed, because clouds often filter ICMP between machines but not inside a tunnel.
#[derive(Default)]
struct Pingers {
    machine: Option<Pinger>,
    /// The socket on this node's bridge, with the pod CIDR for which it was opened.
    bridge: Option<(Cidr, Pinger)>,
}

impl NeighbourWatcher {
    /// Runs until the agent stops.
    pub async fn run(self) {
        let mut neighbours = Neighbours::new();
        let mut pingers = Pingers::default();
        let mut silence = Silence::default();
        loop {
            let n_nodes = self.select(&mut neighbours);
            if neighbours.is_empty() {
                pingers = Pingers::default();
                self.publish(&neighbours, &mut silence);
                sleep(PERIOD * n_rounds(n_nodes)).await;
                continue;
            }
            self.open(&mut pingers);
            for _ in 0..n_rounds(n_nodes) {
                pingers.send(&neighbours);
                // Each ping gets a whole period for its reply. Replies are queued in the sockets,
                // so none is missed if this process wakes up late.
                let ((), by_tcp) = tokio::join!(sleep(PERIOD), self.try_tcp(&neighbours));
                self.evaluate(&pingers, &by_tcp, &mut neighbours);
                self.publish(&neighbours, &mut silence);
            }
        }
    }

    /// Whether CNI plugins provide the pod network. If so, the bridges of other nodes are not
    /// pinged. This can change while the agent runs.
    fn has_plugins(&self) -> bool {
        !self.network.pod_network.is_built_in()
    }

    /// Chooses the neighbours again. Returns the number of nodes in the cluster.
    fn select(&self, neighbours: &mut Neighbours) -> usize {
        let NetworkManager { node, cache, pod_network, .. } = &*self.network;
        let has_plugins = self.has_plugins();
        let (mut chosen, n_nodes) = successors(cache, &node.name, |object, neighbour| {
            if has_plugins {
                return neighbour.ip != node.ip() && !neighbour.ip.is_loopback();
            }
            // Hollow nodes announce no pod network.
            annotation(&object.metadata, POD_NETWORK_ANNOTATION).is_some()
                && pod_network.path_to(neighbour.pod_cidr).is_some_and(|it| it != Path::Local)
        });
        for (name, new) in &mut chosen {
            if let Some(old) = neighbours.get(name)
                && (old.ip, old.pod_cidr) == (new.ip, new.pod_cidr)
            {
                new.liveness = old.liveness;
            }
        }
        *neighbours = chosen;
        n_nodes
    }

    /// Opens the sockets that are missing. The bridge may not exist yet.
    fn open(&self, pingers: &mut Pingers) {
        let open = |source| {
            let pinger = Pinger::new(source);
            pinger.inspect_err(|error| tracing::debug!(%source, %error, "cannot ping nodes")).ok()
        };
        if pingers.machine.is_none() {
            pingers.machine = open(Ipv4Addr::UNSPECIFIED);
        }
        let own = self.network.cache.get(resources::NODES, "", &self.network.node.name);
        let pod_cidr =
            if self.has_plugins() { None } else { own.and_then(member).map(|it| it.pod_cidr) };
        if pingers.bridge.as_ref().map(|(pods, _)| *pods) != pod_cidr {
            pingers.bridge = pod_cidr.and_then(|pods| Some((pods, open(bridge_address(pods))?)));
        }
    }

    /// Whether the agent has a session. Without a session, it does not learn which nodes are no
    /// longer ready.
    fn has_session(&self) -> bool {
        self.api_client.client().is_ok()
    }

    /// Probes by TCP the silent neighbours that the control plane considers ready, and returns
    /// those that answer. An answer shows that ICMP is filtered, and that the network is not
    /// partitioned. Takes at most one period.
    async fn try_tcp(&self, neighbours: &Neighbours) -> BTreeSet<String> {
        let mut attempts = Vec::new();
        for (name, neighbour) in neighbours {
            if neighbour.is_ready && neighbour.liveness.is_silent() && self.has_session() {
                let ip = if self.has_plugins() {
                    neighbour.ip
                } else {
                    probe::address(neighbour.pod_cidr)
                };
                attempts.push(answers_tcp(name.clone(), ip));
            }
        }
        join_all(attempts).await.into_iter().flatten().collect()
    }

    fn evaluate(&self, pingers: &Pingers, by_tcp: &BTreeSet<String>, neighbours: &mut Neighbours) {
        let machines = pingers.machine.as_ref().map(Pinger::take_replies).unwrap_or_default();
        let bridges = pingers.bridge.as_ref().map(|it| it.1.take_replies()).unwrap_or_default();
        for (name, neighbour) in neighbours {
            let answer = if bridges.contains(&bridge_address(neighbour.pod_cidr)) {
                Answer::Bridge
            } else if machines.contains(&neighbour.ip) {
                Answer::Machine
            } else {
                Answer::None
            };
            let was_silent = neighbour.liveness.is_silent();
            neighbour.liveness = neighbour.liveness.after(answer, by_tcp.contains(name));
            match (was_silent, neighbour.liveness) {
                (false, Liveness::Silent { .. }) => {
                    tracing::warn!(node = name, "a node has stopped answering; avoiding its pods");
                }
                (true, Liveness::Silent { n_rounds, .. }) if SWEEP_ROUNDS.contains(&n_rounds) => {
                    let sweep =
                        forget_unanswered_flows(neighbour.pod_cidr, neighbour.ipv6_pod_cidr);
                    drop(spawn(TaskKind::Network, sweep));
                }
                (true, Liveness::Answering { .. }) => {
                    tracing::info!(node = name, "a node answers again; using its pods");
                }
                (true, Liveness::Unknown) => {
                    tracing::warn!(
                        node = name,
                        "a node ignores pings but answers by TCP; using its pods"
                    );
                }
                _ => {}
            }
        }
    }

    fn publish(&self, neighbours: &Neighbours, silence: &mut Silence) {
        let mut report = NeighbourReport::default();
        for (name, neighbour) in neighbours {
            match neighbour.liveness {
                Liveness::Unknown => {}
                Liveness::Answering { .. } => report.answering.push(name.clone()),
                Liveness::Silent { .. } => report.silent.push(name.clone()),
            }
        }
        let nodes = BTreeSet::from_iter(report.silent.clone());
        // Only count neighbours that the control plane considers ready. The silence of a node that
        // is known to be down does not indicate a fault of this node.
        let n_silent = nodes.iter().filter(|name| neighbours[*name].is_ready).count();
        let has_own_fault =
            || !self.has_session() || is_disconnected(self.network.node.ip()).unwrap_or(false);
        let is_cut_off = is_cut_off(n_silent, report.answering.len(), has_own_fault);
        if is_cut_off && !silence.is_cut_off {
            tracing::warn!("most other nodes have stopped answering; this node may be cut off");
        }
        let new = Silence { nodes, is_cut_off };
        if new != *silence {
            if self.network.cache.set_silent_nodes(new.nodes.clone()) {
                (self.on_endpoints_changed)();
            }
            self.traffic.set_silence(new.clone());
            *silence = new;
        }
        if *self.report.borrow() != report {
            self.report.send_replace(report);
        }
    }
}

/// Whether this node is cut off, which it is if most of its neighbours are silent. If only one
/// neighbour is silent, the fault could be on either side. This node then only counts as cut off if
/// it has another sign of a fault.
fn is_cut_off(n_silent: usize, n_answering: usize, has_own_fault: impl Fn() -> bool) -> bool {
    n_silent > n_answering && (n_silent > 1 || has_own_fault())
}

/// Returns `name` if a connection to `ip` is accepted or refused within a period.
async fn answers_tcp(name: String, ip: Ipv4Addr) -> Option<String> {
    let outcome = timeout(PERIOD, TcpStream::connect((ip, TCP_PORT))).await.ok()?;
    outcome.err().is_none_or(|it| it.kind() == ErrorKind::ConnectionRefused).then_some(name)
}

impl Pingers {
    fn send(&self, neighbours: &Neighbours) {
        for neighbour in neighbours.values() {
            if let Some((_, pinger)) = &self.bridge {
                pinger.send(bridge_address(neighbour.pod_cidr));
            }
            let bridge_suffices =
                neighbour.liveness == Liveness::Answering { best: Answer::Bridge, n_missed: 0 };
            if let Some(pinger) = &self.machine
                && !bridge_suffices
            {
                pinger.send(neighbour.ip);
            }
        }
    }
}

fn n_rounds(n_nodes: usize) -> u32 {
    (SELECTION_ROUNDS + n_nodes / NODES_PER_ROUND) as u32
}

/// Chooses the neighbours of the node `own`, and returns them with the total number of nodes. All
/// nodes form a ring, and the neighbours are the next nodes on the ring that run on another
/// machine. This gives each node the same number of watchers. The ring is ordered by a hash of the
/// name, because nodes with similar names tend to fail together.
fn successors(
    cache: &ObjectCache,
    own: &str,
    is_remote: impl Fn(&Node, &Neighbour) -> bool,
) -> (Neighbours, usize) {
    let position = |name: &str| {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        hasher.finish()
    };
    let mut nodes = Vec::from_iter(cache.list_json(resources::NODES));
    let start = position(own);
    nodes.sort_by_cached_key(|((_, name), _)| position(name).wrapping_sub(start));
    let chosen = (nodes.iter().filter(|((_, name), _)| name != own).take(MAX_CANDIDATES))
        .filter_map(|((_, name), json)| {
            let object: Node = parse(json)?;
            let neighbour = neighbour(&object).filter(|it| is_remote(&object, it))?;
            Some((name.clone(), neighbour))
        })
        .take(MAX_NEIGHBOURS);
    (chosen.collect(), nodes.len())
}

fn neighbour(object: &Node) -> Option<Neighbour> {
    let mut cidrs = object.spec.as_ref()?.pod_cidrs.iter().flatten();
    let member = member(object.clone())?;
    Some(Neighbour {
        ip: member.ip?,
        pod_cidr: member.pod_cidr,
        ipv6_pod_cidr: cidrs.find_map(|cidr| cidr.parse().ok()),
        is_ready: member.answers_probes,
        liveness: Liveness::Unknown,
    })
}

#[cfg(test)]
mod tests {
    use super::super::tests::cluster;
    use super::*;

    #[test]
    fn node_is_cut_off_if_it_misses_most_neighbours() {
        for (n_silent, n_answering, has_own_fault, expected) in [
            (2, 0, false, true),
            (9, 7, false, true),
            (1, 1, true, false),
            (1, 0, false, false),
            (1, 0, true, true),
            (0, 0, true, false),
        ] {
            let found = is_cut_off(n_silent, n_answering, || has_own_fault);
            assert_eq!(found, expected, "{n_silent} {n_answering}");
        }
    }

    #[test]
    fn every_node_has_the_same_bounded_number_of_watchers() {
        for (n_nodes, expected) in [(3, 2), (40, MAX_NEIGHBOURS)] {
            let cache = cluster(n_nodes, |_| true);
            let mut n_watchers = BTreeMap::<String, usize>::new();
            for idx in 0..n_nodes {
                for name in successors(&cache, &format!("n{idx}"), |_, _| true).0.into_keys() {
                    *n_watchers.entry(name).or_default() += 1;
                }
            }
            assert_eq!(Vec::from_iter(n_watchers.into_values()), vec![expected; n_nodes.into()]);
        }
    }
}
