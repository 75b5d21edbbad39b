//! Limits the connections of a process, on all its ports together.
//!
//! Every node has a connection, so there must be room for very many. But only clients with a certificate may use that room, and
//! connections must leave some of the files that the process may open: a replica that cannot open a file for its log ends.
//! A connection that is upgraded to a stream gives up its place, and only counts against `limits::TUNNELS` from then on.

use std::sync::Arc;

use kontiki_base::limits::{CERTIFIED_CONNECTIONS, CONNECTIONS, RESERVED_FILES};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Of the places for connections without a certificate, one in so many is kept for handshakes.
const HANDSHAKE_SHARE: usize = 4;

/// The places for connections. Clones share them.
#[derive(Clone)]
pub struct Places {
    all: Arc<Semaphore>,
    /// For connections that have shown no certificate, or not yet.
    uncertified: Arc<Semaphore>,
    /// For those of them whose handshake is over. The others remain for handshakes, so that nodes can always connect.
    strangers: Arc<Semaphore>,
}

/// What one connection holds.
pub(super) struct Place {
    _of_all: OwnedSemaphorePermit,
    uncertified: Option<OwnedSemaphorePermit>,
    stranger: Option<OwnedSemaphorePermit>,
}

impl Places {
    /// The places of a process that may have so many open files (`RLIMIT_NOFILE`).
    pub fn within(n_files: usize) -> Self {
        let n_spare = n_files - RESERVED_FILES.min(n_files / 2);
        let n_all = n_spare.min(CONNECTIONS + CERTIFIED_CONNECTIONS);
        let n_uncertified = n_all.min(CONNECTIONS);
        let places = |n| Arc::new(Semaphore::new(n));
        Self {
            all: places(n_all),
            uncertified: places(n_uncertified),
            strangers: places(n_uncertified - n_uncertified / HANDSHAKE_SHARE),
        }
    }

    /// A place for a connection that was just accepted; `None` if there are too many.
    pub(super) fn for_handshake(&self) -> Option<Place> {
        Some(Place {
            _of_all: take(&self.all)?,
            uncertified: Some(take(&self.uncertified)?),
            stranger: None,
        })
    }

    /// The place that a connection keeps after its handshake; `None` if it cannot stay.
    pub(super) fn after_handshake(&self, mut place: Place, has_cert: bool) -> Option<Place> {
        if has_cert {
            place.uncertified = None
        } else {
            place.stranger = Some(take(&self.strangers)?)
        }
        Some(place)
    }
}

fn take(places: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
    Arc::clone(places).try_acquire_owned().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(places: &Places, has_cert: bool) -> Vec<Place> {
        let connect = || places.after_handshake(places.for_handshake()?, has_cert);
        std::iter::from_fn(connect).collect()
    }

    #[test]
    fn strangers_leave_room_for_all_nodes() {
        let places = Places::within(1 << 20);
        let strangers = fill(&places, false);
        assert_eq!(strangers.len(), CONNECTIONS / 4 * 3);
        assert!(fill(&places, true).len() >= kontiki_base::limits::SESSIONS);
        drop(strangers);
        assert_eq!(fill(&places, false).len(), CONNECTIONS / 4 * 3);
    }

    #[test]
    fn handshakes_that_never_end_are_limited_too() {
        let places = Places::within(1 << 20);
        let handshakes: Vec<Place> = std::iter::from_fn(|| places.for_handshake()).collect();
        assert_eq!(handshakes.len(), CONNECTIONS);
    }

    #[test]
    fn files_remain_for_the_log() {
        for (n_files, n_connections) in [(1024, 512), (20_000, 20_000 - RESERVED_FILES)] {
            let places = Places::within(n_files);
            let (strangers, nodes) = (fill(&places, false), fill(&places, true));
            assert_eq!(strangers.len() + nodes.len(), n_connections);
            assert!(nodes.len() >= n_connections / 4);
        }
    }
}
