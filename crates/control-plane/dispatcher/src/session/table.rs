//! The registry of nodes that have a session on this replica. A node has one session at most: a new
//! one replaces the old one.

use std::collections::HashMap;
use std::sync::Arc;

use kontiki_base::metrics::METRICS;
use kontiki_internal_proto::node::SessionResponse;
use kontiki_internal_proto::node::session_response::Message as Response;
use kontiki_proto::node::Welcome;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

/// The channel to one agent. Messages are boxed, because even an empty channel allocates room for
/// 32 of them.
pub(crate) type Outgoing = mpsc::Sender<Result<Box<SessionResponse>, Status>>;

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

    /// Sends `welcome` and registers the session, replacing the node's previous one. Fails if the
    /// table is full or the agent has disconnected.
    ///
    /// An agent ends a session whose first message is not the Welcome. Other tasks send requests
    /// for tunnels as soon as they find the entry, so the Welcome must be queued before it exists.
    pub(crate) fn register(
        &self,
        node: &Arc<str>,
        outgoing: Outgoing,
        welcome: Welcome,
    ) -> Result<Registration, Status> {
        let welcome = Box::new(SessionResponse { message: Some(Response::Welcome(welcome)) });
        let mut table = self.table.lock();
        if table.entries.len() >= self.limit && !table.entries.contains_key(node) {
            let message = "this replica has reached its session limit. Try another replica.";
            return Err(Status::resource_exhausted(message));
        }
        // The channel is still empty, so it only refuses a message if it is closed.
        if outgoing.try_send(Ok(welcome)).is_err() {
            return Err(Status::cancelled("the agent has disconnected"));
        }
        let id = table.next_id;
        table.next_id += 1;
        let (sender, replaced) = oneshot::channel();
        let entry = Entry { id, outgoing, _replaced: sender };
        table.entries.insert(Arc::clone(node), entry);
        METRICS.sessions.set(table.entries.len() as u64);
        Ok(Registration { table: Arc::clone(&self.table), node: Arc::clone(node), id, replaced })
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
        let (outgoing, _incoming) = mpsc::channel(3);
        let register = |node| sessions.register(node, outgoing.clone(), Welcome::default());
        let mut first = register(&n1).unwrap();
        assert!(register(&n2).is_err());
        let second = register(&n1).unwrap();
        assert_eq!(first.replaced.try_recv(), Err(oneshot::error::TryRecvError::Closed));
        drop(first);
        assert_eq!(sessions.len(), 1, "the second session remains");
        drop(second);
        assert!(sessions.outgoing("n1").is_none());
    }

    #[test]
    fn welcome_precedes_the_messages_of_other_tasks() {
        let sessions = SessionTable::new(1);
        let node: Arc<str> = "n1".into();
        let (outgoing, mut incoming) = mpsc::channel(2);
        let _registration = sessions.register(&node, outgoing, Welcome::default()).unwrap();
        let other = Box::new(SessionResponse { message: None });
        sessions.outgoing("n1").unwrap().try_send(Ok(other)).unwrap();
        let first = incoming.try_recv().unwrap().unwrap();
        assert!(matches!(first.message, Some(Response::Welcome(_))));
    }
}
