//! Pings the other nodes (peers) that have an external address. From the replies, the `nat` module
//! decides whether the tunnel to a peer uses the peer's internal or external address.
//!
//! Pings are sent in rounds. Each call of `Endpoints::probe` reads the replies to the previous
//! round, and sends the next round.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use crate::linux::probe::{Pinger, bridge_address};
use crate::nat::{Answers, Endpoint, Search};
use crate::{Cidr, ExternalAddress, NodeNetwork, Result};

/// The maximum number of peers to ping in one round, so that all replies fit in a socket's buffer.
const MAX_PINGED: usize = 64;

#[derive(Default)]
pub struct Endpoints {
    /// The peers that have an external address, by their pod CIDR.
    peers: BTreeMap<Cidr, Candidate>,
    /// The round whose replies are awaited.
    round: Option<Round>,
    n_rounds: u64,
}

struct Candidate {
    external: ExternalAddress,
    search: Search,
    /// The peer's external address, if the last configuration used it for the tunnel.
    applied: Option<Ipv4Addr>,
    last_round: u64,
}

struct Round {
    from_bridge: Pinger,
    from_machine: Pinger,
    /// The pod CIDR and the internal address of each peer.
    peers: Vec<(Cidr, Ipv4Addr)>,
}

impl Candidate {
    fn chosen(&self) -> Option<Ipv4Addr> {
        (self.search.endpoint == Endpoint::External).then_some(self.external.ip)
    }
}

impl Endpoints {
    pub fn set(&mut self, externals: BTreeMap<Cidr, ExternalAddress>) {
        // Keep a peer that no longer has an external address until its tunnel has been switched
        // back to the internal address.
        self.peers.retain(|pods, it| externals.contains_key(pods) || it.applied.is_some());
        for (pods, candidate) in &mut self.peers {
            if !externals.contains_key(pods) {
                candidate.search = Search::default();
                candidate.external.is_ready = false;
            }
        }
        for (pods, external) in externals {
            let new =
                Candidate { external, search: Search::default(), applied: None, last_round: 0 };
            self.peers.entry(pods).or_insert(new).external = external;
        }
    }

    pub fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    /// Keeps using the external addresses that the kernel's tunnels already point to, so that
    /// restarting the agent does not interrupt traffic.
    pub fn adopt(&mut self, in_use: &BTreeSet<Ipv4Addr>) {
        for candidate in self.peers.values_mut().filter(|it| in_use.contains(&it.external.ip)) {
            candidate.search = Search::external();
        }
    }

    /// Returns a copy of `network` in which the address of each peer is the one that its tunnel
    /// should use.
    pub fn apply(&mut self, network: &NodeNetwork) -> NodeNetwork {
        self.peers.values_mut().for_each(|candidate| candidate.applied = candidate.chosen());
        let mut network = network.clone();
        for peer in network.peers.iter_mut().filter(|it| it.node_ip != network.node_ip) {
            let external = self.peers.get(&peer.pod_cidr).and_then(Candidate::chosen);
            peer.node_ip = external.unwrap_or(peer.node_ip);
        }
        network
    }

    /// Evaluates the last round of pings, and begins the next. Returns whether a tunnel has to be
    /// changed.
    pub fn probe(&mut self, network: &NodeNetwork) -> bool {
        if let Some(round) = self.round.take() {
            self.evaluate(&round, network.pod_cidr);
        }
        self.round = self.send(network).unwrap_or_else(|error| {
            tracing::debug!(%error, "failed to ping the nodes that have external addresses");
            None
        });
        self.peers.values().any(|candidate| candidate.applied != candidate.chosen())
    }

    fn evaluate(&mut self, round: &Round, own_pods: Cidr) {
        let bridges = round.from_bridge.take_replies();
        let machines = round.from_machine.take_replies();
        for &(pods, internal) in &round.peers {
            let Some(candidate) = self.peers.get_mut(&pods) else {
                continue;
            };
            let answers = Answers {
                tunnel: bridges.contains(&bridge_address(pods)),
                internal: machines.contains(&internal),
            };
            candidate.search.record(answers, candidate.external.is_ready, own_pods < pods);
            if candidate.applied != candidate.chosen() {
                let address = candidate.chosen().unwrap_or(internal);
                tracing::info!(
                    %pods,
                    %address,
                    "switching the tunnel to another address of a node"
                );
            }
        }
    }

    /// Pings the peers whose tunnel address may still change, starting with the peers that were
    /// pinged longest ago. Returns `None` if there are no such peers.
    fn send(&mut self, network: &NodeNetwork) -> Result<Option<Round>> {
        let mut due: Vec<_> = (network.remote_peers())
            .filter_map(|peer| Some((self.peers.get(&peer.pod_cidr)?, peer)))
            .filter(|(it, _)| it.search.endpoint != Endpoint::Private && it.applied == it.chosen())
            .map(|(candidate, peer)| (candidate.last_round, (peer.pod_cidr, peer.node_ip)))
            .collect();
        if due.is_empty() {
            return Ok(None);
        }
        due.sort_unstable();
        let round = Round {
            from_bridge: Pinger::new(bridge_address(network.pod_cidr))?,
            from_machine: Pinger::new(Ipv4Addr::UNSPECIFIED)?,
            peers: due.into_iter().take(MAX_PINGED).map(|(_, peer)| peer).collect(),
        };
        self.n_rounds += 1;
        for &(pods, internal) in &round.peers {
            round.from_bridge.send(bridge_address(pods));
            round.from_machine.send(internal);
            self.peers.entry(pods).and_modify(|it| it.last_round = self.n_rounds);
        }
        Ok(Some(round))
    }
}
