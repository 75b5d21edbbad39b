//! Divides a limited resource fairly among DNS clients.
//!
//! A client may hold only as much as it leaves free. One client thus gets at most half, the next
//! one a quarter, and a client that needs little is still served. The pods of a namespace together
//! get at most three quarters of what the others leave.

use std::net::IpAddr;
use std::sync::Arc;

use kontiki_base::fair_quota::{Limits, Quota, Share};

const LIMITS: Limits = Limits { client: 1, namespace: 3, counts_growth_as_free: true };

pub struct Client {
    pub ip: IpAddr,
    /// The client's namespace, if the client is known to be a pod on this node.
    pub namespace: Option<Arc<str>>,
}

#[derive(Clone)]
pub struct Shares(Arc<Quota>);

impl Shares {
    pub fn new(capacity: usize) -> Self {
        Self(Quota::with_limits(capacity as u64, LIMITS))
    }

    /// Takes one unit of the resource, which is returned on drop.
    pub fn acquire(&self, client: Client) -> Option<Share> {
        let mut share = self.0.share(Some(client.ip));
        if let Some(namespace) = client.namespace {
            share = share.of_shared(namespace);
        }
        share.resize(1).is_ok().then_some(share)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(host: u8, namespace: Option<&str>) -> Client {
        Client { ip: [10, 244, 1, host].into(), namespace: namespace.map(Arc::from) }
    }

    #[test]
    fn pods_of_one_namespace_leave_room_for_another() {
        let shares = Shares::new(64);
        let held = [("red", 0..100), ("blue", 100..200)].map(|(namespace, hosts)| {
            Vec::from_iter(hosts.filter_map(|host| shares.acquire(client(host, Some(namespace)))))
        });
        assert_eq!(held.each_ref().map(Vec::len), [48, 12]);
        drop(held);
        assert_eq!(shares.0.used(), 0);
    }

    #[test]
    fn greedy_clients_leave_room_for_others() {
        let shares = Shares::new(64);
        let take_all = |host: u8| -> Vec<Share> {
            std::iter::from_fn(|| shares.acquire(client(host, None))).collect()
        };
        let held = [2, 3, 4].map(take_all);
        assert_eq!(held.each_ref().map(Vec::len), [32, 16, 8]);
        drop(held);
        assert_eq!(shares.0.used(), 0);
        assert_eq!(take_all(5).len(), 32);
    }
}
