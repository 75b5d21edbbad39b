//! One session's progress in the routes and certificates.

use std::sync::Arc;

use kontiki_internal_proto::node::{Change, Hello};
use kontiki_proto::node::AssignmentChange;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::TryRecvError;

use super::IngressRoutes;
use super::buckets::Batch;

pub(crate) struct RouteReader {
    routes: Arc<IngressRoutes>,
    /// Older agents get whole objects instead.
    reads_buckets: bool,
    /// The version of the buckets in the last complete assignment.
    version: u64,
    /// `None` for a node without a pod network, which takes no part in rounds.
    batches: Option<Receiver<Arc<Batch>>>,
}

#[derive(Default)]
pub(crate) struct RouteChanges {
    pub(crate) changes: Vec<Change>,
    /// The objects that are left out of `changes`, because they fit into no message.
    pub(crate) oversized: Vec<AssignmentChange>,
}

/// The session has fallen so far behind that it needs a complete assignment.
#[derive(Debug)]
pub(crate) struct Lagged;

impl RouteReader {
    pub(crate) fn new(routes: &Arc<IngressRoutes>, hello: &Hello) -> Self {
        Self {
            routes: Arc::clone(routes),
            reads_buckets: hello.digests.is_some(),
            version: 0,
            batches: (!hello.without_network).then(|| routes.batches.subscribe()),
        }
    }

    /// The routes and certificates for a complete assignment, as of the store's current revision.
    /// It leaves out the buckets that have the digests `known`.
    pub(crate) fn read_all(&mut self, known: &[u64]) -> RouteChanges {
        self.routes.refresh();
        let mut buckets = self.routes.buckets.lock();
        self.version = buckets.version();
        let changes = if self.reads_buckets {
            buckets.updates_since(known)
        } else {
            buckets.objects().cloned().map(Change::from).collect()
        };
        RouteChanges { changes, oversized: buckets.oversized().cloned().collect() }
    }

    /// The changes of the rounds that have ended since the last call.
    pub(crate) fn read_rounds(&mut self) -> Result<RouteChanges, Lagged> {
        let mut read = RouteChanges::default();
        let Some(batches) = &mut self.batches else {
            return Ok(read);
        };
        for _ in 0..batches.len() {
            let batch = match batches.try_recv() {
                Ok(batch) => batch,
                Err(TryRecvError::Lagged(_)) => {
                    // The complete assignment will contain the batches that are still queued.
                    *batches = batches.resubscribe();
                    return Err(Lagged);
                }
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
            };
            if batch.version <= self.version {
                continue;
            }
            if self.reads_buckets {
                read.changes.extend_from_slice(&batch.updates);
            } else {
                read.changes.extend(batch.objects.iter().cloned().map(Change::from));
            }
            read.oversized.extend_from_slice(&batch.oversized);
        }
        Ok(read)
    }
}
