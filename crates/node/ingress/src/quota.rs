//! Shares a limited resource among clients, so that none of them can take all of it.
//!
//! A fixed limit for each address would have to be low, and would then throttle a load balancer or
//! a NAT gateway. Instead, a client may hold a multiple of what remains free.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;

/// A client may hold this many times the free amount. One client can take three quarters of a
/// quota, and a second one three quarters of the rest.
const MAX_HELD_PER_FREE: u64 = 3;

pub struct Quota {
    capacity: u64,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    total: u64,
    by_client: HashMap<IpAddr, u64>,
}

/// A part of a quota, which is returned when this is dropped.
pub struct Share {
    quota: Arc<Quota>,
    client: Option<IpAddr>,
    amount: u64,
}

/// The limit that keeps a share from growing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exceeded {
    Total,
    Client,
}

impl Quota {
    pub fn new(capacity: u64) -> Arc<Self> {
        Arc::new(Self { capacity, usage: Mutex::default() })
    }

    /// An empty share. Without a `client`, only the total is limited.
    pub fn share(self: &Arc<Self>, client: Option<IpAddr>) -> Share {
        Share { quota: Arc::clone(self), client: client.map(client_key), amount: 0 }
    }

    pub fn used(&self) -> u64 {
        self.usage.lock().total
    }
}

impl Share {
    /// Changes the amount. Reducing it never fails, and keeping it takes no lock.
    pub fn resize(&mut self, amount: u64) -> Result<(), Exceeded> {
        if amount == self.amount {
            return Ok(());
        }
        let mut usage = self.quota.usage.lock();
        let total = usage.total - self.amount + amount;
        let free = self.quota.capacity.checked_sub(total).ok_or(Exceeded::Total)?;
        if let Some(client) = self.client {
            let held = usage.by_client.get(&client).copied().unwrap_or(0) - self.amount + amount;
            if amount > self.amount && held > free * MAX_HELD_PER_FREE {
                return Err(Exceeded::Client);
            }
            match held {
                0 => usage.by_client.remove(&client),
                _ => usage.by_client.insert(client, held),
            };
        }
        usage.total = total;
        self.amount = amount;
        Ok(())
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let _ = self.resize(0);
    }
}

/// The address under which a client is counted. An IPv6 client can choose any address of its /64.
pub fn client_key(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_client_takes_all_of_a_quota() {
        let quota = Quota::new(16);
        let share = |client: &str| quota.share(client.parse().ok());
        let mut greedy = share("2001:db8::1");
        assert_eq!(greedy.resize(13), Err(Exceeded::Client));
        assert_eq!(greedy.resize(12), Ok(()));
        assert_eq!(share("2001:db8::2").resize(1), Err(Exceeded::Client));
        let mut other = share("192.0.2.1");
        assert_eq!(other.resize(3), Ok(()));
        let mut trusted = quota.share(None);
        assert_eq!(trusted.resize(2), Err(Exceeded::Total));
        assert_eq!(trusted.resize(1), Ok(()));
        assert_eq!(greedy.resize(11), Ok(()));
        drop((greedy, other, trusted));
        assert_eq!(quota.used(), 0);
        assert!(quota.usage.lock().by_client.is_empty());
    }
}
