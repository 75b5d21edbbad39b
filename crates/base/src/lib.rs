//! What all other crates share: limits, the errors that clients see, clock, randomness, back-off, background tasks, tracing,
//! metrics, quotas of limited things such as watches (`places`), and connections with time-outs.
//!
//! Not here: Kubernetes kinds (`kontiki-api`), I/O.

pub mod backoff;
pub mod clock;
pub mod concurrency;
pub mod guarded_io;
pub mod limits;
pub mod metrics;
pub mod random;
pub mod resources;
pub mod status;
pub mod task;
#[cfg(feature = "tls")]
pub mod tls;
pub mod trace;
