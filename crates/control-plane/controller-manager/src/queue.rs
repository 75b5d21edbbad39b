//! A work queue like that of client-go.
//!
//! - A key is queued at most once, and is never processed twice at the same time.
//! - A key that is added while it is being processed is queued again afterwards.
//! - A key that fails is retried with growing delays.
//! - Namespaces take turns, so that the backlog of one namespace does not delay the others.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::limits;
use kontiki_base::metrics::{FAMILIES, Histogram, Metric};
use tokio::time::Instant;

/// The initial and the maximum backoff after failures.
const INITIAL_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// A namespace gets no turn while this many of its keys are blocked.
pub const MAX_BLOCKED_PER_NAMESPACE: usize = 256;

struct Metrics {
    adds: Arc<Metric>,
    depth: Arc<Metric>,
    wait: Arc<Histogram>,
}

pub trait Namespaced {
    /// The namespace of the key, which is empty for a cluster-scoped key.
    fn namespace(&self) -> Arc<str>;
}

/// All deadlines are readings of the caller's monotonic clock.
pub struct WorkQueue<K> {
    metrics: Metrics,
    /// The ready keys by namespace, each with the time at which it became ready.
    ready: HashMap<Arc<str>, VecDeque<(K, Instant)>>,
    /// The namespaces in `ready` that get a turn, in the order in which they are served.
    turns: VecDeque<Arc<str>>,
    n_blocked: HashMap<Arc<str>, usize>,
    n_ready: usize,
    queued: HashSet<K>,
    processing: HashSet<K>,
    delayed: BTreeSet<(Duration, K)>,
    due: HashMap<K, Duration>,
    failures: HashMap<K, u32>,
    /// Keys that must not be processed before the given time.
    cooldowns: HashMap<K, Duration>,
}

impl<K> Drop for WorkQueue<K> {
    fn drop(&mut self) {
        self.metrics.depth.set(0);
    }
}

impl<K> WorkQueue<K> {
    /// Creates an empty queue. `name` is the label of the queue's metrics.
    pub fn new(name: &str) -> Self {
        Self {
            metrics: Metrics {
                adds: FAMILIES.queue_adds.with_labels(&[name]),
                depth: FAMILIES.queue_depth.with_labels(&[name]),
                wait: FAMILIES.queue_wait.with_labels(&[name]),
            },
            ready: HashMap::new(),
            turns: VecDeque::new(),
            n_blocked: HashMap::new(),
            n_ready: 0,
            queued: HashSet::new(),
            processing: HashSet::new(),
            delayed: BTreeSet::new(),
            due: HashMap::new(),
            failures: HashMap::new(),
            cooldowns: HashMap::new(),
        }
    }
}

impl<K: Clone + Eq + Hash + Ord + Namespaced> WorkQueue<K> {
    /// Adds a key. Returns false if the queue is full, in which case the caller must relist later.
    #[must_use]
    pub fn add(&mut self, key: K) -> bool {
        if self.queued.contains(&key) {
            return true;
        }
        if let Some(until) = self.cooldowns.get(&key).copied() {
            self.add_at(key, until);
            return true;
        }
        if self.is_full() {
            return false;
        }
        self.queued.insert(key.clone());
        if !self.processing.contains(&key) {
            self.push_ready(key);
        }
        true
    }

    fn is_full(&self) -> bool {
        self.queued.len() >= limits::WORK_QUEUE_KEYS
    }

    fn push_ready(&mut self, key: K) {
        let keys = self.ready.entry(key.namespace()).or_default();
        if keys.is_empty()
            && self.n_blocked.get(&key.namespace()).is_none_or(|n| *n < MAX_BLOCKED_PER_NAMESPACE)
        {
            self.turns.push_back(key.namespace());
        }
        keys.push_back((key, Instant::now()));
        self.n_ready += 1;
        self.metrics.adds.inc();
        self.metrics.depth.set(self.n_ready as u64);
    }

    /// The number of queued keys, not counting delayed ones.
    pub fn len(&self) -> usize {
        self.queued.len()
    }

    /// Schedules a key to be added at `at`, unless it is already scheduled for an earlier time.
    pub fn add_at(&mut self, key: K, at: Duration) {
        match self.due.get(&key) {
            Some(due) if *due <= at => return,
            Some(due) => drop(self.delayed.remove(&(*due, key.clone()))),
            None => {}
        }
        self.due.insert(key.clone(), at);
        self.delayed.insert((at, key));
    }

    /// Queues the delayed keys that are due.
    pub fn tick(&mut self, now: Duration) {
        self.cooldowns.retain(|_, until| *until > now);
        while let Some((at, key)) = self.delayed.first().cloned()
            && at <= now
        {
            self.delayed.pop_first();
            self.due.remove(&key);
            if !self.add(key.clone()) {
                self.add_at(key, at);
                return;
            }
        }
    }

    /// Delays the next processing of a key, which then covers all changes until that time.
    pub fn cool_down(&mut self, key: &K, until: Duration) {
        self.cooldowns.insert(key.clone(), until);
    }

    pub fn is_cooling_down(&self, key: &K) -> bool {
        self.cooldowns.contains_key(key)
    }

    pub fn end_cooldown(&mut self, key: &K) {
        self.cooldowns.remove(key);
    }

    /// The time at which the next delayed key is due. `None` while the queue is full, because
    /// `tick` could not add that key, and a caller that waits for it would spin.
    pub fn next_due(&self) -> Option<Duration> {
        if self.is_full() {
            return None;
        }
        self.delayed.first().map(|(at, _)| *at)
    }

    /// Takes the next key. The caller must call `done` after processing it.
    pub fn take(&mut self) -> Option<K> {
        let namespace = self.turns.pop_front()?;
        let keys = self.ready.get_mut(&namespace)?;
        let (key, since) = keys.pop_front()?;
        if keys.is_empty() {
            self.ready.remove(&namespace);
        } else {
            self.turns.push_back(namespace);
        }
        self.n_ready -= 1;
        self.metrics.wait.observe(since.elapsed());
        self.metrics.depth.set(self.n_ready as u64);
        self.queued.remove(&key);
        self.processing.insert(key.clone());
        Some(key)
    }

    /// Marks a key as blocked on another service, until `unblock` is called.
    pub fn block(&mut self, key: &K) {
        let namespace = key.namespace();
        let n_blocked = self.n_blocked.entry(Arc::clone(&namespace)).or_default();
        *n_blocked += 1;
        if *n_blocked == MAX_BLOCKED_PER_NAMESPACE {
            self.turns.retain(|other| *other != namespace);
        }
    }

    pub fn unblock(&mut self, key: &K) {
        let namespace = key.namespace();
        let Some(n_blocked @ 2..) = self.n_blocked.remove(&namespace) else {
            return;
        };
        if n_blocked == MAX_BLOCKED_PER_NAMESPACE && self.ready.contains_key(&namespace) {
            self.turns.push_back(Arc::clone(&namespace));
        }
        self.n_blocked.insert(namespace, n_blocked - 1);
    }

    /// Marks a key as processed. If it was added in the meantime, it becomes ready again.
    pub fn done(&mut self, key: &K) {
        self.processing.remove(key);
        if self.queued.contains(key) {
            match self.cooldowns.get(key).copied() {
                Some(until) => {
                    self.queued.remove(key);
                    self.add_at(key.clone(), until);
                }
                None => self.push_ready(key.clone()),
            }
        }
    }

    /// Resets the backoff of a key.
    pub fn succeeded(&mut self, key: &K) {
        self.failures.remove(key);
    }

    /// Requeues a key after a backoff that doubles with each failure.
    pub fn failed(&mut self, key: K, now: Duration) {
        let failures = self.failures.entry(key.clone()).or_default();
        let backoff = INITIAL_BACKOFF * 2u32.saturating_pow((*failures).min(16));
        *failures += 1;
        self.add_at(key, now + backoff.min(MAX_BACKOFF));
    }

    /// How long the oldest ready key has been waiting, not counting namespaces that are blocked.
    pub fn delay(&self) -> Duration {
        self.waits_since().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// When the oldest ready key became ready, not counting namespaces that are blocked.
    pub fn waits_since(&self) -> Option<Instant> {
        self.turns.iter().filter_map(|it| Some(self.ready.get(it)?.front()?.1)).min()
    }

    pub fn has_ready(&self) -> bool {
        !self.turns.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    impl Namespaced for &str {
        fn namespace(&self) -> Arc<str> {
            self.split_once('/').unwrap_or_default().0.into()
        }
    }

    impl Namespaced for usize {
        fn namespace(&self) -> Arc<str> {
            Arc::default()
        }
    }

    #[test]
    fn namespaces_take_turns_in_the_work_queue() {
        let mut queue = WorkQueue::new("test");
        for key in ["red/1", "red/2", "red/3", "blue/1", "node", "blue/2"] {
            assert!(queue.add(key));
        }
        let taken = Vec::from_iter(std::iter::from_fn(|| queue.take()));
        assert_eq!(taken, ["red/1", "blue/1", "node", "red/2", "blue/2", "red/3"]);
        assert!(!queue.has_ready());
    }

    #[test]
    fn keys_are_deduplicated_and_never_processed_concurrently() {
        let mut queue = WorkQueue::new("test");
        assert!(queue.add("a") && queue.add("a"));
        assert_eq!(queue.take(), Some("a"));
        assert_eq!(queue.take(), None);
        assert!(queue.add("a"), "added while being worked on");
        assert_eq!(queue.take(), None, "not twice at a time");
        queue.done(&"a");
        assert_eq!(queue.take(), Some("a"));
        queue.done(&"a");
        assert_eq!(queue.take(), None);
    }

    #[test]
    fn earliest_delay_wins() {
        let mut queue = WorkQueue::new("test");
        queue.add_at("a", 50 * MS);
        queue.add_at("a", 10 * MS);
        queue.add_at("a", 90 * MS);
        assert_eq!(queue.next_due(), Some(10 * MS));
        queue.tick(9 * MS);
        assert!(!queue.has_ready());
        queue.tick(10 * MS);
        assert_eq!(queue.take(), Some("a"));
        assert_eq!(queue.next_due(), None);
    }

    #[test]
    fn backoff_grows_until_a_success() {
        let mut queue = WorkQueue::new("test");
        let backoff = |queue: &mut WorkQueue<&'static str>| {
            queue.failed("a", Duration::ZERO);
            let due = queue.next_due().unwrap();
            queue.tick(due);
            assert_eq!(queue.take(), Some("a"));
            queue.done(&"a");
            due
        };
        assert_eq!(backoff(&mut queue), 5 * MS);
        assert_eq!(backoff(&mut queue), 10 * MS);
        for _ in 0..20 {
            backoff(&mut queue);
        }
        assert_eq!(backoff(&mut queue), MAX_BACKOFF);
        queue.succeeded(&"a");
        assert_eq!(backoff(&mut queue), 5 * MS);
    }

    #[test]
    fn cooldown_delays_a_key_without_losing_it() {
        let mut queue = WorkQueue::new("test");
        queue.tick(10 * MS);
        assert!(queue.add("a"));
        assert_eq!(queue.take(), Some("a"));
        queue.cool_down(&"a", 30 * MS);
        assert!(queue.add("a"), "before it is done");
        queue.done(&"a");
        assert!(queue.add("a"), "and after");
        queue.add_at("a", 15 * MS);
        assert!(queue.add("b"));
        assert_eq!(queue.take(), Some("b"), "others do not wait");
        queue.tick(15 * MS);
        assert_eq!((queue.take(), queue.next_due()), (None, Some(30 * MS)));
        queue.tick(30 * MS);
        assert_eq!((queue.take(), queue.take()), (Some("a"), None));
        queue.done(&"a");
        assert!(queue.add("a"));
        assert_eq!(queue.take(), Some("a"), "the cooldown is over");
    }

    #[test]
    fn cooldown_can_be_ended_early() {
        let mut queue = WorkQueue::new("test");
        assert!(queue.add("a"));
        assert_eq!(queue.take(), Some("a"));
        queue.cool_down(&"a", 30 * MS);
        queue.done(&"a");
        assert!(queue.add("a") && queue.is_cooling_down(&"a"));
        assert_eq!(queue.take(), None);
        queue.end_cooldown(&"a");
        assert!(queue.add("a") && !queue.is_cooling_down(&"a"));
        assert_eq!(queue.take(), Some("a"));
    }

    #[test]
    fn full_queue_rejects_new_keys_and_has_no_deadline() {
        let mut queue = WorkQueue::new("test");
        for key in 0..limits::WORK_QUEUE_KEYS {
            assert!(queue.add(key));
        }
        assert!(!queue.add(usize::MAX));
        assert!(queue.add(0), "a queued key can be added again");

        queue.add_at(usize::MAX, MS);
        queue.tick(2 * MS);
        assert_eq!(queue.next_due(), None, "the loop would sleep for no time");
        assert_eq!(queue.take(), Some(0));
        assert_eq!(queue.next_due(), Some(MS));
        queue.tick(2 * MS);
        assert!(queue.queued.contains(&usize::MAX));
    }
}
