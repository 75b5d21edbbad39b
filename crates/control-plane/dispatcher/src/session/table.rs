//! The registry of nodes that have a session on this replica. A node has one session at most: a new
//! one replaces the old one.

use std::collections::HashMap;
use std::sync::Arc;

use kontiki_base::metrics::METRICS;
use kontiki_internal_proto::node::SessionResponse;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

/// The channel to one agent. Messages are boxed, because even an empty channel allocates room for
/// 32 of them.
pub(crate) type Outgoing = mpsc::Sender<Result<Box<SessionResponse>, tonic::Status>>;

struct Entry {
    id: u64,
    outgoing: Outgoing,
    /// Dropped when another session takes over.
    _replaced: oneshot::Sender<()>,
}

#[derive(Default)]
struct Table {
    entries: HashMap<Arc<str>, Entry>,
    next_id: u64,
}

pub(crate) struct SessionTable {
    table: Arc<Mutex<Table>>,
    limit: usize,
}

/// A session's entry in the table. Dropping it removes the entry.
pub(crate) struct Registration {
    table: Arc<Mutex<Table>>,
    node: Arc<str>,
    id: u64,
    /// Resolves when another session of the node takes over.
    pub(crate) replaced: oneshot::Receiver<()>,
}

impl SessionTable {
    pub(crate) fn new(limit: usize) -> Self {
        Self { table: Arc::default(), limit }
    }

    /// Registers a session, replacing the node's previous one. Returns `None` if the table is full.
    pub(crate) fn register(&self, node: &Arc<str>, outgoing: Outgoing) -> Option<Registration> {
        let mut table = self.table.lock();
        if table.entries.len() >= self.limit && !table.entries.contains_key(node) {
            return None;
        }
        let id = table.next_id;
        table.next_id += 1;
        let (sender, replaced) = oneshot::channel();
        let entry = Entry { id, outgoing, _replaced: sender };
        table.entries.insert(Arc::clone(node), entry);
        METRICS.sessions.set(table.entries.len() as u64);
        Some(Registration { table: Arc::clone(&self.table), node: Arc::clone(node), id, replaced })
    }

    pub(crate) fn len(&self) -> usize {
        self.table.lock().entries.len()
    }

    /// The channel to a node's agent, if its session is on this replica.
    pub(crate) fn outgoing(&self, node: &str) -> Option<Outgoing> {
        Some(self.table.lock().entries.get(node)?.outgoing.clone())
    }

    pub(crate) fn nodes(&self) -> Vec<Arc<str>> {
        self.table.lock().entries.keys().cloned().collect()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut table = self.table.lock();
        let current = table.entries.get(&self.node);
        if current.is_some_and(|entry| entry.id == self.id) {
            table.entries.remove(&self.node);
        }
        METRICS.sessions.set(table.entries.len() as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_session_replaces_the_old_one_within_the_limit() {
        let sessions = SessionTable::new(1);
        let n1: Arc<str> = "n1".into();
        let n2: Arc<str> = "n2".into();
        let (outgoing, _incoming) = mpsc::channel(1);
        let mut first = sessions.register(&n1, outgoing.clone()).unwrap();
        assert!(sessions.register(&n2, outgoing.clone()).is_none());
        let second = sessions.register(&n1, outgoing).unwrap();
        assert_eq!(first.replaced.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        drop(first);
        assert_eq!(sessions.len(), 1, "the second session remains");
        drop(second);
        assert!(sessions.outgoing("n1").is_none());
    }
}
