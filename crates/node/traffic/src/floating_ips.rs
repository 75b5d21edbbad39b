//! Keeps floating IPs on the loopback interface, so that the machine accepts their packets.
//!
//! Every node with a `floating-ip-hook` does this, not only the node to which the address is
//! currently routed. The provider decides where the packets go, so any machine that gets them
//! during or after a move can serve them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use kontiki_network::linux::virtual_ip::{Leases, Owner};
use kontiki_network::node_hash;
use tokio::time::Instant;

use crate::Options;

/// Linux gives the loopback interface this index in every network namespace.
const LOOPBACK_INDEX: u32 = 1;
/// The kernel removes an address this long after its last renewal. A killed process therefore
/// leaves nothing behind, and a restart does not interrupt traffic.
const LIFETIME: Duration = Duration::from_secs(60);
const RENEWAL_PERIOD: Duration = Duration::from_secs(10);

pub(crate) struct FloatingIps {
    /// A tag that is attached to each added address. It keeps agents from mistaking a floating IP
    /// for one of the machine's own addresses.
    owner: Owner,
    wanted: BTreeSet<IpAddr>,
    added: BTreeSet<IpAddr>,
    /// `None` if a renewal is due at once.
    renewed_at: Option<Instant>,
    /// An error message for each address that could not be added.
    pub problems: BTreeMap<IpAddr, String>,
}

impl FloatingIps {
    pub fn new(options: &Options) -> Self {
        let hash = u32::from_str_radix(&node_hash(&options.cluster_id, &options.node_name), 16);
        Self {
            owner: hash.ok().and_then(Owner::new).unwrap_or(Owner::MIN),
            wanted: BTreeSet::new(),
            added: BTreeSet::new(),
            renewed_at: None,
            problems: BTreeMap::new(),
        }
    }

    pub fn set(&mut self, wanted: BTreeSet<IpAddr>) {
        self.wanted = wanted;
        self.renewed_at = None;
    }

    /// Adds, renews and removes addresses if that is due.
    pub async fn renew(&mut self) {
        if self.renewed_at.is_some_and(|at| at.elapsed() < RENEWAL_PERIOD) {
            return;
        }
        self.renewed_at = Some(Instant::now());
        self.problems.clear();
        if self.wanted.is_empty() && self.added.is_empty() {
            return;
        }
        let problem = |address: IpAddr, error: &kontiki_network::Error| {
            (
                address,
                format!("the node cannot receive traffic at the floating IP {address}: {error}"),
            )
        };
        let leases = match Leases::read().await {
            Ok(leases) => leases,
            Err(error) => {
                self.problems.extend(self.wanted.iter().map(|it| problem(*it, &error)));
                return;
            }
        };
        for &address in self.added.difference(&self.wanted) {
            if let Err(error) = leases.release(address, Some(self.owner)).await {
                tracing::warn!(
                    %address,
                    %error,
                    "failed to remove a floating IP. The address will expire by itself."
                );
            }
        }
        self.added.clone_from(&self.wanted);
        for &address in &self.wanted {
            let held = leases.hold(LOOPBACK_INDEX, address, LIFETIME, self.owner).await;
            self.problems.extend(held.err().map(|error| problem(address, &error)));
        }
    }

    pub async fn release(&mut self) {
        self.set(BTreeSet::new());
        self.renew().await;
    }
}
