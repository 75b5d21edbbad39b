//! Measures the cost of one operation.
//!
//! The CPU time is the sum over all servers. It includes an operation's background work, and
//! excludes the servers' idle usage. Idle usage is measured before and after each kind of
//! operation, because the set-up leaves work behind, such as compactions.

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

/// The servers count as idle once their usage in one window is at least this fraction of that in
/// the window before. Leftover work that was taken for idle usage would make an operation look
/// cheap.
const STEADY_FRACTION: f64 = 0.7;
const MAX_IDLE_WINDOWS: usize = 8;

/// The cost of one operation, in milliseconds.
#[derive(Debug)]
pub struct Cost {
    cpu_ms: f64,
    /// The CPU time that idle servers use during one operation. It is not part of `cpu_ms`.
    idle_ms: f64,
    p50_ms: f64,
    n_samples: usize,
}

/// The servers' steady usage while nothing happens.
struct Idle {
    /// The share of a core.
    share: f64,
    since: Instant,
    /// The CPU time that the servers had used at that moment.
    cpu_before: Duration,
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
        let idle_window = PAUSE * n_samples as u32 / 4;
        let idle = wait_until_idle(idle_window, || processes.server_cpu()).await;
        Self { processes, idle_window, idle_share: idle.share }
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
        let after = wait_until_idle(self.idle_window, || processes.server_cpu()).await;
        let used = after.cpu_before.saturating_sub(before);
        let idle = (after.since - started).mul_f64(self.idle_share.midpoint(after.share));
        self.idle_share = after.share;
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

/// Waits until the usage stops falling, and returns that of the last two windows.
async fn wait_until_idle(window: Duration, server_cpu: impl Fn() -> Duration) -> Idle {
    let server_cpu = &server_cpu;
    let measure = || async move {
        let since = Instant::now();
        let cpu_before = server_cpu();
        sleep(window).await;
        let share = server_cpu().saturating_sub(cpu_before).div_duration_f64(since.elapsed());
        Idle { share, since, cpu_before }
    };
    let mut earlier = measure().await;
    for _ in 1..MAX_IDLE_WINDOWS {
        let later = measure().await;
        if later.share >= STEADY_FRACTION * earlier.share {
            return Idle { share: earlier.share.midpoint(later.share), ..earlier };
        }
        earlier = later;
    }
    earlier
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn leftover_work_is_not_taken_for_idle_usage() {
        let started = Instant::now();
        // The servers always use a hundredth of a core, and a fifth more in the first second.
        let server_cpu = || {
            let elapsed = started.elapsed();
            elapsed / 100 + elapsed.min(Duration::from_secs(1)) / 5
        };
        let idle = wait_until_idle(Duration::from_secs(1), server_cpu).await;
        assert_eq!((idle.since - started).as_secs(), 1);
        assert_eq!(idle.cpu_before.as_millis(), 210);
        assert!((idle.share - 0.01).abs() < 1e-6, "{}", idle.share);
    }
}
