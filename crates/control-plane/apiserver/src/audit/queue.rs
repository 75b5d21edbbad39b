//! The queue between requests and the audit log. It is limited in entries and bytes, and requests
//! never wait for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kontiki_base::limits::{AUDIT_QUEUE_BYTES, AUDIT_QUEUE_ENTRIES};
use kontiki_base::metrics::METRICS;
use tokio::sync::mpsc;

use super::event::Entry;

/// Maximum number of entries rendered per call.
const BATCH: usize = 256;

pub(super) struct Queue {
    sender: mpsc::Sender<Entry>,
    queued_bytes: Arc<AtomicUsize>,
}

/// The receiving end of the queue, which returns entries as lines of the log.
pub struct AuditReceiver {
    receiver: mpsc::Receiver<Entry>,
    queued_bytes: Arc<AtomicUsize>,
}

pub(super) fn bounded() -> (Queue, AuditReceiver) {
    let (sender, receiver) = mpsc::channel(AUDIT_QUEUE_ENTRIES);
    let queued_bytes = Arc::new(AtomicUsize::new(0));
    let queue = Queue { sender, queued_bytes: Arc::clone(&queued_bytes) };
    let entries = AuditReceiver { receiver, queued_bytes };
    (queue, entries)
}

impl Queue {
    /// Queues an entry. If the queue is full, drops it and counts the drop.
    pub(super) fn put(&self, entry: Entry) {
        METRICS.audit_events_total.inc();
        let size_bytes = entry.size_bytes();
        let before = self.queued_bytes.fetch_add(size_bytes, Ordering::Relaxed);
        let has_room = before + size_bytes <= AUDIT_QUEUE_BYTES;
        if !has_room || self.sender.try_send(entry).is_err() {
            self.queued_bytes.fetch_sub(size_bytes, Ordering::Relaxed);
            METRICS.audit_dropped_total.inc();
        }
    }
}

impl AuditReceiver {
    /// Waits for entries and renders one per line. Returns `None` once all auditors are dropped.
    pub async fn lines(&mut self) -> Option<Vec<u8>> {
        let mut batch = Vec::new();
        if self.receiver.recv_many(&mut batch, BATCH).await == 0 {
            return None;
        }
        Some(self.render(batch))
    }

    /// The entries that are available now, without waiting.
    pub fn ready_lines(&mut self) -> Vec<u8> {
        let batch = std::iter::from_fn(|| self.receiver.try_recv().ok());
        let batch: Vec<Entry> = batch.take(AUDIT_QUEUE_ENTRIES).collect();
        self.render(batch)
    }

    fn render(&self, batch: Vec<Entry>) -> Vec<u8> {
        let mut lines = Vec::new();
        for entry in batch {
            self.queued_bytes.fetch_sub(entry.size_bytes(), Ordering::Relaxed);
            lines.extend_from_slice(entry.render().to_string().as_bytes());
            lines.push(b'\n');
        }
        lines
    }
}
