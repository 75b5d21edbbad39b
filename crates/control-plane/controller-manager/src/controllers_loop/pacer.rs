//! Decides how much the loop coalesces its writes, from the number of workloads and Services that
//! are changing.
//!
//! In kube-controller-manager, a key waits behind all other busy keys, and its next reconcile
//! covers whatever has happened meanwhile. Our queue is drained at once, so without a delay each
//! change of each pod would cause several writes. The delay follows the number of keys and not that
//! of writes, so that a few rollouts are never slowed down, however large they are.

use std::collections::HashSet;
use std::time::Duration;

use super::WorkItem;

/// The period in which keys are counted.
const WINDOW: Duration = Duration::from_secs(5);
/// Nothing is delayed while at most this many keys write within a window. One rollout behind a
/// Service involves five keys.
const QUIET_KEYS: usize = 50;
/// From this many keys on, delays have their full length.
const BUSY_KEYS: usize = 150;

/// All times are readings of the caller's monotonic clock.
#[derive(Default)]
pub(super) struct Pacer {
    window_start: Duration,
    /// The keys that have written in the current window, at most `BUSY_KEYS`.
    keys: HashSet<WorkItem>,
    /// The number of keys that wrote in the previous window.
    n_previous: usize,
}

impl Pacer {
    pub(super) fn tick(&mut self, now: Duration) {
        let age = now.saturating_sub(self.window_start);
        if age >= WINDOW {
            self.n_previous = if age < 2 * WINDOW { self.keys.len() } else { 0 };
            self.keys.clear();
            self.window_start = now;
        }
    }

    pub(super) fn record_write(&mut self, item: &WorkItem) {
        if self.keys.len() < BUSY_KEYS {
            self.keys.insert(item.clone());
        }
    }

    /// The delay for the current load, between zero and `max`.
    pub(super) fn delay(&self, max: Duration) -> Duration {
        let n_keys = self.keys.len().max(self.n_previous);
        max * n_keys.saturating_sub(QUIET_KEYS) as u32 / (BUSY_KEYS - QUIET_KEYS) as u32
    }
}

#[cfg(test)]
mod tests {
    use kontiki_controllers::WorkKey;

    use super::*;

    const MAX: Duration = Duration::from_secs(1);

    fn record(pacer: &mut Pacer, n_keys: usize) {
        for n in 0..n_keys {
            pacer.record_write(&(0, WorkKey::new("default", n.to_string())));
        }
    }

    #[test]
    fn delay_follows_the_number_of_keys_and_not_of_writes() {
        let mut pacer = Pacer::default();
        for _ in 0..100 {
            record(&mut pacer, QUIET_KEYS);
        }
        assert_eq!(pacer.delay(MAX), Duration::ZERO);
        record(&mut pacer, (QUIET_KEYS + BUSY_KEYS) / 2);
        assert_eq!(pacer.delay(MAX), MAX / 2);
        record(&mut pacer, 10 * BUSY_KEYS);
        assert_eq!((pacer.delay(MAX), pacer.keys.len()), (MAX, BUSY_KEYS));
    }

    #[test]
    fn delay_ends_after_a_quiet_window() {
        let mut pacer = Pacer::default();
        record(&mut pacer, BUSY_KEYS);
        pacer.tick(WINDOW);
        assert_eq!(pacer.delay(MAX), MAX);
        pacer.tick(2 * WINDOW);
        assert_eq!(pacer.delay(MAX), Duration::ZERO);
        record(&mut pacer, BUSY_KEYS);
        pacer.tick(4 * WINDOW);
        assert_eq!(pacer.delay(MAX), Duration::ZERO);
    }
}
