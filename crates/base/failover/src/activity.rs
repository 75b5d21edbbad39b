//! Tracks the messages of an agent's session. They count as keep-alives of the `WatchReplicas`
//! stream on the same connection.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The sessions of one connection, as one of its ends sees them. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct SessionActivity(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    n_sessions: usize,
    last_message: Option<Instant>,
}

impl SessionActivity {
    /// Notes that a replica has accepted a session on the connection.
    pub fn record_session(&self) {
        self.0.lock().n_sessions += 1;
    }

    /// Whether exactly one session has used the connection. Hollow nodes share a connection.
    pub fn is_single_session(&self) -> bool {
        self.0.lock().n_sessions == 1
    }

    /// Notes that the replica has sent a session's message, or that the agent has received one.
    pub fn record_message(&self) {
        self.0.lock().last_message = Some(Instant::now());
    }

    /// The time of the last message, or `since` if there was none after it.
    pub fn last_message(&self, since: Instant) -> Instant {
        self.0.lock().last_message.unwrap_or(since).max(since)
    }
}
