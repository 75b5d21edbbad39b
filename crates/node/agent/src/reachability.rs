//! Probes the pod network to a sample of other nodes, and reports broken paths as a node condition
//! and an event.
//!
//! `kontiki-network` sends the probes, and `verdict` turns their results into the condition. No
//! node is tainted: a node cannot tell whether it or its peer is at fault, and evictions would not
//! repair a network.

pub(crate) mod neighbours;
mod verdict;

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kontiki_agent_core::api_client::ApiClient;
use kontiki_agent_core::cache::{ObjectCache, parse};
use kontiki_agent_core::events::EventRecorder;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_apimachinery::pod::HasPhase as _;
use kontiki_base::resources;
use kontiki_network::linux::probe::{self, Prober};
use kontiki_network::{Cidr, Path};
use kontiki_traffic::parse_settings;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

pub use self::verdict::Reachability;
use self::verdict::{Failure, History};
use crate::network::NetworkManager;

/// Interval between rounds of probes.
const PERIOD: Duration = Duration::from_secs(10);
/// The number of nodes that each node probes, however large the cluster is.
const SAMPLE_NODES: usize = 8;

pub struct NetworkProbe {
    pub network: Arc<NetworkManager>,
    pub events: Arc<EventRecorder>,
    pub api_client: Arc<ApiClient>,
    pub reachability: watch::Sender<Option<Reachability>>,
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(
        "pod {0} has the IP address that the node needs to probe the pod network. Delete the pod, \
         so that its replacement gets another address."
    )]
    AddressInUse(String),
    #[error(transparent)]
    Network(#[from] kontiki_network::Error),
}

/// A node, as the control plane describes it to agents.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Member {
    name: String,
    pod_cidr: Cidr,
    ip: Option<Ipv4Addr>,
    /// The control plane sets this only for a node that is ready and whose agent sends probes too.
    answers_probes: bool,
}

#[derive(Debug, Default)]
struct Sample {
    peers: Vec<(Member, Ipv4Addr, Path)>,
    /// Whether any node runs on another machine. Such a node may probe this node even if it is not
    /// known to answer probes itself.
    has_remote_nodes: bool,
}

impl NetworkProbe {
    /// Runs until the agent stops.
    pub async fn run(self) {
        let mut prober = None::<Prober>;
        let mut history = History::default();
        let mut rounds = tokio::time::interval(PERIOD);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            rounds.tick().await;
            let pod_network = self.network.pod_network.as_ref();
            if !pod_network.is_built_in() {
                if let Some(unused) = prober.take() {
                    unused.detach(pod_network);
                    history = History::default();
                }
                // This is no problem, so it gets no event.
                let unknown = Some(Reachability::not_probed("CNI plugins provide the network"));
                self.reachability.send_if_modified(|current| {
                    std::mem::replace(current, unknown.clone()) != unknown
                });
                continue;
            }
            let probed = self.round(&mut prober, &mut history).await;
            let problems = pod_network.problems();
            self.report(match probed {
                Ok(()) => history.verdict(&problems),
                Err(error) => Reachability::not_probed(&error.to_string()),
            });
        }
    }

    async fn round(&self, slot: &mut Option<Prober>, history: &mut History) -> Result<(), Error> {
        let NetworkManager { node, cache, pod_network, .. } = &*self.network;
        let own = cache.get(resources::NODES, "", &node.name).and_then(member);
        let sample = sample(cache, &node.name, |pods| pod_network.path_to(pods));
        let pod_cidr = if sample.has_remote_nodes { own.map(|it| it.pod_cidr) } else { None };
        if let Some(unused) = slot.take_if(|it| Some(it.pod_cidr()) != pod_cidr) {
            unused.detach(pod_network.as_ref());
            *history = History::default();
        }
        let Some(pod_cidr) = pod_cidr else {
            return Ok(());
        };
        let prober = match slot {
            Some(prober) => prober,
            None => {
                ensure_unused(cache, probe::address(pod_cidr))?;
                slot.insert(Prober::new(pod_cidr).await?)
            }
        };
        prober.attach(pod_network.as_ref()).await?;
        // Without a session, the agent does not learn which peers are down.
        if self.api_client.client().is_err() {
            history.forget_suspicions();
            return Ok(());
        }
        let targets = sample.peers.iter();
        let targets: Vec<_> = targets.map(|(peer, ip, _)| (peer.pod_cidr, *ip)).collect();
        let faults = prober.probe(&targets).await?;
        let results = sample.peers.into_iter().zip(faults);
        history.n_extra_rounds = extra_rounds(cache);
        history.record(results.map(|((peer, _, path), fault)| {
            (peer.name, fault.map(|fault| Failure { fault, path }))
        }));
        Ok(())
    }

    /// Publishes the condition if it has changed.
    fn report(&self, new: Reachability) {
        let old = self.reachability.borrow().clone();
        if old.as_ref() == Some(&new) {
            return;
        }
        if new.is_reachable != Some(true) {
            tracing::warn!(reason = new.reason, "{}", new.message);
            let reason = match new.is_reachable {
                Some(_) => "PodNetworkBroken",
                None => "PodNetworkNotProbed",
            };
            self.events.node_warning(reason, &new.message);
        } else if old.is_some_and(|old| old.is_reachable == Some(false)) {
            tracing::info!("{}", new.message);
            self.events.node_normal("PodNetworkRestored", &new.message);
        }
        self.reachability.send_replace(Some(new));
    }
}

/// The rounds by which the setting `node-monitor-grace-period` exceeds its default.
fn extra_rounds(cache: &ObjectCache) -> u32 {
    let settings = parse_settings(cache.list_json(resources::NODE_SETTINGS).values().next());
    let default = parse_settings(None).node_monitor_grace_period;
    let extra = settings.node_monitor_grace_period.saturating_sub(default);
    u32::try_from(extra.as_secs().div_ceil(PERIOD.as_secs())).unwrap_or(u32::MAX)
}

/// An older agent may have given the address of the probes to a pod that still runs.
fn ensure_unused(cache: &ObjectCache, address: Ipv4Addr) -> Result<(), Error> {
    let address = Some(address.to_string());
    for pod in cache.pods().into_values() {
        let status = pod.status.as_ref();
        if status.is_some_and(|it| it.pod_ip == address && !it.phase().is_terminal()) {
            let name = format!("{}/{}", pod.namespace(), pod.name());
            return Err(Error::AddressInUse(name));
        }
    }
    Ok(())
}

/// Chooses the peers to probe by rendezvous hashing. Each node thus has a different sample, which
/// hardly changes when other nodes come and go.
fn sample(cache: &ObjectCache, own: &str, path_to: impl Fn(Cidr) -> Option<Path>) -> Sample {
    let nodes = cache.list_json(resources::NODES).into_iter();
    let mut nodes: Vec<_> = nodes.filter(|((_, name), _)| name != own).collect();
    nodes.sort_by_cached_key(|((_, name), _)| {
        let mut hasher = DefaultHasher::new();
        (own, name).hash(&mut hasher);
        hasher.finish()
    });
    let mut sample = Sample::default();
    for peer in nodes.iter().filter_map(|(_, json)| member(parse(json)?)) {
        let path = path_to(peer.pod_cidr).filter(|path| *path != Path::Local);
        let (Some(ip), Some(path)) = (peer.ip, path) else {
            continue;
        };
        sample.has_remote_nodes = true;
        // The network reports a blocked path itself, as one of its problems.
        if peer.answers_probes && !matches!(path, Path::Blocked(_)) {
            sample.peers.push((peer, ip, path));
        }
        if sample.peers.len() == SAMPLE_NODES {
            break;
        }
    }
    sample
}

/// `None` for a node without an IPv4 pod CIDR.
fn member(node: Node) -> Option<Member> {
    let spec = node.spec?;
    let status = node.status.unwrap_or_default();
    let mut cidrs = spec.pod_cidrs.iter().flatten().chain(&spec.pod_cidr);
    let mut internal = status.addresses.iter().flatten().filter(|it| it.type_ == "InternalIP");
    let mut conditions = status.conditions.iter().flatten();
    Some(Member {
        name: node.metadata.name?,
        pod_cidr: cidrs.find_map(|cidr| cidr.parse().ok())?,
        ip: internal.find_map(|it| it.address.parse().ok()),
        answers_probes: conditions.any(|it| it.type_ == "Ready" && it.status == "True"),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;

    use super::*;
    use crate::testing::change;

    /// Nodes `n0`, `n1` and so on.
    pub(super) fn cluster(n_nodes: u8, answers: impl Fn(u8) -> bool) -> ObjectCache {
        let node = |idx: u8| {
            let name = format!("n{idx}");
            let ready = answers(idx).then(|| json!([{"type": "Ready", "status": "True"}]));
            let address = json!({"type": "InternalIP", "address": format!("192.0.2.{idx}")});
            let node = json!({
                "metadata": {"name": name},
                "spec": {"podCIDR": format!("10.244.{idx}.0/24")},
                "status": {"addresses": [address], "conditions": ready},
            });
            change(resources::NODES, "", &name, &name, &node)
        };
        let cache = ObjectCache::default();
        cache.apply(true, (0..n_nodes).map(node).collect());
        cache
    }

    fn names(cache: &ObjectCache, own: &str) -> BTreeSet<String> {
        let peers = sample(cache, own, |_| Some(Path::Vxlan)).peers;
        peers.into_iter().map(|(peer, ..)| peer.name).collect()
    }

    #[test]
    fn sample_is_bounded_stable_and_differs_between_nodes() {
        let before = cluster(200, |_| true);
        let after = cluster(201, |_| true);
        let own = names(&before, "n0");
        assert_eq!(own.len(), SAMPLE_NODES);
        assert!(own.difference(&names(&after, "n0")).count() <= 1);
        assert_ne!(own, names(&before, "n1"));
    }

    #[test]
    fn only_nodes_on_other_machines_that_answer_probes_are_probed() {
        let cache = cluster(3, |idx| idx != 1);
        assert_eq!(names(&cache, "n0"), BTreeSet::from(["n2".to_owned()]));
        for path in [None, Some(Path::Local)] {
            let sample = sample(&cache, "n0", |_| path);
            assert!(sample.peers.is_empty() && !sample.has_remote_nodes);
        }
        let silent = sample(&cluster(2, |_| false), "n0", |_| Some(Path::Vxlan));
        assert!(silent.peers.is_empty() && silent.has_remote_nodes);
    }

    #[test]
    fn address_of_a_running_pod_is_not_taken() {
        let address = Ipv4Addr::new(10, 244, 1, 254);
        for (phase, is_free) in [("Running", false), ("Succeeded", true)] {
            let pod = json!({"metadata": {"name": "old", "namespace": "d", "uid": "u"},
                "status": {"phase": phase, "podIP": address}});
            let cache = ObjectCache::default();
            cache.apply(true, vec![change(resources::PODS, "d", "old", "u", &pod)]);
            assert_eq!(ensure_unused(&cache, address).is_ok(), is_free);
        }
    }
}
