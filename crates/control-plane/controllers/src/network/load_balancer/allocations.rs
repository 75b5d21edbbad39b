//! The ConfigMap in which the allocator of load balancer addresses remembers which Service or
//! Gateway has had which address. If an administrator removes addresses from the pool by mistake
//! and restores them, each object gets its old address back.
//!
//! The ConfigMap also lists the objects that were refused an address, for the cluster's health
//! checks. Nodes do not receive it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use kontiki_apimachinery::json::lenient::text;
use kontiki_base::resources::{CONFIG_MAPS, INGRESSES, SERVICES};
use kontiki_findings::addresses::{ALLOCATIONS, REFUSALS_FIELD, Refusal};
use kontiki_routes::gateway::GATEWAYS;
use kontiki_settings::NAMESPACE;
use kontiki_state::{Key, Snapshot};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::allocator::{Allocator, Request};
use super::record::store;
use super::{LOAD_BALANCER, TYPE};
use crate::framework::prelude::*;

const OWNERS_FIELD: &str = "owners.json";
/// The maximum number of remembered addresses, which is twice the number that can be in use. This
/// many addresses and `MAX_REFUSALS` refusals fit into one ConfigMap.
const MAX_OWNERS: usize = 8192;
const MAX_REFUSALS: usize = 256;
/// How long an object can still get back an address that it has lost. Within this time, the object
/// gives up its new address if the old address becomes available. Later it keeps the new address,
/// which clients probably use by then.
const RETURN_MS: u64 = 3_600_000;

/// The UID of the object that owns an address, and the time at which the object lost the address,
/// if it has. The UID is empty for the shared address of the Ingresses.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Owner(String, Option<u64>);

#[derive(Debug, Default)]
pub(super) struct Allocations {
    owners: BTreeMap<IpAddr, Owner>,
    pub refusals: Vec<Refusal>,
}

pub(super) fn allocations_key() -> Key {
    Key::new(CONFIG_MAPS, NAMESPACE, ALLOCATIONS)
}

impl Owner {
    fn has_lost_lately(&self, now_ms: u64) -> bool {
        self.1.is_some_and(|lost_ms| lost_ms > 0 && now_ms.saturating_sub(lost_ms) < RETURN_MS)
    }
}

impl Allocations {
    /// Reads the ConfigMap, and drops the owners that have been deleted. A damaged ConfigMap counts
    /// as empty.
    pub(super) fn read(snapshot: &Snapshot) -> Self {
        let stored = snapshot.get(&allocations_key()).map(|it| it.value()).unwrap_or_default();
        let mut owners: BTreeMap<IpAddr, Owner> =
            serde_json::from_str(text(&stored["data"][OWNERS_FIELD])).unwrap_or_default();
        let services = snapshot.by_field(SERVICES, TYPE, LOAD_BALANCER);
        let objects = services.into_iter().chain(snapshot.list(GATEWAYS, None, None));
        let mut uids: BTreeSet<String> = objects.map(|it| it.header.uid.to_string()).collect();
        uids.extend((snapshot.count(INGRESSES) + snapshot.count(GATEWAYS) > 0).then(String::new));
        owners.retain(|_, Owner(uid, _)| uids.contains(uid));
        Self { owners, refusals: Vec::new() }
    }

    /// Tells each request which addresses its object has had (`former`), and which of them it has
    /// lost within `RETURN_MS` (`lost_lately`).
    pub(super) fn recall(&self, requests: &mut [&mut Request], now_ms: u64) {
        let mut by_uid = BTreeMap::<&str, Vec<_>>::new();
        for (address, owner) in &self.owners {
            by_uid.entry(&owner.0).or_default().push((*address, owner));
        }
        for request in requests {
            let mut had = by_uid.remove(request.uid()).unwrap_or_default();
            had.sort_by_key(|(_, Owner(_, lost_ms))| Reverse(lost_ms.unwrap_or(u64::MAX)));
            request.former = had.iter().map(|(address, _)| *address).collect();
            // If the object has lost several addresses in a row, it prefers the one that it lost
            // first.
            let lately = had.iter().rev().filter(|(_, owner)| owner.has_lost_lately(now_ms));
            request.lost_lately = lately.map(|(address, _)| *address).collect();
        }
    }

    /// Records the addresses that have been assigned to the requests.
    pub(super) fn update(&mut self, requests: &[&mut Request], pool: &Allocator<'_>, now_ms: u64) {
        let mut assigned = BTreeMap::<IpAddr, &Request>::new();
        // Has an entry for each UID and IP family that was assigned an address. The value says
        // whether the object has returned to an address that it had lost.
        let mut served = BTreeMap::<(&str, bool), bool>::new();
        for request in requests {
            for &address in request.assigned.iter().filter(|it| pool.is_exclusive(**it)) {
                assigned.entry(address).or_insert(request);
                let has_returned = request.lost_lately.contains(&address);
                served.insert((request.uid(), address.is_ipv6()), has_returned);
            }
        }
        let mut owners = BTreeMap::new();
        for (address, Owner(uid, lost_ms)) in &self.owners {
            let lost_ms = match served.get(&(uid.as_str(), address.is_ipv6())) {
                // This address is in the pool, but its owner was assigned a different address. The
                // owner evidently no longer wants this address, so forget it.
                Some(_) if pool.is_exclusive(*address) => continue,
                // The owner has returned to its original address. This address was a temporary
                // replacement, so it must not count as recently lost.
                Some(true) => 0,
                _ => lost_ms.unwrap_or(now_ms),
            };
            owners.insert(*address, Owner(uid.clone(), Some(lost_ms)));
        }
        for (address, request) in assigned {
            // When an object gets a lost address back, keep the time of the loss until the object's
            // status shows the address. If the status update fails, the next reconciliation must
            // still prefer this address.
            let is_returning =
                request.lost_lately.contains(&address) && !request.current.contains(&address);
            let lost_ms =
                if is_returning { self.owners.get(&address).and_then(|it| it.1) } else { None };
            owners.insert(address, Owner(request.uid().to_owned(), lost_ms));
        }
        self.owners = owners;
        self.forget_excess();
    }

    /// Enforces `MAX_OWNERS` by forgetting the addresses that were lost longest ago.
    fn forget_excess(&mut self) {
        let Some(n_excess) = self.owners.len().checked_sub(MAX_OWNERS) else {
            return;
        };
        let mut by_age =
            Vec::from_iter(self.owners.iter().map(|(ip, it)| (it.1.unwrap_or(u64::MAX), *ip)));
        by_age.sort_unstable();
        for (_, address) in &by_age[..n_excess] {
            self.owners.remove(address);
        }
    }

    /// Writes the ConfigMap, or deletes it if there is nothing to record.
    pub(super) fn write(mut self, snapshot: &Snapshot, plan: &mut Plan) {
        self.refusals.truncate(MAX_REFUSALS);
        let data = (!self.owners.is_empty() || !self.refusals.is_empty()).then(|| {
            json!({
                OWNERS_FIELD: to_value(&self.owners).to_string(),
                REFUSALS_FIELD: to_value(&self.refusals).to_string(),
            })
        });
        store(snapshot, &allocations_key(), data, plan);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_that_were_lost_first_are_forgotten_first() {
        let address = |n: usize| IpAddr::from((n as u32).to_be_bytes());
        let owner = |n: usize| (address(n), Owner("u".into(), (n > 0).then_some(n as u64)));
        let owners = (0..=MAX_OWNERS).map(owner).collect();
        let mut allocations = Allocations { owners, ..Allocations::default() };
        allocations.forget_excess();
        assert_eq!(allocations.owners.len(), MAX_OWNERS);
        assert!(!allocations.owners.contains_key(&address(1)));
    }
}
