//! What goes wrong with disks: they are slow, have no room, or fail.
//!
//! A write that fails is the end of its process, whatever the reason: nobody knows what is on the disk then.

use std::time::Duration;

use tokio::time::Instant;

use super::{Id, World};

/// One durable write in so many fails.
const ERROR_ONE_IN: u64 = 400;
/// Writes that the reserve of a full disk takes at most.
const RESERVE: u64 = 200;

impl World {
    /// Every write takes effect long after it was asked for, though nobody is gone.
    pub(super) fn slow_the_disks(&self) {
        let until = Instant::now() + Duration::from_millis(500 + self.below(1500));
        *self.slow_until.lock() = Some(until);
        self.outcome.lock().slow_disks += 1;
    }

    /// What the next durable write takes.
    pub fn disk_time(&self) -> Duration {
        let is_slow = self
            .slow_until
            .lock()
            .is_some_and(|until| Instant::now() < until);
        let longest_us = if is_slow { 150_000 } else { 3_000 };
        Duration::from_micros(self.below(longest_us))
    }

    /// One disk has no room any more but for a reserve, or all of them; or somebody cleans up.
    pub(super) fn fill_disks(&self) {
        let mut full = self.full.lock();
        if !full.is_empty() {
            full.clear();
            return;
        }
        let (one, all) = (self.any_replica(), self.below(3) == 0);
        for id in self.replicas() {
            if all || id == one {
                full.insert(id, self.below(RESERVE));
            }
        }
        self.outcome.lock().full_disks += 1;
    }

    /// The free space that a replica sees on its disk. The reserve of a full disk is too small to count.
    pub fn free_bytes(&self, id: Id) -> u64 {
        if self.full.lock().contains_key(&id) {
            0
        } else {
            1 << 40
        }
    }

    /// Whether the next write of a replica fails: for want of room, or because the disk is broken.
    pub fn write_fails(&self, id: Id) -> bool {
        // Whoever starts it waits for it.
        if !self.is_running(id) {
            return false;
        }
        let has_room = match self.full.lock().get_mut(&id) {
            Some(0) => false,
            Some(left) => {
                *left -= 1;
                true
            }
            None => true,
        };
        let fails = !has_room || self.one_in(ERROR_ONE_IN);
        self.outcome.lock().disk_errors += u64::from(fails);
        fails
    }

    /// What is left of a number of records when their write is cut short: all of some, and perhaps a part of the next.
    pub fn torn_at(&self, n_records: usize) -> (usize, bool) {
        let whole = self.below(n_records as u64 + 1) as usize;
        let is_torn = whole < n_records && self.below(2) == 0;
        self.outcome.lock().torn += u64::from(is_torn);
        (whole, is_torn)
    }
}
