//! Divides a limited resource among clients: each may hold as much as it leaves free. One client
//! thus gets half at most, the next one a quarter, and a modest one is still served.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

#[derive(Clone)]
pub struct Shares(Arc<Mutex<Counts>>);

struct Counts {
    n_free: usize,
    by_client: HashMap<IpAddr, usize>,
}

/// One unit of the resource, which is returned on drop.
pub struct Share {
    shares: Shares,
    client: IpAddr,
}

impl Shares {
    pub fn new(capacity: usize) -> Self {
        Self(Arc::new(Mutex::new(Counts { n_free: capacity, by_client: HashMap::new() })))
    }

    pub fn acquire(&self, client: IpAddr) -> Option<Share> {
        let mut counts = self.0.lock();
        let n_held = counts.by_client.get(&client).copied().unwrap_or(0);
        if n_held >= counts.n_free {
            return None;
        }
        counts.n_free -= 1;
        counts.by_client.insert(client, n_held + 1);
        Some(Share { shares: self.clone(), client })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut counts = self.shares.0.lock();
        counts.n_free += 1;
        if let Some(n_held @ 2..) = counts.by_client.remove(&self.client) {
            counts.by_client.insert(self.client, n_held - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greedy_clients_leave_room_for_others() {
        let shares = Shares::new(64);
        let take_all = |host: u8| -> Vec<Share> {
            std::iter::from_fn(|| shares.acquire([10, 244, 1, host].into())).collect()
        };
        let held = [2, 3, 4].map(take_all);
        assert_eq!(held.each_ref().map(Vec::len), [32, 16, 8]);
        drop(held);
        assert!(shares.0.lock().by_client.is_empty());
        assert_eq!(take_all(5).len(), 32);
    }
}
