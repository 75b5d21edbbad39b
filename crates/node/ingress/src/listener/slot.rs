//! Counts one connection against the connection quota of the listening port.
//!
//! A new connection belongs to no namespace, and is `Unrouted`. Once a request has matched a route,
//! the connection counts against the namespace of the route that it matched last. This also applies
//! while the connection is idle, or after an upgrade such as to WebSocket.

use std::fmt;

use kontiki_base::fair_quota::Share;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::unrouted::Ticket;
use crate::metrics::count_excess;

pub struct Slot {
    /// The lock is uncontended, because only the connection's own task takes it.
    state: Mutex<State>,
    /// Ends the connection after its current requests.
    pub(super) draining: CancellationToken,
}

enum State {
    Unrouted(Ticket),
    Routed(Share),
}

impl Slot {
    pub(super) fn new(ticket: Ticket, draining: CancellationToken) -> Self {
        Self { state: Mutex::new(State::Unrouted(ticket)), draining }
    }

    /// Counts the connection against a namespace. If the namespace has no room, this returns false
    /// and drains the connection, so that another namespace can use the slot.
    pub fn assign(&self, namespace: &str) -> bool {
        let mut state = self.state.lock();
        let moved = match &mut *state {
            State::Routed(share) => share.move_to(namespace),
            State::Unrouted(ticket) => match ticket.take_share(namespace) {
                Some(taken) => taken.map(|share| *state = State::Routed(share)),
                // The connection has been evicted to make room for a newer connection, and its task
                // is about to end.
                None => return false,
            },
        };
        if let Err(exceeded) = moved {
            count_excess(exceeded);
            self.draining.cancel();
        }
        moved.is_ok()
    }
}

impl fmt::Debug for Slot {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Slot").finish_non_exhaustive()
    }
}
