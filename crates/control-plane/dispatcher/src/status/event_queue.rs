//! Queues the events of all nodes until they are written, and drops events when the queue is full.
//!
//! Slow commits alone do not cause drops: they make the next proposal larger, and so cheaper per
//! event. `Normal` events are dropped first, so that there is still room for warnings. Beyond each
//! limit there is a reserve. Each namespace can use only a small part of the reserve, so that a
//! flood from one namespace does not silence the others.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use kontiki_base::metrics::METRICS;
use kontiki_registry::Admission;
use serde::Deserialize;

/// Each event counts as at least this size, which is about that of a typical event. The byte limits
/// therefore also limit the number of events.
const MIN_EVENT_BYTES: usize = 512;
/// Beyond this size, only warnings are queued. It is about 32,000 events, as many as 10,000
/// starting pods cause.
const MAX_NORMAL_BYTES: usize = 16 << 20;
/// Beyond this, warnings are dropped too.
const MAX_BYTES: usize = 24 << 20;
/// The limit for one node, so that a node cannot displace the events of the others.
const MAX_NODE_BYTES: usize = 2 << 20;
/// The reserve beyond a limit has the size `limit / RESERVE_DIVISOR`.
const RESERVE_DIVISOR: usize = 8;
/// How many bytes a namespace may add to the reserves while one batch is written.
const NAMESPACE_RESERVE_BYTES: usize = 16 * MIN_EVENT_BYTES;
/// A batch is closed when it reaches this size.
const BATCH_BYTES: usize = 512 * MIN_EVENT_BYTES;

/// Events that one node has reported together.
pub(crate) struct NodeEvents {
    pub(crate) node: Arc<str>,
    pub(crate) admission: Arc<dyn Admission>,
    pub(crate) events: Vec<Bytes>,
}

#[derive(Default)]
pub(crate) struct EventQueue {
    reports: VecDeque<NodeEvents>,
    bytes: usize,
    bytes_by_node: HashMap<Arc<str>, usize>,
    /// How many bytes each namespace has added to the reserves since the last batch was taken.
    reserve_by_namespace: HashMap<String, usize>,
    /// Whether a task is emptying the queue. Only one does, so that the repetitions of an event
    /// stay in order.
    has_writer: bool,
}

impl EventQueue {
    /// Queues the events that fit, and counts the others. Returns true if the caller has to start a
    /// writer, which calls `take` until that returns `None`.
    #[must_use]
    pub(crate) fn push(&mut self, mut report: NodeEvents) -> bool {
        let mut node_bytes = self.bytes_by_node.get(&report.node).copied().unwrap_or(0);
        report.events.retain(|json| {
            let size = size_of_event(json);
            let total = self.bytes + size;
            let max = if total > MAX_NORMAL_BYTES && is_warning(json) {
                MAX_BYTES
            } else {
                MAX_NORMAL_BYTES
            };
            let levels = [(total, max), (node_bytes + size, MAX_NODE_BYTES)];
            let fits = levels.iter().all(|(used, max)| used <= max)
                || (levels.iter().all(|(used, max)| *used <= max + max / RESERVE_DIVISOR)
                    && self.use_reserve(json));
            if fits {
                self.bytes = total;
                node_bytes += size;
            } else {
                METRICS.events_shed_total.inc();
            }
            fits
        });
        if report.events.is_empty() {
            return false;
        }
        report.events.shrink_to_fit();
        self.bytes_by_node.insert(Arc::clone(&report.node), node_bytes);
        self.reports.push_back(report);
        !std::mem::replace(&mut self.has_writer, true)
    }

    /// Counts an event against its namespace's part of the reserves. Returns whether it fits.
    fn use_reserve(&mut self, json: &[u8]) -> bool {
        let Some(namespace) = namespace_of(json) else {
            return false;
        };
        let used = self.reserve_by_namespace.get(namespace).unwrap_or(&0) + size_of_event(json);
        let fits = used <= NAMESPACE_RESERVE_BYTES;
        if fits {
            self.reserve_by_namespace.insert(namespace.to_owned(), used);
        }
        fits
    }

    /// Takes the oldest events. If there are none, the writer has to end.
    pub(crate) fn take(&mut self) -> Option<Vec<NodeEvents>> {
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        while batch_bytes < BATCH_BYTES
            && let Some(report) = self.reports.pop_front()
        {
            let size: usize = report.events.iter().map(|json| size_of_event(json)).sum();
            if let Some(node_bytes) = self.bytes_by_node.get_mut(&report.node) {
                *node_bytes -= size;
                if *node_bytes == 0 {
                    self.bytes_by_node.remove(&report.node);
                }
            }
            batch_bytes += size;
            batch.push(report);
        }
        self.bytes -= batch_bytes;
        self.reserve_by_namespace.clear();
        self.has_writer = !batch.is_empty();
        self.has_writer.then_some(batch)
    }

    /// Whether no event is queued or being written.
    pub(crate) fn is_idle(&self) -> bool {
        !self.has_writer
    }
}

fn size_of_event(json: &[u8]) -> usize {
    json.len().max(MIN_EVENT_BYTES)
}

pub(super) fn namespace_of(json: &[u8]) -> Option<&str> {
    #[derive(Deserialize)]
    struct Event<'a> {
        #[serde(borrow)]
        metadata: Metadata<'a>,
    }
    #[derive(Deserialize)]
    struct Metadata<'a> {
        namespace: &'a str,
    }
    serde_json::from_slice::<Event<'_>>(json).ok().map(|event| event.metadata.namespace)
}

pub(super) fn is_warning(json: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Typed<'a> {
        r#type: &'a str,
    }
    serde_json::from_slice::<Typed<'_>>(json).is_ok_and(|event| event.r#type == "Warning")
}

#[cfg(test)]
mod tests {
    use kontiki_registry::AdmitAll;

    use super::*;

    const NORMAL: &str = r#"{"type":"Normal"}"#;
    const WARNING: &str = r#"{"reason":"Failed","type":"Warning"}"#;

    fn report(node: usize, json: &'static str, n_events: usize) -> NodeEvents {
        NodeEvents {
            node: node.to_string().into(),
            admission: Arc::new(AdmitAll),
            events: vec![Bytes::from(json); n_events],
        }
    }

    /// Empties the queue, and returns the number of events.
    fn drain(queue: &mut EventQueue) -> usize {
        let reports = std::iter::from_fn(|| queue.take()).flatten();
        let n_events = reports.map(|report| report.events.len()).sum();
        assert!(queue.bytes == 0 && queue.bytes_by_node.is_empty());
        n_events
    }

    #[test]
    fn normal_events_are_dropped_before_warnings_and_both_are_counted() {
        let mut queue = EventQueue::default();
        let shed_before = METRICS.events_shed_total.get();
        for node in 0..40 {
            let _ = queue.push(report(node, NORMAL, 1000));
        }
        assert_eq!(queue.bytes, MAX_NORMAL_BYTES);
        for node in 0..40 {
            let _ = queue.push(report(node, WARNING, 1000));
        }
        let n_kept = drain(&mut queue);
        assert_eq!(n_kept, MAX_BYTES / MIN_EVENT_BYTES);
        // Other tests of this process may add to the counter.
        assert!(METRICS.events_shed_total.get() - shed_before >= (80_000 - n_kept) as u64);
    }

    #[test]
    fn one_node_cannot_fill_the_queue() {
        let mut queue = EventQueue::default();
        for _ in 0..10 {
            let _ = queue.push(report(1, WARNING, 1000));
        }
        let _ = queue.push(report(2, NORMAL, 3));
        assert_eq!(drain(&mut queue), MAX_NODE_BYTES / MIN_EVENT_BYTES + 3);
    }

    #[test]
    fn there_is_one_writer_while_events_are_queued() {
        let mut queue = EventQueue::default();
        assert!(!queue.push(report(1, NORMAL, 0)));
        assert!(queue.push(report(1, NORMAL, 1)));
        assert!(queue.take().is_some());
        assert!(!queue.push(report(2, NORMAL, 1)));
        assert_eq!(drain(&mut queue), 1);
        assert!(queue.push(report(1, NORMAL, 1)));
    }

    #[test]
    fn full_queue_of_node_events_still_takes_those_of_another_namespace() {
        const RED: &str = r#"{"metadata":{"namespace":"red"}}"#;
        const BLUE: &str = r#"{"metadata":{"namespace":"blue"}}"#;
        for (n_nodes, limit) in [(1, MAX_NODE_BYTES), (10, MAX_NORMAL_BYTES)] {
            let mut queue = EventQueue::default();
            for node in 0..n_nodes {
                let _ = queue.push(report(node, RED, 5000));
            }
            let flood_bytes = queue.bytes;
            assert!((limit..=limit + NAMESPACE_RESERVE_BYTES).contains(&flood_bytes));
            let _ = queue.push(report(0, BLUE, 3));
            assert_eq!(drain(&mut queue), flood_bytes / MIN_EVENT_BYTES + 3);
        }
    }
}
