//! Limits the connections of a process, on all its ports together.
//!
//! Every node has a connection, so the limit has to be high. But only clients with a certificate
//! may use most of it, and some file descriptors are reserved: a replica that cannot open a file
//! for its log exits. An upgraded connection releases its permit, and only counts against
//! `limits::TUNNELS` from then on.

use std::sync::Arc;

use kontiki_base::limits::{CERTIFIED_CONNECTIONS, CONNECTIONS, RESERVED_FILES};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A quarter of the permits for connections without a certificate is reserved for handshakes.
const HANDSHAKE_RESERVE_DIVISOR: usize = 4;

/// Hands out a permit for each connection. Clones share the permits.
#[derive(Clone)]
pub struct ConnectionLimiter {
    all: Arc<Semaphore>,
    /// For connections that have not presented a certificate, including those that are still in
    /// their handshake.
    uncertified: Arc<Semaphore>,
    /// For established connections without a certificate. It is smaller than `uncertified`, so that
    /// nodes can always connect.
    anonymous: Arc<Semaphore>,
}

pub(super) struct ConnectionPermit {
    _total: OwnedSemaphorePermit,
    uncertified: Option<OwnedSemaphorePermit>,
    anonymous: Option<OwnedSemaphorePermit>,
}

impl ConnectionLimiter {
    /// Creates a limiter for a process whose `RLIMIT_NOFILE` is `n_files`.
    pub fn for_open_file_limit(n_files: usize) -> Self {
        let available = n_files - RESERVED_FILES.min(n_files / 2);
        let total = available.min(CONNECTIONS + CERTIFIED_CONNECTIONS);
        let uncertified = total.min(CONNECTIONS);
        let semaphore = |n| Arc::new(Semaphore::new(n));
        Self {
            all: semaphore(total),
            uncertified: semaphore(uncertified),
            anonymous: semaphore(uncertified - uncertified / HANDSHAKE_RESERVE_DIVISOR),
        }
    }

    /// Acquires a permit for a newly accepted connection. `None` if there are too many connections.
    pub(super) fn for_handshake(&self) -> Option<ConnectionPermit> {
        Some(ConnectionPermit {
            _total: try_acquire(&self.all)?,
            uncertified: Some(try_acquire(&self.uncertified)?),
            anonymous: None,
        })
    }

    /// Converts a handshake permit into one for an established connection. `None` if the connection
    /// has to be closed.
    pub(super) fn after_handshake(
        &self,
        mut permit: ConnectionPermit,
        has_cert: bool,
    ) -> Option<ConnectionPermit> {
        if has_cert {
            permit.uncertified = None
        } else {
            permit.anonymous = Some(try_acquire(&self.anonymous)?)
        }
        Some(permit)
    }
}

fn try_acquire(limiter: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
    Arc::clone(limiter).try_acquire_owned().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(limiter: &ConnectionLimiter, has_cert: bool) -> Vec<ConnectionPermit> {
        let connect = || limiter.after_handshake(limiter.for_handshake()?, has_cert);
        std::iter::from_fn(connect).collect()
    }

    #[test]
    fn anonymous_clients_leave_room_for_all_nodes() {
        let limiter = ConnectionLimiter::for_open_file_limit(1 << 20);
        let anonymous = fill(&limiter, false);
        assert_eq!(anonymous.len(), CONNECTIONS / 4 * 3);
        assert!(fill(&limiter, true).len() >= kontiki_base::limits::SESSIONS);
        drop(anonymous);
        assert_eq!(fill(&limiter, false).len(), CONNECTIONS / 4 * 3);
    }

    #[test]
    fn pending_handshakes_are_limited() {
        let limiter = ConnectionLimiter::for_open_file_limit(1 << 20);
        let handshakes: Vec<ConnectionPermit> =
            std::iter::from_fn(|| limiter.for_handshake()).collect();
        assert_eq!(handshakes.len(), CONNECTIONS);
    }

    #[test]
    fn file_descriptors_are_reserved() {
        for (n_files, n_connections) in [(1024, 512), (20_000, 20_000 - RESERVED_FILES)] {
            let limiter = ConnectionLimiter::for_open_file_limit(n_files);
            let (anonymous, nodes) = (fill(&limiter, false), fill(&limiter, true));
            assert_eq!(anonymous.len() + nodes.len(), n_connections);
            assert!(nodes.len() >= n_connections / 4);
        }
    }
}
