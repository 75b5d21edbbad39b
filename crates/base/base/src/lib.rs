//! Shared by all other crates: limits, client-facing errors, resource names, clock, randomness,
//! retries, background tasks, tracing, metrics, concurrency limits, connection time-outs, cluster
//! ids, endpoints, JSON decoding, the frames of tunnels, the cryptography for TLS, and a fuzzer for
//! tests.
//!
//! Not here: Kubernetes kinds (`kontiki-kinds`), disk and network access.

pub mod backoff;
pub mod clock;
pub mod cluster_id;
pub mod concurrency;
pub mod endpoint;
pub mod exposition;
pub mod fair_quota;
pub mod fuzz;
pub mod guarded_io;
pub mod json;
pub mod keyed_semaphore;
pub mod limits;
pub mod metrics;
pub mod multimap;
pub mod procfs;
pub mod random;
pub mod resource_pattern;
pub mod resources;
pub mod retry;
pub mod status;
pub mod storage_policy;
pub mod task;
pub mod ticks;
pub mod tls;
pub mod trace;
pub mod tunnel;
