//! Measures the cost of one operation.
//!
//! The CPU time is the sum over all servers. It includes an operation's background work, and
//! excludes the servers' idle usage. Idle usage is measured before and after each kind of operation,
//! because the set-up leaves work behind, such as compactions.

use std::ops::Range;
use std::time::Duration;

use anyhow::Result;
use tokio::time::{Instant, sleep};

use crate::progress::Progress;
use crate::report::{Row, percentile};
use crate::usage::Processes;

/// The pause after each write. It is longer than the servers' delays for handling several changes
/// together.
pub const PAUSE: Duration = Duration::from_millis(60);

/// The cost of one operation, in milliseconds.
#[derive(Debug)]
pub struct Cost {
    cpu_ms: f64,
    /// The CPU time that idle servers use during one operation. It is not part of `cpu_ms`.
    idle_ms: f64,
    p50_ms: f64,
    n_samples: usize,
}

/// Measures operations in a cluster of one size.
pub struct Sampler<'a> {
    processes: &'a Processes,
    idle_window: Duration,
    /// The share of a core that the idle servers used after the previous measurement.
    idle_share: f64,
}

impl<'a> Sampler<'a> {
    /// Waits until the servers are quiet, and measures their idle usage.
    pub async fn new(processes: &'a Processes, n_samples: usize) -> Self {
        processes.wait_until_quiet().await;
        let idle_window = PAUSE * n_samples as u32 / 2;
        Self { processes, idle_window, idle_share: idle_share(processes, idle_window).await }
    }

    /// Performs an operation once for each of the indexes, with a pause after each.
    pub async fn measure<F: Future<Output = Result<()>>>(
        &mut self,
        progress: &Progress<'_>,
        label: &str,
        indexes: Range<usize>,
        pause: Duration,
        perform: impl Fn(usize) -> F,
    ) -> Result<Cost> {
        let name = format!("measuring: {label}");
        let cost = progress.phase(&name, self.sample(indexes, pause, perform)).await?;
        let Cost { cpu_ms, p50_ms, .. } = cost;
        progress.print(&format!("{label}: {cpu_ms:.3} ms of CPU time, p50 {p50_ms:.3} ms"));
        Ok(cost)
    }

    async fn sample<F: Future<Output = Result<()>>>(
        &mut self,
        indexes: Range<usize>,
        pause: Duration,
        perform: impl Fn(usize) -> F,
    ) -> Result<Cost> {
        let processes = self.processes;
        let n_samples = indexes.len();
        let started = Instant::now();
        let before = processes.server_cpu();
        let mut latencies = Vec::new();
        for idx in indexes {
            let sent = Instant::now();
            perform(idx).await?;
            latencies.push(sent.elapsed());
            if !pause.is_zero() {
                sleep(pause).await;
            }
        }
        processes.wait_until_quiet().await;
        let used = processes.server_cpu().saturating_sub(before);
        let elapsed = started.elapsed();
        let later_share = idle_share(processes, self.idle_window).await;
        let idle = elapsed.mul_f64(self.idle_share.midpoint(later_share));
        self.idle_share = later_share;
        let ms_each = |time: Duration| time.as_secs_f64() * 1e3 / n_samples as f64;
        latencies.sort_unstable();
        Ok(Cost {
            cpu_ms: ms_each(used.saturating_sub(idle)),
            idle_ms: ms_each(idle),
            p50_ms: percentile(&latencies, 50).unwrap_or_default().as_secs_f64() * 1e3,
            n_samples,
        })
    }
}

/// The share of a core that the servers use while nothing happens.
async fn idle_share(processes: &Processes, window: Duration) -> f64 {
    let started = Instant::now();
    let before = processes.server_cpu();
    sleep(window).await;
    processes.server_cpu().saturating_sub(before).div_duration_f64(started.elapsed())
}

/// Compares the costs of an operation at the two sizes.
pub fn compare(small: &Cost, large: &Cost) -> Row {
    // The kernel reports CPU time in steps of 10 ms, so a smaller cost is indistinguishable from
    // zero.
    let resolution_ms = 10.0 / small.n_samples as f64;
    vec![
        ("smallCpuMs", small.cpu_ms),
        ("largeCpuMs", large.cpu_ms),
        ("cpuRatio", large.cpu_ms.max(resolution_ms) / small.cpu_ms.max(resolution_ms)),
        ("smallP50Ms", small.p50_ms),
        ("largeP50Ms", large.p50_ms),
        ("p50Ratio", large.p50_ms / small.p50_ms),
        ("largeIdleMs", large.idle_ms),
    ]
}
