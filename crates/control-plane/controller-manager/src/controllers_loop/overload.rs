//! Handles overload of the controllers: delays new rollouts, throttles Events, and exports the
//! queue delay as a metric for the health checks.
//!
//! A rollout only takes its next step when its new pods are ready. Starting fewer rollouts
//! therefore reduces the work in every queue, including the queues of the scheduler and the nodes.

use std::collections::HashSet;
use std::time::Duration;

use kontiki_base::metrics::METRICS;
use kontiki_controllers::Plan;
use kontiki_replication::ReplicatedStore;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::pacer::Pacer;
use super::{Loop, WorkItem};
use crate::queue::WorkQueue;

/// How often the delay of the queues is checked.
const CHECK_PERIOD: Duration = Duration::from_millis(100);
/// New rollouts wait while the oldest key of a queue has waited for longer than this.
const MAX_QUEUE_DELAY: Duration = Duration::from_millis(500);
/// How many rollouts may begin between two checks. A rollout causes most of its work later, so the
/// queue delay alone would rise too late to stop a burst.
const ROLLOUTS_PER_CHECK: usize = 16;
/// At least one rollout begins in each period of this length, however long the queues are.
const STARVATION_PERIOD: Duration = Duration::from_secs(1);
/// Events are throttled while some work has been waiting for at least this long. The delay is long
/// enough that a short burst of work loses no Events.
const THROTTLE_DELAY: Duration = Duration::from_secs(10);

/// What the routing loop and the general loop know of each other's load.
#[derive(Default)]
pub(super) struct Load {
    pub(super) pacer: Mutex<Pacer>,
    /// Since when the oldest key of the routing loop has been waiting.
    routing_waits_since: Mutex<Option<Instant>>,
    /// Wakes the general loop when routing gets a backlog, because only that loop checks the load.
    pub(super) routing_backlog: Notify,
}

impl Load {
    pub(super) fn report_routing(&self, waits_since: Option<Instant>) {
        let previous = std::mem::replace(&mut *self.routing_waits_since.lock(), waits_since);
        if previous.is_none() && waits_since.is_some() {
            self.routing_backlog.notify_one();
        }
    }
}

/// Limits how fast new rollouts begin. All times are readings of the loop's monotonic clock.
pub(super) struct Rollouts {
    waiting: WorkQueue<WorkItem>,
    /// The keys that may now begin their rollouts, but have not been reconciled yet.
    released: HashSet<WorkItem>,
    /// How many more rollouts may begin before the next check.
    n_allowed: usize,
    released_at: Duration,
    next_check: Duration,
    /// Whether any work had waited for longer than `MAX_QUEUE_DELAY` at the last check.
    was_behind: bool,
}

impl Rollouts {
    pub(super) fn new() -> Self {
        Self {
            waiting: WorkQueue::new("rollouts"),
            released: HashSet::new(),
            n_allowed: 0,
            released_at: Duration::ZERO,
            next_check: Duration::ZERO,
            was_behind: false,
        }
    }

    /// Returns whether `plan`, the writes that a reconcile of `item` has produced, would begin a
    /// rollout that has to wait. If so, the caller discards the plan, and `item` is queued again
    /// when the rollout may begin.
    pub(super) fn defers(&mut self, item: &WorkItem, plan: &Plan) -> bool {
        if self.released.remove(item) || !plan.begins_rollout {
            return false;
        }
        if self.n_allowed > 0 {
            self.n_allowed -= 1;
            return false;
        }
        self.waiting.add(item.clone())
    }

    /// When the loop has to wake for the next check, even if nothing else happens.
    pub(super) fn next_due(&self, load: &Load) -> Option<Duration> {
        let has_backlog = self.waiting.has_ready() || load.routing_waits_since.lock().is_some();
        (self.was_behind || has_backlog).then_some(self.next_check)
    }

    /// Returns the waiting keys whose rollouts may begin now.
    fn release(&mut self, queue_delay: Duration, now: Duration) -> Vec<WorkItem> {
        let n_allowed = if queue_delay <= MAX_QUEUE_DELAY {
            ROLLOUTS_PER_CHECK
        } else {
            usize::from(now >= self.released_at + STARVATION_PERIOD)
        };
        if n_allowed > 0 {
            self.released_at = now;
        }
        let items: Vec<_> = std::iter::from_fn(|| self.waiting.take()).take(n_allowed).collect();
        for item in &items {
            self.waiting.done(item);
        }
        self.released.extend(items.iter().cloned());
        self.n_allowed = n_allowed - items.len();
        items
    }
}

/// Resets the metrics, because a replica that is no longer the leader has no backlog.
impl Drop for Rollouts {
    fn drop(&mut self) {
        METRICS.controller_delay_seconds.set(0);
        METRICS.rollouts_waiting.set(0);
    }
}

impl<B: ReplicatedStore + Clone> Loop<B> {
    pub(super) fn check_load(&mut self, now: Duration) {
        let Some(rollouts) = self.rollouts.as_mut().filter(|it| now >= it.next_check) else {
            return;
        };
        rollouts.next_check = now + CHECK_PERIOD;
        let routing_delay = self.load.routing_waits_since.lock().map(|since| since.elapsed());
        let queue_delay = self.pipeline.queue.delay().max(routing_delay.unwrap_or_default());
        let released = rollouts.release(queue_delay, now);
        let delay = queue_delay.max(rollouts.waiting.delay());
        rollouts.was_behind = delay > MAX_QUEUE_DELAY;
        self.options.event_throttle.set_active(delay >= THROTTLE_DELAY);
        METRICS.controller_delay_seconds.set(delay.as_secs());
        METRICS.rollouts_waiting.set(rollouts.waiting.len() as u64);
        for item in released {
            self.enqueue(item);
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_controllers::WorkKey;

    use super::*;

    #[test]
    fn busy_queues_slow_new_rollouts_but_never_stop_them() {
        let mut rollouts = Rollouts::new();
        let mut plan = Plan::default();
        let item = |idx: usize| (0, WorkKey::new("red", idx.to_string()));
        assert!(!rollouts.defers(&item(0), &plan), "other plans do not wait");
        plan.begins_rollout = true;
        assert!((0..50).all(|idx| rollouts.defers(&item(idx), &plan)));
        let busy = (1..=20).flat_map(|n| rollouts.release(2 * MAX_QUEUE_DELAY, n * CHECK_PERIOD));
        assert_eq!(Vec::from_iter(busy), [item(0), item(1)]);
        assert_eq!([1, 2].map(|idx| rollouts.defers(&item(idx), &plan)), [false, true]);
        assert_eq!(rollouts.release(Duration::ZERO, 21 * CHECK_PERIOD).len(), ROLLOUTS_PER_CHECK);
    }
}
