//! Idle connections, for reuse by later requests to the same peer. Their number is limited; the one
//! that has been idle longest is closed first.

use std::collections::VecDeque;
use std::time::Duration;

use hyper::client::conn::http1::SendRequest;
use kontiki_base::limits;
use parking_lot::Mutex;

use super::Body;

/// How long a connection may be idle before it is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A pool of idle connections.
#[derive(Default)]
pub(crate) struct Pool {
    idle: Mutex<VecDeque<Idle>>,
}

struct Idle {
    key: String,
    since: Duration,
    sender: SendRequest<Body>,
}

impl Pool {
    /// Takes an open connection for the peer with this key.
    pub(super) fn take(&self, key: &str, now: Duration) -> Option<SendRequest<Body>> {
        let mut idle = self.idle.lock();
        idle.retain(|entry| {
            now.saturating_sub(entry.since) < IDLE_TIMEOUT && !entry.sender.is_closed()
        });
        let i = idle.iter().rposition(|entry| entry.key == key)?;
        idle.remove(i).map(|entry| entry.sender)
    }

    pub(super) fn put(&self, key: String, now: Duration, sender: SendRequest<Body>) {
        let mut idle = self.idle.lock();
        if idle.len() >= limits::OUTBOUND_IDLE_CONNECTIONS {
            idle.pop_front();
        }
        idle.push_back(Idle { key, since: now, sender });
    }

    #[cfg(test)]
    pub(super) fn has_idle(&self) -> bool {
        !self.idle.lock().is_empty()
    }
}
