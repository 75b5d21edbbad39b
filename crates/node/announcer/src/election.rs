//! One node's side of the elections that decide which node holds each address on a link. This
//! module does no I/O. The state machine for one address is in `address`.
//!
//! A node that holds or bids for addresses lists them in a periodic message. Other nodes are
//! silent, except that one of them replies when a holder says that it has heard nobody. A holder
//! that keeps asking for replies is *deaf*: it cannot receive, so the other nodes disregard its
//! claims. The holder cannot detect this itself, because the only node on a link hears nothing
//! either.

mod address;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use kontiki_network::linux::virtual_ip::HardwareAddress;
use tokio::time::Instant;

use self::address::{Address, Sender};
use crate::Wanted;
use crate::message::{Claim, Message, Penalty, Priority};

/// How often [`Election::poll`] is to be called.
pub const TICK: Duration = Duration::from_millis(50);
/// The time between two messages of a holder.
pub const INTERVAL: Duration = Duration::from_millis(300);
/// A claim lapses when it has not been repeated for this long.
const TIMEOUT: Duration = Duration::from_millis(1600);
/// The time after which the kernel removes an address that is not renewed. It must not exceed five
/// seconds, because replicas assume that an address with a longer lifetime was added by an
/// administrator.
pub const LIFETIME: Duration = Duration::from_secs(4);
/// How long a holder that leaves waits for a successor.
pub const HANDOVER_TIME: Duration = Duration::from_secs(1);
/// A longer time between two calls means that the process was paused or starved.
const PAUSE: Duration = Duration::from_secs(1);
/// A holder that has heard nobody for this long reports that.
const UNHEARD_AFTER: Duration = Duration::from_secs(5);
/// The most nodes whose requests for a reply are timed at once.
const MAX_ASKERS: usize = 1024;

/// The actions that the node has to take after a poll, in the order of the fields.
#[derive(Debug, Default)]
pub struct Output {
    /// Addresses to add to the link now. All held addresses also need periodic renewal.
    pub add: Vec<IpAddr>,
    pub remove: Vec<IpAddr>,
    pub message: Option<Message>,
    pub announce: Vec<IpAddr>,
    pub probe: Vec<IpAddr>,
}

/// A node or a replica on a link.
#[derive(Debug, Clone, Copy)]
pub struct Identity {
    pub cluster: u64,
    pub node: u64,
    pub hardware_address: HardwareAddress,
}

pub struct Election {
    own: Identity,
    addresses: BTreeMap<IpAddr, Address>,
    called_at: Instant,
    /// When another machine of the cluster was last heard.
    heard_at: Instant,
    resumed_until: Instant,
    isolated_until: Instant,
    sent_at: Option<Instant>,
    sent_claims: Vec<(IpAddr, Claim, Penalty)>,
    /// When to send an extra message as a reply, and which node asked for it.
    reply: Option<(Instant, u64)>,
    /// For each node that keeps asking for a reply, the times of its first and its latest request.
    askers: BTreeMap<u64, (Instant, Instant)>,
}

/// A node's rank for an address, by rendezvous hashing. All releases must agree on it.
fn score(node: u64, address: IpAddr) -> u64 {
    let bits = match address {
        IpAddr::V4(ip) => ip.to_bits().into(),
        IpAddr::V6(ip) => ip.to_bits(),
    };
    [(bits >> 64) as u64, bits as u64].into_iter().fold(node, |hash, word| {
        let hash = (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        (hash ^ hash >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93).rotate_left(29)
    })
}

/// How long a node waits before it bids, so that nodes with a higher score bid first. Each tick has
/// a quarter as many nodes as the next one, so few nodes bid at once even in a large cluster.
fn backoff(score: u64) -> Duration {
    TICK * 5u32.saturating_sub(score.leading_ones() / 2)
}

impl Election {
    pub fn new(own: Identity, now: Instant) -> Self {
        Self {
            own,
            addresses: BTreeMap::new(),
            called_at: now,
            heard_at: now,
            resumed_until: now,
            isolated_until: now,
            sent_at: None,
            sent_claims: Vec::new(),
            reply: None,
            askers: BTreeMap::new(),
        }
    }

    /// Sets the wanted addresses, and whether this node is eligible for each. The caller must
    /// remove addresses that are no longer wanted from the kernel. `unrouted` are the addresses for
    /// which the machine has no default route.
    pub fn set_wanted(
        &mut self,
        wanted: &BTreeMap<IpAddr, Wanted>,
        unrouted: &BTreeSet<IpAddr>,
        now: Instant,
    ) {
        self.addresses.retain(|ip, _| wanted.contains_key(ip));
        for (&ip, &Wanted { is_eligible, is_stale, is_degraded, is_cut_off, is_draining }) in wanted
        {
            let lacks_route = unrouted.contains(&ip);
            let address = self.addresses.entry(ip).or_insert_with(|| Address::new(ip, now));
            address.is_eligible = is_eligible;
            address.penalty =
                Penalty { is_cut_off, is_stale, is_degraded, lacks_route, is_draining };
        }
    }

    /// Resumes holding an address that the kernel still has with this node's mark.
    pub fn adopt(&mut self, ip: IpAddr, now: Instant) {
        if self.addresses.get_mut(&ip).is_some_and(|address| address.adopt(now)) {
            self.resumed_until = now + TIMEOUT;
        }
    }

    pub fn held(&self) -> impl Iterator<Item = IpAddr> {
        self.addresses.iter().filter(|(_, it)| it.is_held()).map(|(ip, _)| *ip)
    }

    /// Whether no other machine of the cluster is heard. Only a holder can tell, because nodes
    /// without an address are silent unless a holder asks.
    pub fn hears_nobody(&self, now: Instant) -> bool {
        now - self.heard_at > UNHEARD_AFTER
    }

    /// The addresses that a machine outside the cluster uses.
    pub fn foreign_users(&self, now: Instant) -> impl Iterator<Item = (IpAddr, HardwareAddress)> {
        self.addresses.iter().filter_map(move |(ip, it)| Some((*ip, it.foreign_user(now)?)))
    }

    fn priority(&self, now: Instant) -> Priority {
        if now < self.resumed_until {
            Priority::Resumed
        } else if now < self.isolated_until {
            Priority::Isolated
        } else {
            Priority::Connected
        }
    }

    fn advance(&mut self, now: Instant) {
        let gap = now - std::mem::replace(&mut self.called_at, now);
        if gap > PAUSE {
            self.resumed_until = now + TIMEOUT;
            self.askers.clear();
            self.addresses.values_mut().for_each(|address| address.resume(gap, now));
        }
        if now - self.heard_at > TIMEOUT {
            self.isolated_until = now + TIMEOUT;
        }
    }

    /// Records that a machine has used an address in ARP or neighbour discovery.
    pub fn observe_user(&mut self, ip: IpAddr, user: HardwareAddress, now: Instant) {
        if let Some(address) = self.addresses.get_mut(&ip) {
            address.observe_user(user, now);
        }
    }

    pub fn receive(&mut self, from: HardwareAddress, message: &Message, now: Instant) {
        let is_local = from == self.own.hardware_address;
        // Ignore other clusters and this node's own messages, including those from a process that
        // this process replaces.
        if message.cluster != self.own.cluster || (is_local && message.node == self.own.node) {
            return;
        }
        self.advance(now);
        if !is_local {
            self.heard_at = now;
            self.reply.take_if(|(at, asker)| *asker != message.node && *at > now);
        }
        let wants_reply = message.wants_reply && !is_local;
        let is_asking = wants_reply && message.priority != Priority::Replica;
        let sender = Sender {
            identity: Identity { hardware_address: from, node: message.node, ..self.own },
            priority: message.priority,
            is_local,
            is_asking,
            is_deaf: self.has_asked_in_vain(message.node, is_asking, now),
        };
        let priority = self.priority(now);
        for &(ip, claim, penalty) in &message.claims {
            let Some(address) = self.addresses.get_mut(&ip) else {
                continue;
            };
            if address.receive(claim, penalty, &sender, (self.own, priority), now) {
                self.reply = Some((now, message.node));
            } else if wants_reply && self.reply.is_none() {
                self.reply = Some((now + backoff(score(self.own.node, ip)), message.node));
            }
        }
    }

    fn has_asked_in_vain(&mut self, node: u64, is_asking: bool, now: Instant) -> bool {
        if !is_asking {
            self.askers.remove(&node);
            return false;
        }
        if self.askers.len() >= MAX_ASKERS && !self.askers.contains_key(&node) {
            return false;
        }
        let (first, last) = self.askers.entry(node).or_insert((now, now));
        *last = now;
        now - *first > TIMEOUT
    }

    pub fn poll(&mut self, now: Instant) -> Output {
        self.advance(now);
        self.askers.retain(|_, (_, last)| now - *last < TIMEOUT);
        let mut output = Output::default();
        for address in self.addresses.values_mut() {
            address.poll(self.own.node, now, &mut output);
        }
        let claims: Vec<_> = self
            .addresses
            .iter()
            .filter_map(|(ip, it)| Some((*ip, it.claim()?, it.penalty)))
            .collect();
        let is_due =
            claims != self.sent_claims || self.sent_at.is_none_or(|at| now >= at + INTERVAL);
        if (is_due && !claims.is_empty()) || self.reply.is_some_and(|(at, _)| now >= at) {
            self.sent_at = Some(now);
            self.reply = None;
            output.message = Some(Message {
                cluster: self.own.cluster,
                node: self.own.node,
                priority: self.priority(now),
                wants_reply: now - self.heard_at > 2 * INTERVAL,
                claims: claims.clone(),
            });
        }
        self.sent_claims = claims;
        output
    }
}
