//! Disk faults: slow disks, full disks and write errors.
//!
//! Any failed write ends its process, because the contents of the disk are unknown afterwards.

use std::time::Duration;

use tokio::time::Instant;

use super::{Id, World};

/// One in this many durable writes fails.
const ERROR_ONE_IN: u64 = 400;
/// The most writes that fit into the reserve of a full disk.
const RESERVE: u64 = 200;

impl World {
    /// Slows down all disks for a while.
    pub(super) fn slow_down_disks(&self) {
        let until = Instant::now() + Duration::from_millis(500 + self.below(1500));
        *self.slow_until.lock() = Some(until);
        self.stats.lock().slow_disks += 1;
    }

    /// The duration of the next durable write.
    pub fn disk_time(&self, id: Id) -> Duration {
        let slow_until = *self.slow_until.lock();
        let is_slow = slow_until.is_some_and(|until| Instant::now() < until);
        let max_us = if is_slow { 150_000 } else { 3_000 };
        let time = Duration::from_micros(self.below(max_us));
        let latency = *self.latency.lock();
        if latency.sync.is_zero() || latency.fast_disk == Some(id) {
            return time;
        }
        // On a real disk, a write may have to wait for the sync of the log's watermark first.
        time + latency.sync * (1 + self.below(2) as u32)
    }

    /// Fills one disk or all of them up to a reserve. If any is full already, frees all of them
    /// instead.
    pub(super) fn fill_disks(&self) {
        let mut full = self.full.lock();
        if !full.is_empty() {
            full.clear();
            return;
        }
        let one = self.any_replica();
        let all = self.below(3) == 0;
        for id in self.replicas() {
            if all || id == one {
                full.insert(id, self.below(RESERVE));
            }
        }
        self.stats.lock().full_disks += 1;
    }

    /// The free space that a replica sees on its disk. The reserve of a full disk is too small to
    /// count.
    pub fn free_bytes(&self, id: Id) -> u64 {
        let is_full = self.full.lock().contains_key(&id);
        if is_full { 0 } else { 1 << 40 }
    }

    /// Whether a replica's next write fails, because its disk is full or broken.
    pub fn write_fails(&self, id: Id) -> bool {
        // A starting replica is spared, because the simulation waits for it.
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
        self.stats.lock().disk_errors += u64::from(fails);
        fails
    }

    /// For an interrupted write: the number of complete records, and whether a part of the next one
    /// was written.
    pub fn torn_at(&self, n_records: usize) -> (usize, bool) {
        let n_complete = self.below(n_records as u64 + 1) as usize;
        let is_torn = n_complete < n_records && self.below(2) == 0;
        self.stats.lock().torn += u64::from(is_torn);
        (n_complete, is_torn)
    }
}
