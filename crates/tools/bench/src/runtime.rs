//! The threads on which a benchmark runs.

use std::io;
use std::thread::sleep;
use std::time::Duration;

use kontiki_base::task::{TaskKind, spawn};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinError;
use tokio::time::{Instant, sleep_until};

use crate::cluster;

/// The nodes and informers of `cluster` receive about ten thousand messages a second. Waking a
/// thread for each would cost this process and the sender time that a real node spends on its own
/// machine. So a thread without work first sleeps for this long, and then handles all that has
/// arrived. To the replicas, this looks like the latency of a network.
const IDLE_PAUSE: Duration = Duration::from_millis(2);
const DELAY_SAMPLE_PERIOD: Duration = Duration::from_millis(100);

/// The runtime for the benchmark with this name.
pub fn runtime(name: &str) -> io::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    if name == cluster::BENCH.name {
        builder.on_thread_park(|| sleep(IDLE_PAUSE));
    }
    builder.enable_all().build()
}

/// Samples how long tasks of this process wait to be scheduled. Simulated nodes read their messages
/// with the same delay, so this part of a measured latency is not caused by the cluster.
pub(crate) async fn scheduling_delays(duration: Duration) -> Result<Vec<Duration>, JoinError> {
    let sampling = spawn(TaskKind::Command, async move {
        let started = Instant::now();
        let mut delays = Vec::new();
        while started.elapsed() < duration {
            let due = Instant::now() + DELAY_SAMPLE_PERIOD;
            sleep_until(due).await;
            delays.push(due.elapsed());
        }
        delays
    });
    sampling.await
}
