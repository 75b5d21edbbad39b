//! Coordinates a replica that holds the API's virtual IP with the nodes. Nodes may want the same
//! address, because it can also be in the load balancer pool.
//!
//! A replica takes no part in the nodes' election. The leader chooses the replica, and a replica's
//! claim beats any node's claim.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::retry::Policy;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_network::Result;
use kontiki_network::linux::virtual_ip::{Broadcasts, HardwareAddress, VirtualIp};
use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::election::{HANDOVER_TIME, INTERVAL, TICK};
use crate::message::{Claim, Message, Penalty, Priority, id};

/// How long a node is remembered. Its kernel answers for a few seconds after its last claim.
const HOLDER_TTL: Duration = Duration::from_secs(12);
/// The most machines that are remembered as holders.
const MAX_HOLDERS: usize = 64;

/// Tells nodes when this replica holds the virtual IP, and knows which of them do.
pub struct ReplicaClaim {
    state: Arc<Mutex<State>>,
    /// Repeats the claim while the replica waits for a quorum, so that an election moves nothing.
    task: JoinHandle<()>,
}

struct State {
    cluster: u64,
    ip: IpAddr,
    broadcasts: Broadcasts,
    /// When the replica will lose the address; `None` if it does not claim it.
    held_until: Option<Instant>,
    /// When a node was last heard.
    heard_at: Option<Instant>,
    /// When each machine's node last said that it has the address.
    holders: BTreeMap<HardwareAddress, Instant>,
}

impl State {
    fn receive(&mut self) {
        let now = Instant::now();
        self.holders.retain(|_, at| now - *at < HOLDER_TTL);
        let received = self.broadcasts.receive(|from, bytes| {
            let is_of_node =
                |it: &Message| it.cluster == self.cluster && it.priority != Priority::Replica;
            let Some(message) = Message::decode(bytes).filter(is_of_node) else {
                return;
            };
            self.heard_at = Some(now);
            if message.claims.iter().any(|it| (it.0, it.1) == (self.ip, Claim::Holding))
                && (self.holders.len() < MAX_HOLDERS || self.holders.contains_key(&from))
            {
                self.holders.insert(from, now);
            }
        });
        if let Err(error) = received {
            tracing::debug!(%error, "failed to listen for nodes that hold the virtual IP");
        }
    }

    fn has_heard_within(&self, time: Duration) -> bool {
        self.heard_at.is_some_and(|at| at.elapsed() < time)
    }

    fn send(&self) {
        let now = Instant::now();
        let Some(until) = self.held_until.filter(|until| now < *until) else {
            return;
        };
        // A replica that cannot renew the address calls for a successor before it expires.
        let is_leaving = until - now <= HANDOVER_TIME + INTERVAL;
        let claim = if is_leaving { Claim::Leaving } else { Claim::Holding };
        let message = Message {
            cluster: self.cluster,
            node: 0,
            priority: Priority::Replica,
            wants_reply: !self.has_heard_within(HOLDER_TTL / 2),
            claims: vec![(self.ip, claim, Penalty::NONE)],
        };
        if let Err(error) = message.encode().iter().try_for_each(|it| self.broadcasts.send(it)) {
            tracing::debug!(%error, "failed to tell nodes about the virtual IP");
        }
    }
}

impl ReplicaClaim {
    pub fn open(cluster_id: &str, virtual_ip: &VirtualIp) -> Result<Self> {
        let state = Arc::new(Mutex::new(State {
            cluster: id(cluster_id),
            ip: virtual_ip.address(),
            broadcasts: Broadcasts::open(virtual_ip.link())?,
            held_until: None,
            heard_at: None,
            holders: BTreeMap::new(),
        }));
        let shared = state.clone();
        let task = spawn(TaskKind::Network, async move {
            loop {
                sleep(INTERVAL).await;
                shared.lock().receive();
                shared.lock().send();
            }
        });
        Ok(Self { state, task })
    }

    /// Whether a node of this cluster on that machine has recently held the address.
    pub fn is_node(&self, machine: HardwareAddress) -> bool {
        let mut state = self.state.lock();
        state.receive();
        state.holders.contains_key(&machine)
    }

    /// Makes nodes give way. Call it after each renewal of the address, with its lifetime.
    pub fn hold(&self, lifetime: Duration) {
        let mut state = self.state.lock();
        state.held_until = Some(Instant::now() + lifetime);
        state.send();
    }

    /// Ends the claim quietly, which gives another replica time to take over before a node does.
    pub fn withdraw(&self) {
        self.state.lock().held_until = None;
    }

    /// Ends the claim, and waits up to a second for a node to take the address, if there are nodes.
    /// Release the address afterwards.
    pub async fn hand_over(&self) {
        let start = Instant::now();
        {
            let mut state = self.state.lock();
            state.receive();
            if state.held_until.take().is_none() || !state.has_heard_within(HOLDER_TTL) {
                return;
            }
            state.held_until = Some(start + HANDOVER_TIME);
            state.send();
        }
        let mut attempts = Policy::within(HANDOVER_TIME, TICK).start();
        while attempts.next().await {
            let mut state = self.state.lock();
            state.receive();
            if state.holders.values().any(|at| *at > start + TICK) {
                break;
            }
        }
        self.withdraw();
    }
}

impl Drop for ReplicaClaim {
    fn drop(&mut self) {
        self.task.abort();
    }
}
