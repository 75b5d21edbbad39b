//! The machinery behind watches: reading the event ring, and serving watches through separate gateway processes. The verb itself
//! is in `verbs/watch.rs`.

pub mod feed;
pub(crate) mod reader;
pub mod relay;

use std::sync::Arc;

use kontiki_base::concurrency::ConcurrencyLimiter;
use kontiki_base::limits::{WATCHES, WATCHES_PER_USER};
use kontiki_base::metrics::METRICS;

/// Limits the number of watches in a process, in total and per user.
pub(crate) fn limiter() -> Arc<ConcurrencyLimiter> {
    ConcurrencyLimiter::new("watches", WATCHES, WATCHES_PER_USER, &METRICS.watches)
}
