//! Limits how often a busy watch sends. Each send costs a wake-up, a TLS record and a system call, on the server and on the
//! client, and these cost much more than one more event in the same send.
//!
//! This is a token bucket: a watch sends at once until it has used up its burst, and then once per `SEND_INTERVAL`.

use std::time::Duration;

use tokio::time::Instant;

/// The time between the sends of a busy watch, and so the longest that an event is delayed.
const SEND_INTERVAL: Duration = Duration::from_millis(20);
/// The number of sends that a watch which was quiet can make without a pause.
const BURST: u32 = 32;

pub(crate) struct Pacer {
    /// The time at which the whole burst is available again.
    refilled_at: Instant,
    has_paused: bool,
}

impl Pacer {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            refilled_at: now,
            has_paused: false,
        }
    }

    /// Records that a watch has sent `n_events` and has caught up. Returns how long it has to pause, if at all.
    pub(crate) fn pause_after(&mut self, n_events: usize, now: Instant) -> Option<Duration> {
        let has_paused = std::mem::take(&mut self.has_paused);
        self.refilled_at = match n_events {
            0 => return None,
            // The pause has saved nothing. The client may be waiting for each event before it causes the next.
            1 if has_paused => now + SEND_INTERVAL * (BURST / 2),
            _ => self.refilled_at.max(now) + SEND_INTERVAL,
        };
        let pause = (self.refilled_at - now).saturating_sub(SEND_INTERVAL * BURST);
        self.has_paused = !pause.is_zero();
        self.has_paused.then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pauses of a watch that sends `n_events` at a time, and finds the next ones `gap` after each send or pause.
    fn pauses(n_sends: u32, n_events: usize, gap: Duration) -> Vec<Duration> {
        let mut now = Instant::now();
        let mut pacer = Pacer::new(now);
        let send = |_| {
            let pause = pacer.pause_after(n_events, now);
            now += pause.unwrap_or_default() + gap;
            pause
        };
        (0..n_sends).filter_map(send).collect()
    }

    #[test]
    fn quiet_watch_never_pauses() {
        assert!(pauses(1000, 5, SEND_INTERVAL).is_empty());
        assert!(pauses(BURST, 5, Duration::ZERO).is_empty());
    }

    #[test]
    fn events_that_a_watch_does_not_select_cause_no_pause() {
        assert!(pauses(1000, 0, Duration::ZERO).is_empty());
    }

    #[test]
    fn busy_watch_sends_once_per_interval() {
        assert_eq!(pauses(BURST + 100, 5, Duration::ZERO), [SEND_INTERVAL; 100]);
    }

    #[test]
    fn client_that_waits_for_each_event_seldom_pauses() {
        let n_pauses = pauses(10 * BURST, 1, Duration::ZERO).len();
        assert!((1..20).contains(&n_pauses), "{n_pauses}");
    }
}
