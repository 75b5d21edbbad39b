//! Decides when a replica may start a backup.
//!
//! Each replica measures waiting times on its own monotonic clock, from the moment when it saw the
//! backup record change. If replicas compared their wall clocks instead, one wrong clock could
//! cause continuous backups, or none at all. Only a replica that has just started uses its wall
//! clock, to find the age of the last backup.

use std::time::Duration;

use kontiki_base::clock::Clock;

use crate::record::Record;

/// Another replica takes over if the holder's heartbeat has not changed for this long.
pub(crate) const HOLDER_TIMEOUT: Duration = Duration::from_secs(40);
/// Time until the next attempt after a failure, unless the interval is shorter.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// A replica whose attempt has failed waits this much longer, so that another replica makes the
/// next attempt.
const FAILED_REPLICA_DELAY: Duration = Duration::from_secs(2);

pub(crate) struct Timer {
    interval: Duration,
    /// This replica's name, and the id of this process as a holder.
    replica: String,
    holder: String,
    seen: Record,
    changed_at: Duration,
    /// When the last attempt began. Periods count from there, so that the duration of a backup does
    /// not stretch them.
    claimed_at: Duration,
    period_ends_at: Duration,
}

impl Timer {
    pub(crate) fn new(
        interval: Duration,
        replica: String,
        holder: String,
        record: Record,
        clock: &dyn Clock,
    ) -> Self {
        let taken_ms =
            if record.is_due_now { None } else { record.last.as_ref().map(|last| last.unix_ms) };
        // A backup dated far in the future is treated like an old one.
        let distance = taken_ms.map(|it| Duration::from_millis(it.abs_diff(clock.unix_ms())));
        let left = distance.map_or(Duration::ZERO, |it| interval.saturating_sub(it));
        Self {
            interval,
            replica,
            holder,
            seen: record,
            changed_at: clock.monotonic(),
            claimed_at: clock.monotonic(),
            period_ends_at: clock.monotonic() + left,
        }
    }

    /// Notes when the record changes.
    pub(crate) fn observe(&mut self, record: &Record, clock: &dyn Clock) {
        let now = clock.monotonic();
        if *record != self.seen {
            if record.number != self.seen.number {
                self.claimed_at = now;
            }
            if record.last != self.seen.last {
                self.period_ends_at = self.claimed_at + self.interval;
            }
            if record.is_due_now {
                self.period_ends_at = now;
            }
            self.seen.clone_from(record);
            self.changed_at = now;
        }
    }

    /// Observes the current record, and tells whether this replica should claim the next backup.
    pub(crate) fn is_due(&mut self, record: &Record, clock: &dyn Clock) -> bool {
        self.observe(record, clock);
        let now = clock.monotonic();
        let retry_delay = RETRY_DELAY.min(self.interval);
        let delay = match (&record.holder, &record.failure) {
            // This process runs no backup during this call. If the record still names it as the
            // holder, an earlier write with an unknown outcome was committed.
            (Some(holder), _) if *holder == self.holder => Duration::ZERO,
            (Some(_), _) => HOLDER_TIMEOUT,
            (None, _) if record.is_due_now => Duration::ZERO,
            (None, Some(it)) if it.replica == self.replica => retry_delay + FAILED_REPLICA_DELAY,
            (None, Some(_)) => retry_delay,
            (None, None) => Duration::ZERO,
        };
        now >= self.period_ends_at && now >= self.changed_at + delay
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::clock::ManualClock;

    use super::super::record::{Completed, Failure};
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);
    const NOW_MS: u64 = 1_000_000_000;

    fn taken_at(unix_ms: u64) -> Record {
        let last = Completed { unix_ms, ..Completed::default() };
        Record { last: Some(last), ..Record::default() }
    }

    /// How long a replica waits if it starts with the record `at_start` and then sees `then`.
    fn wait(at_start: &Record, then: &Record) -> Duration {
        let clock = ManualClock::new(NOW_MS);
        let mut timer = Timer::new(HOUR, "me".into(), "mine".into(), at_start.clone(), &*clock);
        while !timer.is_due(then, &*clock) {
            clock.advance(Duration::from_secs(1));
        }
        Duration::from_millis(clock.unix_ms() - NOW_MS)
    }

    #[test]
    fn a_restart_waits_for_the_rest_of_the_period() {
        for (record, left) in [
            (Record::default(), Duration::ZERO),
            (taken_at(NOW_MS - 900_000), HOUR * 3 / 4),
            (taken_at(0), Duration::ZERO),
            (taken_at(2 * NOW_MS), Duration::ZERO),
        ] {
            assert_eq!(wait(&record, &record), left);
        }
    }

    #[test]
    fn the_wrong_clock_of_another_replica_does_not_change_the_period() {
        for unix_ms in [0, NOW_MS, 2 * NOW_MS] {
            assert_eq!(wait(&Record::default(), &taken_at(unix_ms)), HOUR);
        }
    }

    #[test]
    fn a_damaged_backup_is_replaced_at_once() {
        let damaged = Record { is_due_now: true, ..taken_at(NOW_MS) };
        assert_eq!(wait(&taken_at(NOW_MS), &damaged), Duration::ZERO);
        assert_eq!(wait(&damaged, &damaged), Duration::ZERO);
    }

    #[test]
    fn a_slow_backup_does_not_stretch_the_period() {
        let clock = ManualClock::new(NOW_MS);
        let mut timer = Timer::new(HOUR, "me".into(), "mine".into(), taken_at(0), &*clock);
        clock.advance(HOUR);
        let mut record = taken_at(0);
        record.number = 1;
        record.holder = Some("other".into());
        assert!(!timer.is_due(&record, &*clock));
        clock.advance(HOUR / 2);
        record.last = taken_at(NOW_MS).last;
        record.holder = None;
        assert!(!timer.is_due(&record, &*clock));
        clock.advance(HOUR / 2);
        assert!(timer.is_due(&record, &*clock));
    }

    #[test]
    fn others_take_over_from_a_replica_that_died_or_failed() {
        let held_by = |holder: &str| Record { holder: Some(holder.into()), ..Record::default() };
        let failed_at = |replica: &str| Record {
            failure: Some(Failure { replica: replica.into(), ..Failure::default() }),
            ..Record::default()
        };
        let wait = |record| wait(&Record::default(), &record);
        assert_eq!(wait(held_by("other")), HOLDER_TIMEOUT);
        assert_eq!(wait(held_by("mine")), Duration::ZERO);
        assert_eq!(wait(failed_at("other")), RETRY_DELAY);
        assert!(wait(failed_at("me")) > RETRY_DELAY);
    }
}
