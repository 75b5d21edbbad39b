//! Shares a limited resource among clients and namespaces, so that none can take all of it.
//!
//! A fixed limit per client address would have to be low, and would then throttle a load balancer
//! or a NAT gateway. Instead, the limit of a client is a multiple of the amount that is still free,
//! so the limit shrinks as the resource fills up.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;

/// How much of a quota one client or one namespace may hold, as multiples of the free amount.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub client: u64,
    /// This should exceed `client`, so that one client cannot use up a namespace's share.
    pub namespace: u64,
    /// If true, the limits are computed from the amount that is free before a share grows. If
    /// false, they are computed from the amount that would be free afterwards.
    pub counts_growth_as_free: bool,
}

impl Default for Limits {
    /// One client can take three quarters of a quota, and a second client can take three quarters
    /// of the rest. A namespace can take seven eighths.
    fn default() -> Self {
        Self { client: 3, namespace: 7, counts_growth_as_free: false }
    }
}

#[derive(Debug)]
pub struct Quota {
    capacity: u64,
    limits: Limits,
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    total: u64,
    by_client: HashMap<IpAddr, u64>,
    by_namespace: HashMap<Arc<str>, u64>,
}

/// A reserved part of a quota. Dropping the share releases the reserved amount.
#[derive(Debug)]
pub struct Share {
    quota: Arc<Quota>,
    client: Option<IpAddr>,
    namespace: Option<Arc<str>>,
    amount: u64,
}

/// The limit that keeps a share from growing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exceeded {
    Total,
    Client,
    Namespace,
}

impl Quota {
    pub fn new(capacity: u64) -> Arc<Self> {
        Self::with_limits(capacity, Limits::default())
    }

    pub fn with_limits(capacity: u64, limits: Limits) -> Arc<Self> {
        Arc::new(Self { capacity, limits, usage: Mutex::default() })
    }

    /// Creates an empty share. If `client` is `None`, only the quota's total limits the share.
    pub fn share(self: &Arc<Self>, client: Option<IpAddr>) -> Share {
        Share {
            quota: Arc::clone(self),
            client: client.map(client_key),
            namespace: None,
            amount: 0,
        }
    }

    /// The sum of all shares.
    pub fn used(&self) -> u64 {
        self.usage.lock().total
    }
}

impl Share {
    /// Assigns the share to a namespace, so that the namespace's limit applies too. The share must
    /// still be empty.
    pub fn of(self, namespace: &str) -> Self {
        self.of_shared(namespace.into())
    }

    /// Like [`of`](Self::of), but does not allocate.
    pub fn of_shared(mut self, namespace: Arc<str>) -> Self {
        debug_assert_eq!(self.amount, 0);
        self.namespace = Some(namespace);
        self
    }

    /// Creates an empty share with the same quota, client and namespace as this share.
    pub fn sibling(&self) -> Self {
        let quota = Arc::clone(&self.quota);
        let namespace = self.namespace.clone();
        Self { quota, client: self.client, namespace, amount: 0 }
    }

    /// Moves the share to another namespace. Takes no lock if the namespace is unchanged.
    pub fn move_to(&mut self, namespace: &str) -> Result<(), Exceeded> {
        if self.namespace.as_deref() == Some(namespace) {
            return Ok(());
        }
        let namespace = Some(Arc::from(namespace));
        let mut usage = self.quota.usage.lock();
        let free = self.quota.capacity - usage.total;
        let by_namespace = &mut usage.by_namespace;
        if exceeds(
            by_namespace,
            namespace.as_ref(),
            self.amount,
            free * self.quota.limits.namespace,
        ) {
            return Err(Exceeded::Namespace);
        }
        replace(by_namespace, self.namespace.as_ref(), self.amount, 0);
        replace(by_namespace, namespace.as_ref(), 0, self.amount);
        self.namespace = namespace;
        Ok(())
    }

    /// Changes the reserved amount. Shrinking never fails. Takes no lock if the amount is
    /// unchanged.
    pub fn resize(&mut self, amount: u64) -> Result<(), Exceeded> {
        self.resize_within(amount, u64::MAX)
    }

    /// Like `resize`, but treats the quota's capacity as at most `available`.
    pub fn resize_within(&mut self, amount: u64, available: u64) -> Result<(), Exceeded> {
        if amount == self.amount {
            return Ok(());
        }
        let client = self.client.as_ref();
        let namespace = self.namespace.as_ref();
        let mut usage = self.quota.usage.lock();
        let total = usage.total - self.amount + amount;
        if let Some(growth) = amount.checked_sub(self.amount) {
            let capacity = self.quota.capacity.min(available);
            let free = capacity.checked_sub(total).ok_or(Exceeded::Total)?;
            let limits = self.quota.limits;
            let free = if limits.counts_growth_as_free { free + growth } else { free };
            if exceeds(&usage.by_client, client, growth, free * limits.client) {
                return Err(Exceeded::Client);
            }
            if exceeds(&usage.by_namespace, namespace, growth, free * limits.namespace) {
                return Err(Exceeded::Namespace);
            }
        }
        replace(&mut usage.by_client, client, self.amount, amount);
        replace(&mut usage.by_namespace, namespace, self.amount, amount);
        usage.total = total;
        self.amount = amount;
        Ok(())
    }
}

fn exceeds<K: Eq + Hash>(
    held: &HashMap<K, u64>,
    holder: Option<&K>,
    growth: u64,
    limit: u64,
) -> bool {
    holder.is_some_and(|holder| held.get(holder).unwrap_or(&0) + growth > limit)
}

/// Updates the amount that a client or namespace holds: subtracts `old` and adds `new`.
fn replace<K: Clone + Eq + Hash>(
    held: &mut HashMap<K, u64>,
    holder: Option<&K>,
    old: u64,
    new: u64,
) {
    if let Some(holder) = holder {
        match held.get(holder).unwrap_or(&0) - old + new {
            0 => held.remove(holder),
            sum => held.insert(holder.clone(), sum),
        };
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let _ = self.resize(0);
    }
}

/// Returns the address under which a client is counted. IPv6 clients are counted by their /64
/// prefix, because a client can choose any address in that prefix.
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

    #[test]
    fn clients_of_one_namespace_leave_room_for_another() {
        let quota = Quota::new(64);
        let take_all = |namespace: &str| -> Vec<Share> {
            let take = |host: u8| {
                let mut share = quota.share(Some([192, 0, 2, host].into())).of(namespace);
                share.resize(1).ok().map(|()| share)
            };
            (0..64).filter_map(take).collect()
        };
        let [mut red, mut blue] = ["red", "blue"].map(take_all);
        assert_eq!([red.len(), blue.len()], [56, 7]);
        assert_eq!(blue[0].move_to("red"), Err(Exceeded::Namespace));
        assert_eq!(red[0].move_to("green"), Ok(()));
        drop((red, blue));
        assert!(quota.usage.lock().by_namespace.is_empty());
    }
}
