//! The queue between requests and the audit log. It is limited in entries and bytes, and requests
//! never wait for it. Each user may only fill a share of the queue, so that a flood from one user
//! cannot push the requests of others out of the log.

use std::sync::Arc;

use kontiki_base::fair_quota::{Quota, Share};
use kontiki_base::limits::{AUDIT_QUEUE_BYTES, AUDIT_QUEUE_ENTRIES};
use kontiki_base::metrics::METRICS;
use tokio::sync::mpsc;

use super::event::Entry;
use crate::authn::service_accounts::limit_key;

/// Maximum number of entries rendered per call.
const BATCH: usize = 256;
/// The minimum size that an entry counts as. This makes a share of the bytes limit the number of
/// entries too.
const MIN_ENTRY_BYTES: usize = AUDIT_QUEUE_BYTES / AUDIT_QUEUE_ENTRIES;

pub(super) struct Queue {
    sender: mpsc::Sender<(Entry, Share)>,
    quota: Arc<Quota>,
}

/// The receiving end of the queue, which returns entries as lines of the log.
pub struct AuditReceiver {
    receiver: mpsc::Receiver<(Entry, Share)>,
}

pub(super) fn bounded() -> (Queue, AuditReceiver) {
    let (sender, receiver) = mpsc::channel(AUDIT_QUEUE_ENTRIES);
    let quota = Quota::new(AUDIT_QUEUE_BYTES as u64);
    (Queue { sender, quota }, AuditReceiver { receiver })
}

impl Queue {
    /// Queues an entry. If the user's share is full, drops the entry and counts it in a metric.
    pub(super) fn put(&self, entry: Entry) {
        METRICS.audit_events_total.inc();
        // The share is chosen by user. The namespace in the request's path is unsuitable, because
        // anybody can choose it. All requests that fail authentication use one share.
        let user = entry.received.user.as_ref().map_or("", |user| limit_key(&user.name));
        let mut share = self.quota.share(None).of(user);
        let has_room = share.resize(entry.size_bytes().max(MIN_ENTRY_BYTES) as u64).is_ok();
        if !has_room || self.sender.try_send((entry, share)).is_err() {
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
        Some(render(batch))
    }

    /// The entries that are available now, without waiting.
    pub fn ready_lines(&mut self) -> Vec<u8> {
        let batch = std::iter::from_fn(|| self.receiver.try_recv().ok());
        render(batch.take(AUDIT_QUEUE_ENTRIES).collect())
    }
}

fn render(batch: Vec<(Entry, Share)>) -> Vec<u8> {
    let mut lines = Vec::new();
    for (entry, _) in batch {
        lines.extend_from_slice(entry.render().to_string().as_bytes());
        lines.push(b'\n');
    }
    lines
}
