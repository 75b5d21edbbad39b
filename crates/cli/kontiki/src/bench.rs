//! Measurements of a running cluster through its public API, so that they run against any Kubernetes API server.

use std::time::Duration;

use anyhow::Result;
pub use disk::syncs_per_s;
use futures::future::BoxFuture;
use report::Row;
pub use report::{Figures, Report};
pub use usage::{Processes, named_process};

use crate::https::Client;

mod create_pods;
mod disk;
mod failover;
mod get;
mod heartbeat;
mod idle;
mod list;
mod load;
mod memory;
mod nodes;
mod operations;
mod overload;
mod pod_start;
mod raft;
mod report;
mod rollout;
mod running;
mod schedule;
mod services;
mod transfer;
mod update_status;
mod usage;
mod watch;

/// A measurement under way.
pub type Measuring<'a> = BoxFuture<'a, Result<Figures>>;

/// One measurement.
pub struct Bench {
    /// Name on the command line.
    pub name: &'static str,
    /// Operations in all, unless told otherwise.
    pub default_count: usize,
    /// Connections, unless told otherwise.
    pub default_connections: usize,
    /// What it does.
    pub run: fn(&Load) -> Measuring<'_>,
}

/// All measurements.
pub const BENCHES: &[Bench] = &[
    create_pods::BENCH,
    get::BENCH,
    failover::BENCH,
    idle::BENCH,
    list::BENCH,
    watch::BENCH,
    memory::BENCH,
    pod_start::BENCH,
    update_status::BENCH,
    raft::BENCH,
    rollout::BENCH,
    running::BENCH,
    heartbeat::BENCH,
    overload::BENCH,
    transfer::BENCH,
];

/// A measurement that needs no cluster.
pub struct InProcess {
    /// Name on the command line.
    pub name: &'static str,
    /// Operations in all, unless told otherwise.
    pub default_count: usize,
    /// What it does.
    pub run: fn(&Processes, usize) -> Result<Figures>,
}

/// All measurements that need no cluster.
pub const IN_PROCESS: &[InProcess] = &[schedule::BENCH, services::BENCH];

/// Connections that keep a server busy.
const CONNECTIONS: usize = 64;

/// What to measure with.
pub struct Load {
    /// The API server.
    pub client: Client,
    /// Connections that work at once, one request each.
    pub connections: usize,
    /// Operations in all.
    pub count: usize,
    /// Operations a second, where not as many as possible are asked for.
    pub rate: Option<u32>,
    /// Namespace to work in.
    pub namespace: String,
    /// Whose processor time and memory is measured.
    pub processes: Processes,
}

impl Load {
    /// The path of the namespace's objects of a resource.
    fn path(&self, resource: &str) -> String {
        format!("/api/v1/namespaces/{}/{resource}", self.namespace)
    }
}

/// The value that `percent` of sorted values do not exceed.
fn percentile<T: Copy>(sorted: &[T], percent: usize) -> Option<T> {
    let rank = (sorted.len() * percent).div_ceil(100).max(1);
    sorted.get(rank - 1).copied()
}

/// What is told of many times.
fn times(mut times: Vec<Duration>) -> Row {
    times.sort_unstable();
    let ms = |percent| percentile(&times, percent).map_or(0.0, |time| time.as_secs_f64() * 1e3);
    vec![
        ("count", times.len() as f64),
        ("p50Ms", ms(50)),
        ("p99Ms", ms(99)),
        ("maxMs", ms(100)),
    ]
}

#[cfg(test)]
mod tests {
    use super::{Duration, percentile, times};

    #[test]
    fn a_percentile_is_the_smallest_value_that_enough_do_not_exceed() {
        let values: Vec<u32> = (1..=20).collect();
        assert_eq!(percentile(&values, 50), Some(10));
        assert_eq!(percentile(&values, 99), Some(20));
        assert_eq!(percentile(&values, 0), Some(1));
        assert_eq!(percentile(&[7], 50), Some(7));
        assert_eq!(percentile::<u32>(&[], 50), None);
    }

    #[test]
    fn times_are_told_in_milliseconds() {
        let all = [30, 10, 20].map(Duration::from_millis);
        let values = times(all.into()).into_iter().map(|(_, value)| value);
        assert_eq!(values.collect::<Vec<_>>(), [3.0, 20.0, 30.0, 30.0]);
        assert_eq!(times(Vec::new())[1], ("p50Ms", 0.0));
    }
}
