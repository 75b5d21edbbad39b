//! Limits the connections of a process, on all its ports together.
//!
//! Every node has a connection, so the limit has to be high. But only clients with a certificate
//! may use most of it, and some file descriptors are reserved: a replica that cannot open a file
//! for its log exits. An upgraded connection releases its permit, and only counts against
//! `limits::TUNNELS` from then on.
//!
//! A new connection cannot be refused because of its address, since a node's agent usually has the
//! same address as the node's pods. So when there are too many connections without a certificate,
//! the client with the most connections loses one. Until a request on a connection is
//! authenticated, the client is the IP address. After that, it is the user, or the namespace for a
//! ServiceAccount.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kontiki_apiserver::limit_key;
use kontiki_base::fair_quota::client_key;
use kontiki_base::limits::{CERTIFIED_CONNECTIONS, CONNECTIONS, RESERVED_FILES};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

/// Evictions begin when only this many permits are left. Spare permits are needed, because an
/// evicted connection only returns its permit after the new connection has taken one.
const SPARE_PERMITS: usize = 256;
/// An eighth of the connections without a certificate is reserved for connections that have not
/// authenticated yet, so that many nodes can be in their TLS handshakes at once. Below that, users'
/// connections are evicted first.
const HANDSHAKE_RESERVE_DIVISOR: usize = 8;

/// Pods authenticate with tokens, so every pod of a DaemonSet that watches the API has a connection
/// without a certificate. The limit of these connections therefore grows with that of watches.
const WATCHES_PER_CONNECTION: usize = 2;

/// Hands out a permit for each connection. Clones share the permits.
#[derive(Clone)]
pub struct ConnectionLimiter {
    all: Arc<Semaphore>,
    n_spare: usize,
    max_uncertified: usize,
    uncertified: Arc<Mutex<Pool>>,
}

/// The connections that have presented no certificate, including those in their handshake.
#[derive(Default)]
struct Pool {
    /// The id of the newest connection.
    last_id: u64,
    holders: HashMap<u64, Holder>,
    /// The connections of each holder by ID, each with the token that closes it.
    by_holder: HashMap<Holder, BTreeMap<u64, CancellationToken>>,
    n_evicted: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Holder {
    Address(IpAddr),
    User(Arc<str>),
}

pub(super) struct ConnectionPermit {
    _total: OwnedSemaphorePermit,
    pub(super) connection: UncertifiedConnection,
    /// Cancelled if the connection has to be closed, to make room for another.
    pub(super) evicted: CancellationToken,
}

/// The listener attaches this to each request of a connection without a certificate.
#[derive(Clone)]
pub(crate) struct UncertifiedConnection(Arc<Member>);

struct Member {
    pool: Arc<Mutex<Pool>>,
    id: u64,
    has_user: AtomicBool,
}

impl ConnectionLimiter {
    /// Creates a limiter for a process whose `RLIMIT_NOFILE` is `n_files`, and that serves up to
    /// `max_watches` watches.
    pub fn new(n_files: usize, max_watches: usize) -> Self {
        let max_uncertified = CONNECTIONS.max(max_watches / WATCHES_PER_CONNECTION);
        let available = n_files - RESERVED_FILES.min(n_files / 2);
        let total = available.min(max_uncertified + CERTIFIED_CONNECTIONS);
        let n_spare = SPARE_PERMITS.min(total / 8);
        let all = Arc::new(Semaphore::new(total));
        Self { all, n_spare, max_uncertified, uncertified: Arc::default() }
    }

    /// Acquires a permit for a newly accepted connection. `None` if no room can be made for it.
    pub(super) fn admit(&self, peer: IpAddr) -> Option<ConnectionPermit> {
        let total = Arc::clone(&self.all).try_acquire_owned().ok()?;
        let mut pool = lock(&self.uncertified);
        if pool.holders.len() >= self.max_uncertified || self.all.available_permits() < self.n_spare
        {
            pool.evict();
        }
        pool.last_id += 1;
        let id = pool.last_id;
        let evicted = CancellationToken::new();
        pool.insert(id, Holder::Address(client_key(peer.to_canonical())), evicted.clone());
        let member = Member { pool: Arc::clone(&self.uncertified), id, has_user: false.into() };
        let connection = UncertifiedConnection(Arc::new(member));
        Some(ConnectionPermit { _total: total, connection, evicted })
    }
}

impl ConnectionPermit {
    /// Exempts the connection from eviction, because its client has presented a certificate.
    pub(super) fn certify(&self) {
        self.connection.leave_pool();
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.connection.leave_pool();
    }
}

impl UncertifiedConnection {
    /// Counts the connection against an authenticated user, unless it already counts against a
    /// user.
    pub(crate) fn attribute_to(&self, user: &str) {
        let Member { pool, id, has_user } = &*self.0;
        if user.is_empty() || has_user.swap(true, Ordering::Relaxed) {
            return;
        }
        let holder = Holder::User(limit_key(user).into());
        let mut pool = lock(pool);
        if let Some(evicted) = pool.remove(*id) {
            pool.insert(*id, holder, evicted);
        }
    }

    fn leave_pool(&self) {
        lock(&self.0.pool).remove(self.0.id);
    }
}

impl Pool {
    fn insert(&mut self, id: u64, holder: Holder, evicted: CancellationToken) {
        self.by_holder.entry(holder.clone()).or_default().insert(id, evicted);
        self.holders.insert(id, holder);
    }

    fn remove(&mut self, id: u64) -> Option<CancellationToken> {
        let holder = self.holders.remove(&id)?;
        let connections = self.by_holder.get_mut(&holder)?;
        let evicted = connections.remove(&id);
        if connections.is_empty() {
            self.by_holder.remove(&holder);
        }
        evicted
    }

    fn evict(&mut self) {
        let Some(id) = self.next_to_evict() else {
            return;
        };
        self.n_evicted += 1;
        if self.n_evicted.is_power_of_two() {
            tracing::warn!(
                client = ?self.holders[&id],
                closed = self.n_evicted,
                "too many connections without a certificate. Closing some connections of the \
                 client with the most connections. Make that client reuse its connections, or add \
                 replicas."
            );
        }
        if let Some(evicted) = self.remove(id) {
            evicted.cancel();
        }
    }

    /// Chooses the connection to close.
    ///
    /// All unauthenticated connections count as one client when they are compared with users. So a
    /// flood from many addresses cannot displace a user who has fewer connections than the whole
    /// flood. An address loses its oldest connection, which has had the most time to authenticate.
    /// A user loses the newest connection, so that long-running watches continue.
    fn next_to_evict(&self) -> Option<u64> {
        let mut n_unauthenticated = 0;
        let mut of_address = None;
        let mut of_user = None;
        for (holder, connections) in &self.by_holder {
            let count = connections.len();
            let mut ids = connections.keys().copied();
            match holder {
                Holder::Address(_) => {
                    n_unauthenticated += count;
                    of_address = of_address.max(ids.next().map(|id| (count, Reverse(id))));
                }
                Holder::User(_) => of_user = of_user.max(ids.next_back().map(|id| (count, id))),
            }
        }
        let n_reserved = self.holders.len() / HANDSHAKE_RESERVE_DIVISOR;
        match of_user {
            Some((count, id)) if count.max(n_reserved) > n_unauthenticated => Some(id),
            _ => of_address.map(|(_, Reverse(id))| id),
        }
    }
}

fn lock(pool: &Mutex<Pool>) -> MutexGuard<'_, Pool> {
    pool.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use kontiki_base::limits::WATCHES;

    use super::*;

    fn connect(limiter: &ConnectionLimiter, host: u8, account: Option<&str>) -> ConnectionPermit {
        let permit = limiter.admit([192, 0, 2, host].into()).unwrap();
        if let Some(account) = account {
            permit.connection.attribute_to(&format!("system:serviceaccount:{account}"));
        }
        permit
    }

    fn n_open(permits: &[ConnectionPermit]) -> usize {
        permits.iter().filter(|permit| !permit.evicted.is_cancelled()).count()
    }

    fn fill_with_nodes(limiter: &ConnectionLimiter) -> usize {
        let connect = || limiter.admit([192, 0, 2, 1].into()).inspect(ConnectionPermit::certify);
        n_open(&Vec::from_iter(std::iter::from_fn(connect)))
    }

    #[test]
    fn connections_of_one_namespace_displace_only_its_own() {
        for is_authenticated in [true, false] {
            let limiter = ConnectionLimiter::new(1 << 20, WATCHES);
            let mut blue = Vec::from_iter((0..200).map(|_| connect(&limiter, 1, Some("blue:a"))));
            // Each address and each account of the flood has fewer connections than `blue`.
            let red = Vec::from_iter((0..CONNECTIONS).map(|idx| {
                let account = format!("red:account-{idx}");
                connect(&limiter, idx as u8, is_authenticated.then_some(&*account))
            }));
            blue.push(connect(&limiter, 1, None));
            let _later = connect(&limiter, 1, None);
            assert_eq!([n_open(&blue), n_open(&red)], [201, CONNECTIONS - 202]);
        }
    }

    #[test]
    fn process_that_takes_more_watches_takes_more_connections_with_tokens() {
        let limiter = ConnectionLimiter::new(1 << 20, 65_536);
        let add_on = |_| connect(&limiter, 1, Some("kube-system:add-on"));
        let connections = Vec::from_iter((0..33_000).map(add_on));
        assert_eq!(n_open(&connections), 32_768);
    }

    #[test]
    fn stalled_handshakes_leave_room_for_all_nodes() {
        let limiter = ConnectionLimiter::new(1 << 20, WATCHES);
        let stalled = Vec::from_iter((0..=CONNECTIONS).map(|_| connect(&limiter, 1, None)));
        assert_eq!(n_open(&stalled), CONNECTIONS);
        assert!(fill_with_nodes(&limiter) >= kontiki_base::limits::SESSIONS);
        drop(stalled);
        assert!(lock(&limiter.uncertified).by_holder.is_empty());
    }

    #[test]
    fn many_small_users_leave_room_for_handshakes() {
        let limiter = ConnectionLimiter::new(1024, WATCHES);
        let of_user = |idx| connect(&limiter, 1, Some(&format!("team-{idx}:default")));
        let _users = Vec::from_iter((0..448).map(of_user));
        let handshakes = Vec::from_iter((0..50).map(|_| connect(&limiter, 2, None)));
        assert_eq!(n_open(&handshakes), 50);
    }

    #[test]
    fn file_descriptors_are_reserved() {
        for (n_files, n_connections) in [(1024, 512), (20_000, 20_000 - RESERVED_FILES)] {
            let limiter = ConnectionLimiter::new(n_files, WATCHES);
            assert_eq!(fill_with_nodes(&limiter), n_connections);
        }
    }
}
