//! Limits the *unrouted* connections of a port. These have not matched a route yet, and so count
//! against no namespace.
//!
//! Unrouted connections may take three quarters of the capacity that routed connections leave.
//! Beyond that, a new connection evicts the oldest unrouted connection of the client that has the
//! most such connections. Refusing the new connection instead would let an attacker lock out all
//! clients, by connecting from many addresses and sending nothing.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use kontiki_base::fair_quota::{Exceeded, Quota, Share};
use parking_lot::Mutex;
use tokio::task::AbortHandle;

use crate::metrics::count_refusal;

/// There may be up to this many unrouted connections for each free slot of the port.
const MULTIPLE_OF_FREE: u64 = 3;

/// Who has opened a connection. Connections are grouped by holder to choose which one to evict.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Holder {
    /// Any of a namespace's pods on this node.
    Namespace(Arc<str>),
    Client(IpAddr),
}

pub struct Unrouted {
    capacity: u64,
    /// The quota for all connections of the port, routed or not.
    quota: Arc<Quota>,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    next_id: u64,
    len: u64,
    /// The connections of each holder, by id. Older connections have lower ids.
    by_holder: HashMap<Holder, BTreeMap<u64, Entry>>,
    /// The holders, sorted by their number of connections, and then by the age of their oldest
    /// connection. The last holder is the next to lose a connection.
    ranking: BTreeSet<(usize, Reverse<u64>, Holder)>,
}

struct Entry {
    share: Share,
    /// `None` until the connection's task has been started.
    task: Option<AbortHandle>,
}

/// Identifies an unrouted connection.
#[derive(Clone)]
pub struct Key {
    holder: Holder,
    id: u64,
}

/// A connection's entry in the table of unrouted connections. Dropping the ticket removes the
/// entry.
pub struct Ticket {
    unrouted: Arc<Unrouted>,
    pub key: Key,
}

impl Unrouted {
    /// `capacity` is the number of all connections that the port may have.
    pub fn new(capacity: u64) -> Arc<Self> {
        Arc::new(Self { capacity, quota: Quota::new(capacity), table: Mutex::default() })
    }

    /// Adds a new connection, and evicts other unrouted connections if there is no room. The
    /// quota's per-client limit applies to `client`.
    pub fn admit(
        self: &Arc<Self>,
        holder: Holder,
        client: Option<IpAddr>,
    ) -> Result<Ticket, Exceeded> {
        while let Some(evicted) = self.take_excess() {
            count_refusal("evicted");
            evicted.task.inspect(AbortHandle::abort);
        }
        let mut share = self.quota.share(client);
        share.resize(1)?;
        let mut table = self.table.lock();
        let key = Key { holder, id: table.next_id };
        table.next_id += 1;
        table.edit(&key.holder, |entries| entries.insert(key.id, Entry { share, task: None }));
        Ok(Ticket { unrouted: Arc::clone(self), key })
    }

    /// Sets the task to abort if the connection is evicted. Another thread may evict the connection
    /// before this call. The connection then gets no route, and ends at its first request or its
    /// timeout.
    pub fn set_task(&self, key: &Key, task: AbortHandle) {
        if let Some(entry) = self.table.lock().get_mut(key) {
            entry.task = Some(task);
        }
    }

    /// Removes and returns the next connection to evict. Returns `None` if there is already room
    /// for a new connection.
    fn take_excess(&self) -> Option<Entry> {
        let mut table = self.table.lock();
        let free_afterwards = self.capacity.saturating_sub(self.quota.used() + 1);
        if table.len < MULTIPLE_OF_FREE * free_afterwards {
            return None;
        }
        let (_, Reverse(id), holder) = table.ranking.last()?.clone();
        table.remove(&Key { holder, id })
    }
}

impl Table {
    fn get_mut(&mut self, key: &Key) -> Option<&mut Entry> {
        self.by_holder.get_mut(&key.holder)?.get_mut(&key.id)
    }

    fn remove(&mut self, key: &Key) -> Option<Entry> {
        self.get_mut(key)?;
        self.edit(&key.holder, |entries| entries.remove(&key.id))
    }

    /// Changes a holder's connections, and updates `len` and `ranking`.
    fn edit<T>(
        &mut self,
        holder: &Holder,
        change: impl FnOnce(&mut BTreeMap<u64, Entry>) -> T,
    ) -> T {
        let rank = |entries: &BTreeMap<u64, Entry>| {
            Some((entries.len(), Reverse(*entries.keys().next()?), holder.clone()))
        };
        let entries = self.by_holder.entry(holder.clone()).or_default();
        if let Some(old) = rank(entries) {
            self.ranking.remove(&old);
        }
        self.len -= entries.len() as u64;
        let result = change(entries);
        self.len += entries.len() as u64;
        if let Some(new) = rank(entries) {
            self.ranking.insert(new);
        } else {
            self.by_holder.remove(holder);
        }
        result
    }
}

impl Ticket {
    /// Moves the connection's share of the quota to a namespace, and returns the share. The
    /// connection can then no longer be evicted. Returns `None` if it has been evicted already.
    pub fn take_share(&self, namespace: &str) -> Option<Result<Share, Exceeded>> {
        let mut table = self.unrouted.table.lock();
        if let Err(exceeded) = table.get_mut(&self.key)?.share.move_to(namespace) {
            return Some(Err(exceeded));
        }
        table.remove(&self.key).map(|entry| Ok(entry.share))
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.unrouted.table.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_connection_is_evicted_among_equal_holders_and_nothing_is_left_behind() {
        let unrouted = Unrouted::new(16);
        let admit = |host: u8| unrouted.admit(Holder::Client([192, 0, 2, host].into()), None);
        let tickets: Vec<Ticket> = (0..14).rev().map(|host| admit(host).unwrap()).collect();
        let is_evicted = |idx: usize| tickets[idx].take_share("d").is_none();
        assert_eq!([0, 1, 2, 13].map(is_evicted), [true, true, false, false]);
        drop(tickets);
        let table = unrouted.table.lock();
        assert!(table.by_holder.is_empty() && table.ranking.is_empty());
        assert_eq!((table.len, unrouted.quota.used()), (0, 0));
    }
}
