//! Priority levels and their seats: how many each level has, lends and may borrow, and which
//! waiting request is next.
//!
//! ```text
//! seats of a level:  ├── lower: always its own ──┼── lendable: in the pool while it needs less ──┤ nominal
//!                    others' lendable seats may be borrowed beyond nominal, up to upper
//! ```
//! A free seat goes first to a level within its lower limit, then to one below its nominal limit,
//! then to borrowers. Upstream adjusts the limits every ten seconds; here lendable seats are
//! available at once. This module has no clock and wakes no tasks.

use std::sync::Arc;

use super::queues::{Charge, Queues, QueuingConfig};

/// The configuration of one level.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    pub name: Arc<str>,
    pub shares: u32,
    pub lendable_percent: u32,
    pub borrowing_limit_percent: Option<u32>,
    pub limit: LimitResponse,
}

/// What happens to a request for which no seat is free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitResponse {
    /// Requests are not limited.
    Exempt,
    Reject,
    Queue(QueuingConfig),
}

/// The state of one level.
#[derive(Debug)]
pub struct Level<T> {
    pub config: Config,
    pub lower: u32,
    pub nominal: u32,
    pub upper: u32,
    pub executing: u32,
    pub queues: Queues<T>,
    /// The level was removed from the configuration. Its executing and queued requests still
    /// finish.
    is_removed: bool,
}

#[derive(Debug)]
pub struct Levels<T> {
    levels: Vec<Level<T>>,
    total: u32,
    /// Lendable seats of all levels, and how many of them are taken.
    pool: u32,
    pool_taken: u32,
}

/// A request that got its seat after waiting.
#[derive(Debug)]
pub struct Seated<T> {
    pub item: T,
    pub level_idx: usize,
    pub width: u32,
    pub charge: Charge,
}

const NO_QUEUES: QueuingConfig = QueuingConfig { n_queues: 0, hand_size: 0, max_length: 0 };

impl<T> Level<T> {
    /// The number of occupied seats beyond those that are reserved for the level.
    fn borrowed(&self, executing: u32) -> u32 {
        executing.saturating_sub(self.lower)
    }

    fn is_idle(&self) -> bool {
        self.executing == 0 && self.queues.n_waiting() == 0
    }
}

impl<T> Levels<T> {
    pub fn new(total: u32) -> Self {
        Self { levels: Vec::new(), total, pool: 0, pool_taken: 0 }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Level<T>> {
        self.levels.iter().filter(|level| !level.is_removed)
    }

    /// Applies a new configuration. Returns the index of each level.
    pub fn configure(&mut self, configs: Vec<Config>) -> Vec<usize> {
        for level in &mut self.levels {
            let has_name = |config: &Config| config.name == level.config.name;
            level.is_removed = !configs.iter().any(has_name);
        }
        let indexes = configs.into_iter().map(|config| self.upsert(config)).collect();
        let limits =
            |level: &Level<T>| !level.is_removed && level.config.limit != LimitResponse::Exempt;
        let shares = self.iter().map(|level| u64::from(level.config.shares)).sum::<u64>().max(1);
        let total = self.total;
        let mut pool = 0;
        for level in &mut self.levels {
            if !limits(level) {
                // Remaining requests of a removed level are executed one at a time.
                (level.lower, level.nominal, level.upper) = (1, 1, 1);
                continue;
            }
            let config = &level.config;
            let nominal = (u64::from(total) * u64::from(config.shares)).div_ceil(shares);
            // At most `total`, so the cast is lossless.
            level.nominal = (nominal as u32).max(1);
            let lendable = percent_of(level.nominal, config.lendable_percent).min(level.nominal);
            level.lower = level.nominal - lendable;
            level.upper = match config.borrowing_limit_percent {
                Some(percent) => {
                    let borrowed = percent_of(level.nominal, percent);
                    level.nominal.saturating_add(borrowed).min(total)
                }
                None => total,
            };
            level.upper = level.upper.max(level.nominal);
            pool += lendable;
        }
        self.pool = pool;
        let taken = self.levels.iter().map(|level| level.borrowed(level.executing));
        self.pool_taken = taken.sum();
        indexes
    }

    /// Updates or adds the level with this name, and returns its index.
    fn upsert(&mut self, config: Config) -> usize {
        let shape = match config.limit {
            LimitResponse::Queue(shape) => shape,
            LimitResponse::Exempt | LimitResponse::Reject => NO_QUEUES,
        };
        let same = self.levels.iter().position(|level| level.config.name == config.name);
        if let Some(idx) = same {
            let level = &mut self.levels[idx];
            level.config = config;
            level.queues.reconfigure(shape);
            return idx;
        }
        let level = Level {
            config,
            lower: 0,
            nominal: 0,
            upper: 0,
            executing: 0,
            queues: Queues::new(shape),
            is_removed: false,
        };
        let free = self.levels.iter().position(|level| level.is_removed && level.is_idle());
        match free {
            Some(idx) => {
                self.levels[idx] = level;
                idx
            }
            None => {
                self.levels.push(level);
                self.levels.len() - 1
            }
        }
    }

    /// Limits the width of a request to the level's nominal seats.
    pub fn clamp_width(&self, level_idx: usize, width: u32) -> u32 {
        width.clamp(1, self.levels[level_idx].nominal.max(1))
    }

    fn has_room(&self, level: &Level<T>, width: u32) -> bool {
        let after = level.executing + width;
        let more = level.borrowed(after) - level.borrowed(level.executing);
        // One request may always execute, so that a level that lends all its seats is not starved.
        level.executing == 0 || (after <= level.upper && self.pool_taken + more <= self.pool)
    }

    /// Takes seats immediately, unless there are too few or the level has queued requests.
    pub fn take(&mut self, level_idx: usize, width: u32) -> bool {
        let level = &self.levels[level_idx];
        let is_free = level.queues.n_waiting() == 0 && self.has_room(level, width);
        if is_free {
            self.seat(level_idx, width);
        }
        is_free
    }

    fn seat(&mut self, level_idx: usize, width: u32) {
        let level = &mut self.levels[level_idx];
        let before = level.borrowed(level.executing);
        level.executing += width;
        self.pool_taken += level.borrowed(level.executing) - before;
    }

    /// Returns the seats of a finished request. If it has waited, `queue` is what its queue was
    /// charged, and its execution time.
    pub fn release(&mut self, level_idx: usize, width: u32, queue: Option<(Charge, u64)>) {
        let level = &mut self.levels[level_idx];
        let before = level.borrowed(level.executing);
        level.executing -= width;
        self.pool_taken -= before - level.borrowed(level.executing);
        if let Some((charge, took_us)) = queue {
            level.queues.settle(charge, width, took_us);
        }
    }

    /// Adds a request to a queue, or returns its item if all its queues are full.
    pub fn wait(
        &mut self,
        level_idx: usize,
        flow_hash: u64,
        ticket: u64,
        width: u32,
        item: T,
    ) -> Result<(), T> {
        let queues = &mut self.levels[level_idx].queues;
        queues.push(flow_hash, ticket, width, item)
    }

    /// Removes a cancelled request from its queue.
    pub fn leave(&mut self, level_idx: usize, ticket: u64) -> bool {
        self.levels[level_idx].queues.remove(ticket)
    }

    /// Dispatches queued requests while there are free seats.
    pub fn dispatch(&mut self) -> Vec<Seated<T>> {
        let mut seated = Vec::new();
        while let Some(level_idx) = self.next() {
            let Some(next) = self.levels[level_idx].queues.pop() else {
                break;
            };
            self.seat(level_idx, next.width);
            seated.push(Seated {
                item: next.item,
                level_idx,
                width: next.width,
                charge: next.charge,
            });
        }
        seated
    }

    /// The level that gets the next seat, if there is a free seat for any waiting request.
    fn next(&self) -> Option<usize> {
        let waiting = self.levels.iter().enumerate().filter_map(|(idx, level)| {
            let width = level.queues.next_width()?;
            self.has_room(level, width).then_some((idx, level, width))
        });
        let priority = |(_, level, width): &(usize, &Level<T>, u32)| {
            let after = level.executing + width;
            let class = match after {
                after if after <= level.lower => 0,
                after if after <= level.nominal => 1,
                _ => 2,
            };
            (class, u64::from(level.executing) * 1000 / u64::from(level.nominal.max(1)))
        };
        waiting.min_by_key(priority).map(|(idx, ..)| idx)
    }
}

/// A percentage of `seats`, rounded to the nearest integer.
fn percent_of(seats: u32, percent: u32) -> u32 {
    let share = (u64::from(seats) * u64::from(percent) + 50) / 100;
    u32::try_from(share).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHAPE: QueuingConfig = QueuingConfig { n_queues: 8, hand_size: 2, max_length: 5 };

    fn config(name: &str, shares: u32, lendable_percent: u32) -> Config {
        Config {
            name: name.into(),
            shares,
            lendable_percent,
            borrowing_limit_percent: None,
            limit: LimitResponse::Queue(SHAPE),
        }
    }

    fn fill(levels: &mut Levels<u32>, idx: usize) -> u32 {
        let mut n_seats = 0;
        while levels.take(idx, 1) {
            n_seats += 1;
        }
        n_seats
    }

    #[test]
    fn seats_follow_shares_and_idle_seats_are_lent() {
        let mut levels: Levels<u32> = Levels::new(100);
        let indexes =
            levels.configure(vec![config("a", 30, 50), config("b", 70, 100), config("c", 0, 0)]);
        let limits = |idx: usize| {
            let level = &levels.levels[idx];
            (level.lower, level.nominal, level.upper)
        };
        assert_eq!(limits(indexes[0]), (15, 30, 100));
        assert_eq!(limits(indexes[1]), (0, 70, 100));
        assert_eq!(limits(indexes[2]), (1, 1, 100));
        // A single busy level borrows all lendable seats, but not the reserved ones.
        assert_eq!(fill(&mut levels, indexes[1]), 85);
        assert_eq!(fill(&mut levels, indexes[0]), 15);
        assert_eq!(fill(&mut levels, indexes[2]), 1);
    }

    #[test]
    fn lender_regains_seats_before_borrowers() {
        let mut levels: Levels<u32> = Levels::new(10);
        let [a, b] = levels.configure(vec![config("a", 50, 100), config("b", 50, 100)])[..] else {
            panic!("two levels");
        };
        assert_eq!(fill(&mut levels, b), 10);
        for n in 0..3 {
            levels.wait(b, 1, n, 1, 100).unwrap();
            levels.wait(a, 2, 10 + n, 1, 1).unwrap();
        }
        // A level without executing requests always gets one seat.
        let seated: Vec<u32> = levels.dispatch().iter().map(|level| level.item).collect();
        assert_eq!(seated, [1]);
        levels.release(b, 1, None);
        levels.release(b, 1, None);
        levels.release(b, 1, None);
        let seated: Vec<u32> = levels.dispatch().iter().map(|level| level.item).collect();
        assert_eq!(seated, [1, 1], "the lender gets both seats, the borrower none");
        assert_eq!((levels.levels[a].executing, levels.levels[b].executing), (3, 7));
        levels.release(b, 1, None);
        assert_eq!(levels.dispatch().len(), 1);
        assert_eq!(levels.levels[b].queues.n_waiting(), 2);
    }

    #[test]
    fn borrowing_limit_is_enforced() {
        let mut levels: Levels<u32> = Levels::new(100);
        let limited = Config { borrowing_limit_percent: Some(20), ..config("a", 50, 0) };
        let indexes = levels.configure(vec![limited, config("b", 50, 100)]);
        assert_eq!(fill(&mut levels, indexes[0]), 60);
    }

    #[test]
    fn maximum_shares_do_not_overflow() {
        const MAX: u32 = i32::MAX as u32;
        let mut levels: Levels<u32> = Levels::new(1024);
        let all = Config { borrowing_limit_percent: Some(MAX), ..config("a", MAX, 0) };
        let indexes = levels.configure(vec![all, config("b", 1, 0), config("c", MAX, 0)]);
        let level = |idx: usize| &levels.levels[indexes[idx]];
        assert_eq!((level(0).nominal, level(0).upper), (512, 1024));
        assert_eq!((level(1).nominal, level(2).nominal), (1, 512));
    }

    #[test]
    fn reconfiguration_keeps_executing_and_queued_requests() {
        let mut levels: Levels<u32> = Levels::new(10);
        let [a, b] = levels.configure(vec![config("a", 50, 0), config("b", 50, 0)])[..] else {
            panic!("two levels");
        };
        assert_eq!(fill(&mut levels, b), 5);
        levels.wait(b, 1, 7, 1, 70).unwrap();
        let again = levels.configure(vec![config("c", 50, 0), config("a", 50, 0)]);
        assert_eq!(again, [2, a], "b is not free yet");
        for _ in 0..5 {
            levels.release(b, 1, None);
        }
        assert_eq!(levels.dispatch()[0].item, 70);
        levels.release(b, 1, None);
        assert_eq!(levels.configure(vec![config("d", 1, 0)]), [a]);
        assert_eq!(levels.iter().count(), 1);
    }

    #[test]
    fn wide_request_waits_for_all_its_seats() {
        let mut levels: Levels<u32> = Levels::new(10);
        let [a] = levels.configure(vec![config("a", 1, 0)])[..] else { panic!("one level") };
        assert_eq!(levels.clamp_width(a, 99), 10);
        assert!(levels.take(a, 6));
        assert!(!levels.take(a, 6));
        levels.wait(a, 1, 1, 6, 1).unwrap();
        assert!(!levels.take(a, 1), "it would overtake the one that waits");
        levels.release(a, 6, None);
        assert_eq!(levels.dispatch().len(), 1);
    }
}
