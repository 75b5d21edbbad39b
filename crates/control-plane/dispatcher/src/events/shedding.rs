//! Decides when `Normal` events are dropped, so that the statuses of pods get through.
//!
//! A pod's start causes three events and a single status. Priorities in the queue of proposals do not help if the processors are
//! the bottleneck, because every replica has to write and apply what is queued. Events are only dropped if they are very many
//! and commits are slow as well: a cluster with slow disks and few events loses none, and neither does a large one that keeps up.

use std::time::Duration;

/// Events per second that a replica always records.
const RATE: u32 = 200;
/// After a quiet time, it records at once what it could have recorded in this time.
const BURST: Duration = Duration::from_secs(5);
/// A commit of statuses that takes longer shows congestion. Without it, a commit takes little more than a sync of the disk.
const SLOW: Duration = Duration::from_millis(25);
/// How long a slow commit counts.
const CONGESTED: Duration = Duration::from_secs(1);

/// What a replica has seen lately. All times are those of the monotonic clock.
#[derive(Default)]
pub(crate) struct Shedding {
    /// When the events so far would all have been recorded at `RATE`.
    paid_until: Duration,
    congested_until: Duration,
}

impl Shedding {
    /// Notes how long a commit of statuses has taken.
    pub(crate) fn note_commit(&mut self, began: Duration, now: Duration) {
        if now.saturating_sub(began) > SLOW {
            self.congested_until = now + CONGESTED;
        }
    }

    /// Whether a `Normal` event is to be recorded.
    pub(super) fn admits(&mut self, now: Duration) -> bool {
        let paid_until = self.paid_until.max(now) + Duration::from_secs(1) / RATE;
        let is_within_rate = paid_until <= now + BURST;
        if is_within_rate {
            self.paid_until = paid_until;
        }
        is_within_rate || now >= self.congested_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    fn admitted(shedding: &mut Shedding, now: Duration) -> usize {
        (0..5000).filter(|_| shedding.admits(now)).count()
    }

    #[test]
    fn a_replica_that_keeps_up_drops_nothing() {
        let mut shedding = Shedding::default();
        shedding.note_commit(NOW - SLOW, NOW);
        assert_eq!(admitted(&mut shedding, NOW), 5000);
    }

    #[test]
    fn a_congested_one_keeps_to_the_rate_until_it_has_recovered() {
        let mut shedding = Shedding::default();
        shedding.note_commit(NOW - 2 * SLOW, NOW);
        assert_eq!(admitted(&mut shedding, NOW), 1000);
        assert_eq!(admitted(&mut shedding, NOW + CONGESTED / 2), 100);
        assert_eq!(admitted(&mut shedding, NOW + CONGESTED), 5000);
    }
}
