//! The events of all nodes that wait to be written, and the limits beyond which they are dropped.
//!
//! The length of this queue is the only sign of overload. Slow commits are not one: they make the
//! next proposal larger, and so cheaper per event. `Normal` events are dropped first, so that there
//! is still room for warnings.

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
            let fits = node_bytes + size <= MAX_NODE_BYTES
                && (total <= MAX_NORMAL_BYTES || (total <= MAX_BYTES && is_warning(json)));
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

    /// Takes the oldest events. If there are none, the writer has to end.
    pub(crate) fn take(&mut self) -> Option<Vec<NodeEvents>> {
        let (mut batch, mut batch_bytes) = (Vec::new(), 0);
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

fn is_warning(json: &[u8]) -> bool {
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
        let (mut queue, shed_before) = (EventQueue::default(), METRICS.events_shed_total.get());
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
}
