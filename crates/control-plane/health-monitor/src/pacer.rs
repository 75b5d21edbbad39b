//! Limits how often the health checks run, so that they use a fixed share of one core. The share
//! does not depend on the size of the cluster or on how often clients ask.
//!
//! Each run of the checks, called a round, adds a debt of waiting time in proportion to its CPU
//! time. The debt shrinks as time passes. The next round is delayed while the debt exceeds
//! `MAX_DEBT`.

use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use tokio::time::Instant;

/// Each second of CPU time adds this many seconds of debt, so the checks get 1.7% of a core.
const COST_FACTOR: u32 = 60;
/// Rounds are not delayed while the debt is below this limit. It corresponds to one second of CPU
/// time.
const MAX_DEBT: Duration = Duration::from_secs(60);
/// The minimum CPU time that is counted for a round, because a round also causes work on other
/// threads and replicas.
const MIN_COST: Duration = Duration::from_millis(2);

pub(crate) struct Pacer {
    /// The time at which the debt will reach zero.
    paid_at: Instant,
    /// The CPU time of the checks' thread at the end of the last round.
    cpu_time: Duration,
}

impl Pacer {
    pub(crate) fn new(now: Instant) -> Self {
        Self { paid_at: now, cpu_time: Duration::ZERO }
    }

    /// The earliest time at which a round may start.
    pub(crate) fn next_round(&self, now: Instant) -> Instant {
        now + self.paid_at.saturating_duration_since(now).saturating_sub(MAX_DEBT)
    }

    /// Adds the cost of a round to the debt, unless the round `is_free`. `cpu_time` is the total
    /// CPU time that the thread of the checks has used so far.
    pub(crate) fn record_round(&mut self, now: Instant, cpu_time: Duration, is_free: bool) {
        let cost = cpu_time.saturating_sub(self.cpu_time).max(MIN_COST);
        self.cpu_time = cpu_time;
        if !is_free {
            self.paid_at = self.paid_at.max(now) + cost * COST_FACTOR;
        }
    }

    pub(crate) fn cpu_time(&self) -> Duration {
        self.cpu_time
    }
}

/// The CPU time that the calling thread has used.
pub(crate) fn thread_cpu_time() -> Duration {
    let usage = getrusage(UsageWho::RUSAGE_THREAD).expect("Linux knows RUSAGE_THREAD");
    let total = usage.user_time() + usage.system_time();
    Duration::from_micros(total.num_microseconds().unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn continuous_requests_get_between_one_and_three_percent_of_a_core() {
        for cost in [2, 40, 5000].map(Duration::from_millis) {
            let start = Instant::now();
            let mut pacer = Pacer::new(start);
            let mut now = start;
            let mut used = Duration::ZERO;
            while now < start + HOUR {
                (now, used) = (pacer.next_round(now) + cost, used + cost);
                pacer.record_round(now, used, false);
            }
            let share = used.div_duration_f64(now - start);
            assert!((0.01..0.03).contains(&share), "{cost:?}: {share}");
        }
    }

    #[test]
    fn free_round_and_a_burst_of_cheap_rounds_cause_no_pause() {
        let now = Instant::now();
        let mut pacer = Pacer::new(now);
        pacer.record_round(now, HOUR, true);
        for idx in 1..=100 {
            pacer.record_round(now, HOUR + Duration::from_millis(10 * idx), false);
            assert_eq!(pacer.next_round(now), now);
        }
    }
}
