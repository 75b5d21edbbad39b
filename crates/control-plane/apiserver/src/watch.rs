//! The machinery behind watches: reading the event ring, and serving watches through separate
//! gateway processes. The verb itself is in `verbs/watch.rs`.

pub mod feed;
pub(crate) mod reader;
pub mod redefinition;
pub mod relay;

use std::sync::Arc;

use kontiki_base::concurrency::ConcurrencyLimiter;
use kontiki_base::metrics::METRICS;

use crate::server::ApiServer;

/// Limits the number of watches in a process, in total and per user. One user can have three
/// quarters of them, so that some remain for others.
pub(crate) fn limiter(max_watches: usize) -> Arc<ConcurrencyLimiter> {
    let per_user = max_watches - max_watches / 4;
    ConcurrencyLimiter::new("watches", max_watches, per_user, &METRICS.watches)
}

impl ApiServer {
    /// Drops the events and the views of lists that have expired or exceed their budget. Call it
    /// every `kontiki_state::TRIM_INTERVAL`.
    pub fn trim_watch_history(&self) {
        self.0.history.trim(self.store(), self.now_unix_ms());
        self.store().trim_events(self.options().clock.monotonic());
        let size_bytes = self.store().event_bytes();
        METRICS.watch_history_bytes.set(size_bytes as u64);
    }
}
