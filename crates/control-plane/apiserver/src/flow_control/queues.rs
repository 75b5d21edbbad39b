//! The fair queues of one priority level. The hash of a flow selects a few of them (shuffle
//! sharding), and a request joins the shortest.
//!
//! This is start-time fair queuing: each dispatch advances a queue's virtual start time by the
//! estimated duration of the request, and the queue with the earliest start time goes next. The
//! estimate is corrected when the request ends. A flooding flow only fills its own hand of queues.
//! This module has no clock and wakes no tasks.

use std::collections::VecDeque;

/// The minimum estimated duration of a request, in microseconds (upstream's
/// `estimatedServiceDuration`).
const MIN_DURATION_US: u64 = 3000;
/// The window of the moving average of durations, in requests.
const AVERAGE_WINDOW: u64 = 16;

/// Upstream's `QueuingConfiguration`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueuingConfig {
    pub n_queues: usize,
    pub hand_size: usize,
    pub max_length: usize,
}

#[derive(Debug)]
pub struct Queues<T> {
    queues: Vec<Queue<T>>,
    shape: QueuingConfig,
    /// The virtual start time of the last dispatched request.
    now: u64,
    /// The average recent duration, in microseconds. Upstream always assumes `MIN_DURATION_US`. But
    /// under overload requests take a hundred times as long, and one queue would get many turns
    /// before the first is settled, and then none for seconds.
    average_us: u64,
    n_waiting: usize,
}

#[derive(Debug)]
struct Queue<T> {
    waiting: VecDeque<Waiting<T>>,
    /// The virtual start time of the next request.
    next_start: u64,
}

#[derive(Debug)]
struct Waiting<T> {
    ticket: u64,
    width: u32,
    item: T,
}

#[derive(Debug)]
pub struct Dispatched<T> {
    pub item: T,
    pub width: u32,
    pub charge: Charge,
}

/// The estimated cost that was charged to a queue when a request was dispatched.
#[derive(Debug, Clone, Copy)]
pub struct Charge {
    queue_idx: usize,
    /// For each seat, in microseconds.
    estimate_us: u64,
}

impl<T> Queues<T> {
    pub fn new(shape: QueuingConfig) -> Self {
        let mut queues =
            Self { queues: Vec::new(), shape, now: 0, average_us: MIN_DURATION_US, n_waiting: 0 };
        queues.reconfigure(shape);
        queues
    }

    /// Changes the configuration. Queued requests stay in their queues.
    pub fn reconfigure(&mut self, shape: QueuingConfig) {
        self.shape = shape;
        let n_queues = shape.n_queues.max(self.queues.len());
        self.queues.resize_with(n_queues, || Queue { waiting: VecDeque::new(), next_start: 0 });
        let needed = |queue: &Queue<T>| !queue.waiting.is_empty();
        while self.queues.len() > shape.n_queues && !self.queues.last().is_some_and(needed) {
            self.queues.pop();
        }
    }

    pub fn n_waiting(&self) -> usize {
        self.n_waiting
    }

    /// Queues a request. Returns the item if the flow's queues are full.
    pub fn push(&mut self, flow_hash: u64, ticket: u64, width: u32, item: T) -> Result<(), T> {
        let hand = deal(flow_hash, self.shape.n_queues, self.shape.hand_size);
        let shortest = hand.min_by_key(|idx| self.queues[*idx].waiting.len());
        let Some(idx) = shortest else {
            return Err(item);
        };
        let queue = &mut self.queues[idx];
        if queue.waiting.len() >= self.shape.max_length {
            return Err(item);
        }
        if queue.waiting.is_empty() {
            // An idle queue earns no credit.
            queue.next_start = queue.next_start.max(self.now);
        }
        queue.waiting.push_back(Waiting { ticket, width, item });
        self.n_waiting += 1;
        Ok(())
    }

    /// The width of the request that goes next.
    pub fn next_width(&self) -> Option<u32> {
        let queue = &self.queues[self.next_queue()?];
        queue.waiting.front().map(|waiting| waiting.width)
    }

    /// Dequeues the next request.
    pub fn pop(&mut self) -> Option<Dispatched<T>> {
        let queue_idx = self.next_queue()?;
        let queue = &mut self.queues[queue_idx];
        let Waiting { width, item, .. } = queue.waiting.pop_front()?;
        self.now = self.now.max(queue.next_start);
        let estimate_us = self.average_us.max(MIN_DURATION_US);
        queue.next_start += u64::from(width) * estimate_us;
        self.n_waiting -= 1;
        Some(Dispatched { item, width, charge: Charge { queue_idx, estimate_us } })
    }

    /// Corrects a queue's estimated charge by the actual duration of the request.
    pub fn settle(&mut self, charge: Charge, width: u32, took_us: u64) {
        self.average_us =
            self.average_us - self.average_us / AVERAGE_WINDOW + took_us / AVERAGE_WINDOW;
        if let Some(queue) = self.queues.get_mut(charge.queue_idx) {
            let width = u64::from(width);
            queue.next_start = queue
                .next_start
                .saturating_add(width.saturating_mul(took_us))
                .saturating_sub(width * charge.estimate_us);
        }
    }

    /// Removes a cancelled request.
    pub fn remove(&mut self, ticket: u64) -> bool {
        for queue in &mut self.queues {
            let idx = queue.waiting.iter().position(|request| request.ticket == ticket);
            if let Some(idx) = idx {
                queue.waiting.remove(idx);
                self.n_waiting -= 1;
                return true;
            }
        }
        false
    }

    fn next_queue(&self) -> Option<usize> {
        if self.n_waiting == 0 {
            return None;
        }
        self.queues
            .iter()
            .enumerate()
            .filter(|(_, queue)| !queue.waiting.is_empty())
            .min_by_key(|(_, queue)| queue.next_start)
            .map(|(idx, _)| idx)
    }
}

/// Deals `hand_size` distinct queue indexes from a flow's hash (upstream's `shufflesharding`).
fn deal(hash: u64, n_queues: usize, hand_size: usize) -> impl Iterator<Item = usize> {
    let hand_size = hand_size.min(n_queues);
    let mut hand: Vec<usize> = Vec::with_capacity(hand_size);
    let mut hash = hash;
    for dealt in 0..hand_size {
        let left = (n_queues - dealt) as u64;
        // Less than `n_queues`, so the cast is lossless.
        let mut card = (hash % left) as usize;
        hash /= left;
        let mut sorted = hand.clone();
        sorted.sort_unstable();
        // Translates the position among the remaining cards into one of the full deck.
        for taken in sorted {
            if card >= taken {
                card += 1;
            }
        }
        hand.push(card);
    }
    hand.into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHAPE: QueuingConfig = QueuingConfig { n_queues: 16, hand_size: 4, max_length: 3 };

    #[test]
    fn hand_has_distinct_queues() {
        for hash in 0..2000_u64 {
            let hash = hash.wrapping_mul(0x9E37_79B9_7F4A_7C15);
            let mut hand: Vec<usize> = deal(hash, 16, 6).collect();
            hand.sort_unstable();
            hand.dedup();
            assert_eq!(hand.len(), 6, "{hash}");
            assert!(hand.iter().all(|idx| *idx < 16));
        }
        assert_eq!(deal(7, 1, 1).collect::<Vec<_>>(), [0]);
    }

    #[test]
    fn flood_fills_only_its_own_hand() {
        let mut queues = Queues::new(SHAPE);
        let n_queued = (0..100).filter(|n| queues.push(1, *n, 1, "flood").is_ok()).count();
        assert_eq!(n_queued, SHAPE.hand_size * SHAPE.max_length);
        let other = 0x1234_5678_9ABC;
        assert_eq!(queues.push(other, 100, 1, "other"), Ok(()));
        // At most one request from each of the flood's queues comes before it.
        let order: Vec<&str> =
            std::iter::from_fn(|| queues.pop()).map(|request| request.item).collect();
        let idx = order.iter().position(|item| *item == "other").unwrap();
        assert!(idx <= SHAPE.hand_size, "{order:?}");
        assert_eq!(queues.n_waiting(), 0);
    }

    #[test]
    fn slow_flow_is_dispatched_less_often() {
        let one_queue_each = QueuingConfig { n_queues: 2, hand_size: 1, max_length: 100 };
        let mut queues = Queues::new(one_queue_each);
        for n in 0..40 {
            queues.push(0, n, 1, "slow").unwrap();
            queues.push(1, 100 + n, 1, "fast").unwrap();
        }
        let mut slow = 0;
        for _ in 0..22 {
            let next = queues.pop().unwrap();
            let took_us = if next.item == "slow" { 10 * MIN_DURATION_US } else { MIN_DURATION_US };
            slow += usize::from(next.item == "slow");
            queues.settle(next.charge, next.width, took_us);
        }
        assert!((2..=3).contains(&slow), "{slow}");
    }

    #[test]
    fn queues_alternate_under_flood_of_slow_requests() {
        const SEATS: usize = 200;
        let mut queues = Queues::new(SHAPE);
        let mut executing = VecDeque::new();
        let mut longest = 0;
        for turn in 0..4000 {
            while queues.push(1, turn, 1, turn).is_ok() {}
            let next = queues.pop().unwrap();
            // Ignore the first requests, which are dispatched before any duration is known.
            if turn > 2000 {
                longest = longest.max(turn - next.item);
            }
            executing.push_back(next.charge);
            if executing.len() > SEATS {
                let took_us = 100 * MIN_DURATION_US + turn % 7 * 1000;
                queues.settle(executing.pop_front().unwrap(), 1, took_us);
            }
        }
        let n_waiting = (SHAPE.hand_size * SHAPE.max_length) as u64;
        assert!(longest <= 2 * n_waiting, "one has waited for {longest} turns");
    }

    #[test]
    fn cancelled_request_leaves_its_queue() {
        let mut queues = Queues::new(SHAPE);
        queues.push(1, 5, 2, "a").unwrap();
        assert_eq!(queues.next_width(), Some(2));
        assert!(queues.remove(5) && !queues.remove(5));
        assert!(queues.pop().is_none());
    }

    #[test]
    fn reconfiguration_keeps_queued_requests() {
        let mut queues = Queues::new(SHAPE);
        for n in 0..9 {
            queues.push(n * 977, n, 1, n).unwrap();
        }
        queues.reconfigure(QueuingConfig { n_queues: 1, hand_size: 1, max_length: 1 });
        let mut left: Vec<u64> =
            std::iter::from_fn(|| queues.pop()).map(|request| request.item).collect();
        left.sort_unstable();
        assert_eq!(left, (0..9).collect::<Vec<_>>());
    }
}
