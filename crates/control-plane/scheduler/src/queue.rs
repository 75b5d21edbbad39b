//! The scheduling queue. A pending pod is active, in backoff after a failure, or unschedulable
//! until a relevant cluster event occurs. Active pods are ordered by priority. Within a priority,
//! namespaces take turns, and the pods of each namespace stay in their order of arrival.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::pod_info::PodInfo;

/// The initial and the maximum backoff after a failure (upstream's defaults).
const INITIAL_BACKOFF_MS: u64 = 1_000;
const MAX_BACKOFF_MS: u64 = 10_000;
/// An unschedulable pod is retried after this time even without a relevant event.
const MAX_UNSCHEDULABLE_MS: u64 = 5 * 60 * 1_000;

/// Priority, namespace, arrival and uid.
type ActiveKey = (Reverse<i32>, Arc<str>, u64, Arc<str>);

#[derive(Debug)]
struct QueuedPod {
    info: Arc<PodInfo>,
    arrival: u64,
    attempts: u32,
    failed_ms: u64,
    sub_queue: SubQueue,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SubQueue {
    Active,
    /// Holds the time at which the backoff ends.
    Backoff(u64),
    /// Holds a bit mask of the plugins that rejected the pod.
    Unschedulable(u32),
}

#[derive(Debug, Default)]
pub struct SchedulingQueue {
    pods: BTreeMap<Arc<str>, QueuedPod>,
    active: BTreeSet<ActiveKey>,
    backoff: BTreeSet<(u64, Arc<str>)>,
    /// Unschedulable pods, grouped by the mask of the plugins that rejected them. An event then
    /// only requeues the pods that it may help.
    unschedulable: BTreeMap<u32, BTreeSet<(u64, Arc<str>)>>,
    arrivals: u64,
    /// The namespace of the pod that was popped last.
    last_namespace: Arc<str>,
}

impl SchedulingQueue {
    /// Adds or updates a pod. A pod whose spec has changed becomes active at once.
    pub fn upsert(&mut self, info: Arc<PodInfo>) {
        let uid = info.uid.clone();
        let (arrival, attempts) = match self.remove(&uid) {
            // A status update, such as the scheduler's own condition, is no reason to retry.
            Some(old) if old.info.is_same(&info) => {
                let sub_queue = old.sub_queue;
                self.insert(QueuedPod { info, ..old }, sub_queue);
                return;
            }
            Some(old) => (old.arrival, old.attempts),
            None => {
                self.arrivals += 1;
                (self.arrivals, 0)
            }
        };
        let queued =
            QueuedPod { info, arrival, attempts, failed_ms: 0, sub_queue: SubQueue::Active };
        self.insert(queued, SubQueue::Active);
    }

    fn insert(&mut self, mut queued: QueuedPod, sub_queue: SubQueue) {
        queued.sub_queue = sub_queue;
        let uid = queued.info.uid.clone();
        match sub_queue {
            SubQueue::Active => drop(self.active.insert(order(&queued))),
            SubQueue::Backoff(until) => drop(self.backoff.insert((until, uid.clone()))),
            SubQueue::Unschedulable(rejected_by) => {
                let waiting = self.unschedulable.entry(rejected_by).or_default();
                waiting.insert((queued.failed_ms, uid.clone()));
            }
        }
        self.pods.insert(uid, queued);
    }

    fn remove(&mut self, uid: &str) -> Option<QueuedPod> {
        let (uid, queued) = self.pods.remove_entry(uid)?;
        match queued.sub_queue {
            SubQueue::Active => self.active.remove(&order(&queued)),
            SubQueue::Backoff(until) => self.backoff.remove(&(until, uid)),
            SubQueue::Unschedulable(rejected_by) => {
                let Some(waiting) = self.unschedulable.get_mut(&rejected_by) else {
                    return Some(queued);
                };
                let removed = waiting.remove(&(queued.failed_ms, uid));
                if waiting.is_empty() {
                    self.unschedulable.remove(&rejected_by);
                }
                removed
            }
        };
        Some(queued)
    }

    pub fn get(&self, uid: &str) -> Option<&Arc<PodInfo>> {
        self.pods.get(uid).map(|queued| &queued.info)
    }

    pub fn forget(&mut self, uid: &str) {
        self.remove(uid);
    }

    /// Removes the next active pod, and returns it with its number of failed attempts.
    pub fn pop(&mut self) -> Option<(Arc<PodInfo>, u32)> {
        let first = self.active.first()?;
        let end_of_last =
            (first.0, Arc::clone(&self.last_namespace), u64::MAX, Arc::<str>::default());
        let next = self.active.range(end_of_last..).next().filter(|next| next.0 == first.0);
        let (_, namespace, _, uid) = next.unwrap_or(first).clone();
        self.last_namespace = namespace;
        self.remove(&uid).map(|queued| (queued.info, queued.attempts))
    }

    /// Adds a pod that fits nowhere. It waits for an event that concerns one of the plugins in the
    /// mask `rejected_by`.
    pub fn add_unschedulable(
        &mut self,
        info: Arc<PodInfo>,
        attempts: u32,
        rejected_by: u32,
        now_ms: u64,
    ) {
        self.arrivals += 1;
        let queued = QueuedPod {
            info,
            arrival: self.arrivals,
            attempts: attempts.saturating_add(1),
            failed_ms: now_ms,
            sub_queue: SubQueue::Unschedulable(rejected_by),
        };
        self.insert(queued, SubQueue::Unschedulable(rejected_by));
    }

    /// Moves the pods that were rejected by any plugin in the mask `plugins` to the active or the
    /// backoff queue.
    pub fn requeue(&mut self, plugins: u32, now_ms: u64) {
        let is_affected = |rejected_by: &u32, _: &mut _| *rejected_by & plugins != 0;
        let affected: Vec<_> = self.unschedulable.extract_if(.., is_affected).collect();
        for (_, pods) in affected {
            for (_, uid) in pods {
                let Some(queued) = self.pods.remove(&uid) else {
                    continue;
                };
                let until = queued.failed_ms + backoff_ms(queued.attempts);
                let sub_queue =
                    if until <= now_ms { SubQueue::Active } else { SubQueue::Backoff(until) };
                self.insert(queued, sub_queue);
            }
        }
    }

    fn longest_waiting(&self) -> Option<(u64, Arc<str>)> {
        self.unschedulable.values().filter_map(BTreeSet::first).min().cloned()
    }

    /// Activates the pods whose backoff has ended, or that have been unschedulable for too long.
    pub fn flush(&mut self, now_ms: u64) {
        while let Some((until, uid)) = self.backoff.first().cloned()
            && until <= now_ms
        {
            if let Some(queued) = self.remove(&uid) {
                self.insert(queued, SubQueue::Active);
            }
        }
        while let Some((failed, uid)) = self.longest_waiting()
            && failed + MAX_UNSCHEDULABLE_MS <= now_ms
        {
            if let Some(queued) = self.remove(&uid) {
                self.insert(queued, SubQueue::Active);
            }
        }
    }

    /// The next time at which `flush` has work to do.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        let backoff = self.backoff.first().map(|(until, _)| *until);
        let waiting = self.longest_waiting().map(|(failed, _)| failed + MAX_UNSCHEDULABLE_MS);
        backoff.into_iter().chain(waiting).min()
    }

    pub fn has_active(&self) -> bool {
        !self.active.is_empty()
    }

    /// The number of pods that are unschedulable or in backoff.
    pub fn n_unschedulable(&self) -> usize {
        let waiting = self.unschedulable.values().map(BTreeSet::len);
        self.backoff.len() + waiting.sum::<usize>()
    }
}

fn order(queued: &QueuedPod) -> ActiveKey {
    let pod = &queued.info;
    (Reverse(pod.priority), Arc::clone(&pod.group.namespace), queued.arrival, pod.uid.clone())
}

fn backoff_ms(attempts: u32) -> u64 {
    let doubled = INITIAL_BACKOFF_MS << attempts.saturating_sub(1).min(8);
    doubled.min(MAX_BACKOFF_MS)
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    use super::*;
    use crate::pod_info::interner::PodInterner;

    fn info(name: &str, priority: i32) -> Arc<PodInfo> {
        let namespace = name.split_once('-').unwrap_or_default().0;
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": name, "namespace": namespace, "uid": name, "labels": {"name": name}},
            "spec": {"containers": [], "priority": priority},
        }))
        .unwrap();
        PodInterner::default().intern_decoded(&Arc::new(pod))
    }

    #[test]
    fn pods_pop_by_priority_then_arrival() {
        let mut queue = SchedulingQueue::default();
        for (name, priority) in [("a", 0), ("b", 10), ("c", 10)] {
            queue.upsert(info(name, priority));
        }
        let order: Vec<String> =
            std::iter::from_fn(|| queue.pop()).map(|(pod, _)| pod.uid.to_string()).collect();
        assert_eq!(order, ["b", "c", "a"]);
    }

    #[test]
    fn unschedulable_pods_back_off_and_wait_for_a_relevant_event() {
        let mut queue = SchedulingQueue::default();
        queue.upsert(info("a", 0));
        let (pod, attempts) = queue.pop().unwrap();
        queue.add_unschedulable(pod, attempts, 0b10, 1_000);
        queue.flush(60_000);
        assert!(!queue.has_active(), "nothing changed");
        queue.requeue(0b01, 60_000);
        assert!(!queue.has_active(), "the event concerns another plugin");
        queue.requeue(0b11, 1_500);
        assert!(!queue.has_active(), "still backing off");
        assert_eq!(queue.next_deadline_ms(), Some(2_000));
        queue.flush(2_000);
        assert!(queue.has_active());
        let (pod, attempts) = queue.pop().unwrap();
        assert_eq!(attempts, 1);
        queue.add_unschedulable(pod, attempts, 0b10, 10_000);
        queue.flush(10_000 + MAX_UNSCHEDULABLE_MS);
        assert!(queue.has_active(), "the pod is retried after five minutes without an event");
    }

    #[test]
    fn namespaces_take_turns_within_a_priority() {
        let mut queue = SchedulingQueue::default();
        for (name, priority) in [
            ("red-1", 0),
            ("red-2", 0),
            ("red-3", 0),
            ("blue-1", 0),
            ("blue-2", 0),
            ("red-4", 9),
            ("red-5", 9),
        ] {
            queue.upsert(info(name, priority));
        }
        let order: Vec<String> =
            std::iter::from_fn(|| queue.pop()).map(|(pod, _)| pod.uid.to_string()).collect();
        assert_eq!(order, ["red-4", "red-5", "blue-1", "red-1", "blue-2", "red-2", "red-3"]);
    }
}
