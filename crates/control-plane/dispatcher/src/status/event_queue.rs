//! Decides when `Normal` events are dropped, so that the statuses of pods get through.
//!
//! A pod's start causes three events and a single status. Priorities in the queue of proposals do not help if the processors are
//! the bottleneck, because every replica has to write and apply what is queued. Events are only dropped if they are very many
//! and commits are slow as well: a cluster with slow disks and few events loses none, and neither does a large one that keeps up.

use std::time::Duration;

/// Events per second that a replica always records.
const RATE: u32 = 200;
/// The burst size, as the time that so many events take at `RATE`.
const BURST: Duration = Duration::from_secs(5);
/// A slower status commit indicates congestion. Normally, a commit takes little more than an fsync.
const SLOW_COMMIT: Duration = Duration::from_millis(25);
/// How long the replica counts as congested after a slow commit.
const CONGESTION_PERIOD: Duration = Duration::from_secs(1);

/// A rate limiter that only applies during congestion. All times are monotonic.
#[derive(Default)]
pub(crate) struct EventShedder {
    /// When the events so far would all have been recorded at `RATE`.
    next_free: Duration,
    congested_until: Duration,
}

impl EventShedder {
    /// Records the duration of a status commit.
    pub(crate) fn record_commit(&mut self, started: Duration, now: Duration) {
        if now.saturating_sub(started) > SLOW_COMMIT {
            self.congested_until = now + CONGESTION_PERIOD;
        }
    }

    /// Whether a `Normal` event is to be recorded.
    pub(crate) fn admits(&mut self, now: Duration) -> bool {
        let next_free = self.next_free.max(now) + Duration::from_secs(1) / RATE;
        let is_within_rate = next_free <= now + BURST;
        if is_within_rate {
            self.next_free = next_free;
        }
        is_within_rate || now >= self.congested_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    fn admitted(shedder: &mut EventShedder, now: Duration) -> usize {
        (0..5000).filter(|_| shedder.admits(now)).count()
    }

    #[test]
    fn nothing_is_shed_without_congestion() {
        let mut shedder = EventShedder::default();
        shedder.record_commit(NOW - SLOW_COMMIT, NOW);
        assert_eq!(admitted(&mut shedder, NOW), 5000);
    }

    #[test]
    fn rate_limit_applies_until_congestion_ends() {
        let mut shedder = EventShedder::default();
        shedder.record_commit(NOW - 2 * SLOW_COMMIT, NOW);
        assert_eq!(admitted(&mut shedder, NOW), 1000);
        assert_eq!(admitted(&mut shedder, NOW + CONGESTION_PERIOD / 2), 100);
        assert_eq!(admitted(&mut shedder, NOW + CONGESTION_PERIOD), 5000);
    }
}
