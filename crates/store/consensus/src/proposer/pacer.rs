//! Decides when to send a batch of proposals: a leader sends it to the log, and a follower to the
//! leader.
//!
//! A batch costs far more than a proposal in it, so it pays to wait for proposals that are about to
//! arrive. Writers that have just been answered are likely to come back, so the number of writers
//! is estimated as the recent peak of unanswered writes. A batch waits for half of them: one half
//! is then being committed while the requests of the other half are processed. Up to three writers
//! never wait.
//!
//! Proposals in the lane of Events are not urgent and do not count as writes. They wait to be sent
//! with the next batch of writes.
//!
//! Rounds of reads are paced in the same way, with readers in place of writers.

use std::time::Duration;

use kontiki_base::limits;
use kontiki_replication::Lane;
use tokio::time::Instant;

/// The longest time that a batch waits for further writes.
const WRITE_DELAY: Duration = Duration::from_millis(2);
/// The longest time that Events wait for a write.
const EVENT_DELAY: Duration = Duration::from_millis(4);
/// After this long without an unanswered write, the estimate of concurrent writers is reset.
const IDLE_AFTER: Duration = Duration::from_millis(20);

/// The proposals that wait for a batch.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Backlog {
    pub writes: usize,
    pub events: usize,
    pub bytes: usize,
}

impl Backlog {
    /// Whether there is no reason to wait for more, given the number of writes that a batch should
    /// have.
    pub(crate) fn is_enough(&self, wanted: usize) -> bool {
        self.writes >= wanted.max(1) || self.bytes >= limits::ENTRY_SOFT_BYTES
    }
}

/// The number of writes among proposals in these lanes.
pub(crate) fn count_writes(lanes: impl Iterator<Item = Lane>) -> usize {
    lanes.filter(|lane| *lane != Lane::Events).count()
}

/// What to do with a backlog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    /// There is nothing to send.
    Idle,
    /// Ask again at this time, or when the backlog has grown.
    WaitUntil(Instant),
    Send,
}

#[derive(Default)]
pub(crate) struct Pacer {
    /// The estimated number of concurrent writers.
    writers: usize,
    /// Writes that were sent and are not answered yet.
    in_flight: usize,
    last_answer: Option<Instant>,
    /// The latest time at which the next batch is sent.
    deadline: Option<Instant>,
}

impl Pacer {
    /// The number of writes that a batch waits for.
    pub(crate) fn wanted(&self) -> usize {
        self.writers / 2
    }

    pub(crate) fn pace(&mut self, backlog: Backlog, now: Instant) -> Pace {
        if backlog.writes + backlog.events == 0 {
            self.deadline = None;
            return Pace::Idle;
        }
        let was_idle = self.last_answer.is_some_and(|at| now >= at + IDLE_AFTER);
        if was_idle && self.in_flight == 0 {
            self.writers = 0;
        }
        self.observe(backlog);
        if !backlog.is_enough(self.wanted()) {
            let delay = match backlog.writes {
                0 => EVENT_DELAY,
                _ => WRITE_DELAY,
            };
            let deadline = self.deadline.map_or(now + delay, |at| at.min(now + delay));
            if now < deadline {
                self.deadline = Some(deadline);
                return Pace::WaitUntil(deadline);
            }
            // The expected writers did not arrive in time, so lower the estimate.
            self.writers = self.in_flight + backlog.writes;
        }
        self.deadline = None;
        Pace::Send
    }

    /// Updates the estimate of concurrent writers. `pace` does this too, but must not be called
    /// while no batch can be sent.
    pub(crate) fn observe(&mut self, backlog: Backlog) {
        self.writers = self.writers.max(self.in_flight + backlog.writes);
    }

    pub(crate) fn sent(&mut self, writes: usize) {
        self.in_flight += writes;
    }

    /// Records the answer to writes that were passed to `sent`.
    pub(crate) fn answered(&mut self, writes: usize, now: Instant) {
        self.in_flight -= writes;
        self.last_answer = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writes(writes: usize) -> Backlog {
        Backlog { writes, ..Backlog::default() }
    }

    /// A pacer that has just answered this many writers.
    fn after(writers: usize, now: Instant) -> Pacer {
        let mut pacer = Pacer::default();
        assert_eq!(pacer.pace(writes(writers), now), Pace::Send);
        pacer.sent(writers);
        pacer.answered(writers, now);
        pacer
    }

    #[test]
    fn few_writers_never_wait() {
        let now = Instant::now();
        for writers in 1..=3 {
            let mut pacer = after(writers, now);
            assert_eq!(pacer.pace(writes(0), now), Pace::Idle);
            for _ in 0..writers {
                assert_eq!(pacer.pace(writes(1), now), Pace::Send);
                pacer.sent(1);
            }
        }
    }

    #[test]
    fn batch_waits_for_half_of_the_writers_unless_it_is_full() {
        let now = Instant::now();
        let mut pacer = after(64, now);
        let waiting = Pace::WaitUntil(now + WRITE_DELAY);
        assert_eq!(pacer.pace(writes(1), now), waiting);
        let later = now + WRITE_DELAY / 2;
        assert_eq!(pacer.pace(writes(31), later), waiting);
        assert_eq!(pacer.pace(writes(32), later), Pace::Send);
        let full = Backlog { bytes: limits::ENTRY_SOFT_BYTES, ..writes(1) };
        assert_eq!(pacer.pace(full, later), Pace::Send);
    }

    #[test]
    fn events_alone_leave_after_their_delay_and_hold_up_no_write() {
        let now = Instant::now();
        let events = |writes| Backlog { writes, events: 100, bytes: 0 };
        let mut pacer = after(1, now);
        let deadline = now + EVENT_DELAY;
        assert_eq!(pacer.pace(events(0), now), Pace::WaitUntil(deadline));
        assert_eq!(pacer.pace(events(0), deadline), Pace::Send);
        assert_eq!(pacer.pace(events(1), deadline), Pace::Send);

        let mut pacer = after(64, now);
        assert_eq!(pacer.pace(events(0), now), Pace::WaitUntil(deadline));
        let sooner = Pace::WaitUntil(now + WRITE_DELAY);
        assert_eq!(pacer.pace(events(1), now), sooner);
    }

    #[test]
    fn writers_that_have_left_are_forgotten() {
        let now = Instant::now();
        assert_eq!(after(64, now).pace(writes(1), now + IDLE_AFTER), Pace::Send);

        let mut pacer = after(64, now);
        let deadline = now + WRITE_DELAY;
        assert_eq!(pacer.pace(writes(1), now), Pace::WaitUntil(deadline));
        assert_eq!(pacer.pace(writes(1), deadline), Pace::Send);
        pacer.sent(1);
        pacer.answered(1, deadline);
        assert_eq!(pacer.pace(writes(1), deadline), Pace::Send);
    }
}
