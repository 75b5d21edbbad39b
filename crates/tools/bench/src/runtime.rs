//! The threads on which a benchmark runs.

use std::io;
use std::thread::sleep;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use crate::cluster;

/// The nodes and informers of `cluster` receive about ten thousand messages a second. Waking a
/// thread for each would cost this process and the sender time that a real node spends on its own
/// machine. So a thread without work first sleeps for this long, and then handles all that has
/// arrived. To the replicas, this looks like the latency of a network.
const IDLE_PAUSE: Duration = Duration::from_millis(2);

/// The runtime for the benchmark with this name.
pub fn runtime(name: &str) -> io::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    if name == cluster::BENCH.name {
        builder.on_thread_park(|| sleep(IDLE_PAUSE));
    }
    builder.enable_all().build()
}
