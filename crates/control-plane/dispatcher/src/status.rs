//! Status updates on their way from an agent to the log. Updates of the same pod are merged while a
//! commit is in progress, so the size of the queue is limited by the number of the node's pods,
//! however fast the agent reports.

pub(crate) mod event_queue;
pub(crate) mod events;
pub(crate) mod node_object;
pub(crate) mod pod;
pub(crate) mod writer;

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki_base::limits;
use kontiki_base::metrics::METRICS;
use kontiki_base::status::{Reason, Status};
use kontiki_proto::node::{PodStatusUpdate, StatusBatch};
use kontiki_replication::Lane;
use kontiki_state::{Op, OpResult};
use serde_json::json;

use crate::status::writer::{NodeWriter, backoff};

/// The limit of pods with a pending update. A node runs far fewer.
const MAX_PENDING_PODS: usize = 4096;
/// The limit of pending events. Further ones are dropped, but an agent sends at most 800 before it
/// waits for an acknowledgement.
const MAX_PENDING_EVENTS: usize = 1024;

/// The pending updates of one node.
#[derive(Debug, Default)]
pub(crate) struct PendingUpdates {
    pods: BTreeMap<String, PodStatusUpdate>,
    node_status: Option<Bytes>,
    events: Vec<Bytes>,
    n_batches: u64,
    /// Whether `pods` has rejected updates that are due for another attempt.
    retry_due: bool,
}

#[derive(Debug, Default)]
pub(crate) struct CommitOutcome {
    /// The number of the agent's batches that can be acknowledged.
    pub(crate) n_batches: u64,
    /// Updates that admission has rejected. A webhook may be down, so they are retried with each
    /// heartbeat.
    pub(crate) rejected_pods: Vec<PodStatusUpdate>,
    pub(crate) node_was_rejected: bool,
}

impl PendingUpdates {
    /// Merges a batch. The newest status of each pod wins, and `terminated` stays set. Returns
    /// false above the limit of pods.
    pub(crate) fn add(&mut self, batch: StatusBatch) -> bool {
        METRICS.statuses_total.add(batch.pods.len() as u64);
        for mut update in batch.pods {
            if let Some(before) = self.pods.get(&update.uid) {
                update.terminated |= before.terminated;
            }
            self.pods.insert(update.uid.clone(), update);
        }
        if batch.node_status_json.is_some() {
            self.node_status = batch.node_status_json;
        }
        let room = MAX_PENDING_EVENTS - self.events.len().min(MAX_PENDING_EVENTS);
        let n_dropped = batch.events_json.len().saturating_sub(room);
        METRICS.events_shed_total.add(n_dropped as u64);
        // The events are copied, because a slice would keep its whole message in memory, which the
        // limits of the queue do not count.
        let kept = batch.events_json.iter().take(room);
        self.events.extend(kept.map(|json| Bytes::copy_from_slice(json)));
        self.n_batches += 1;
        self.pods.len() <= MAX_PENDING_PODS
    }

    /// Asks for the node's status to be proposed again.
    pub(crate) fn add_node_status(&mut self, status: Bytes) {
        self.node_status.get_or_insert(status);
    }

    /// Keeps rejected updates for a later attempt, unless newer ones have replaced them.
    pub(crate) fn defer(&mut self, rejected: Vec<PodStatusUpdate>) {
        for update in rejected {
            let terminated = update.terminated;
            self.pods.entry(update.uid.clone()).or_insert(update).terminated |= terminated;
        }
    }

    /// Makes the deferred updates due.
    pub(crate) fn retry(&mut self) {
        self.retry_due = !self.pods.is_empty();
    }

    /// Takes all pending updates, or returns `None` if nothing is due.
    pub(crate) fn take(&mut self) -> Option<Self> {
        let idle = self.n_batches == 0 && self.node_status.is_none() && !self.retry_due;
        (!idle).then(|| std::mem::take(self))
    }
}

/// Commits the pending statuses. Their events are submitted at the same time, and not waited for.
/// Returns `None` if this replica stops.
pub(crate) async fn commit(
    writer: NodeWriter,
    mut pending: PendingUpdates,
) -> Option<CommitOutcome> {
    let mut committed = CommitOutcome { n_batches: pending.n_batches, ..CommitOutcome::default() };
    let replica = &writer.replica;
    events::submit(&writer, std::mem::take(&mut pending.events));
    let mut backoff = backoff();
    while !pending.pods.is_empty() || pending.node_status.is_some() {
        let (ops, sources) = operations(&writer, &mut pending, &mut committed).await;
        if ops.is_empty() {
            continue;
        }
        let results = replica.propose(ops, Lane::System).await?;
        debug_assert_eq!(results.len(), sources.len());
        if requeue_conflicts(&results, sources, &mut pending) {
            let pause = backoff.next_delay(&*replica.options.random);
            tokio::time::sleep(pause).await;
        }
    }
    Some(committed)
}

/// The update that an operation came from.
#[derive(Clone)]
enum OpSource {
    Pod(PodStatusUpdate),
    Node(Bytes),
}

/// Turns pending updates into operations, as many as fit into one log entry. Updates that change
/// nothing are dropped.
async fn operations(
    writer: &NodeWriter,
    pending: &mut PendingUpdates,
    committed: &mut CommitOutcome,
) -> (Vec<Op>, Vec<OpSource>) {
    let mut agent = writer.component();
    let node = &*writer.node;
    let mut ops = Vec::new();
    let mut sources = Vec::new();
    let mut size_bytes = 0;
    if let Some(status) = pending.node_status.take() {
        let op =
            node_object::status_ops(&mut agent, node, &status).await.unwrap_or_else(|rejection| {
                tracing::warn!(node, error = rejection.message, "node status rejected");
                committed.node_was_rejected = may_be_temporary(&rejection);
                Vec::new()
            });
        sources.extend(op.iter().map(|_| OpSource::Node(status.clone())));
        ops.extend(op);
    }
    while size_bytes < limits::ENTRY_SOFT_BYTES
        && let Some((_, update)) = pending.pods.pop_first()
    {
        let pod_ops = match pod::ops(&mut agent, node, &update).await {
            Ok(ops) => ops,
            Err(rejection) => {
                tracing::warn!(
                    node,
                    namespace = update.namespace,
                    pod = update.name,
                    error = rejection.message,
                    "pod status rejected"
                );
                if may_be_temporary(&rejection) {
                    committed.rejected_pods.push(update);
                } else {
                    let pod = json!({"apiVersion": "v1", "kind": "Pod", "uid": update.uid,
                        "namespace": update.namespace, "name": update.name});
                    let message = format!(
                        "The pod's status is outdated, because its node's report cannot be stored: {}",
                        rejection.message
                    );
                    events::warn(writer, pod, "FailedStatusUpdate", &message);
                }
                continue;
            }
        };
        size_bytes += pod_ops.iter().map(Op::size_bytes).sum::<usize>();
        sources.extend(pod_ops.iter().map(|_| OpSource::Pod(update.clone())));
        ops.extend(pod_ops);
    }
    (ops, sources)
}

/// Whether the same update could be accepted later. An invalid or oversized one never is.
fn may_be_temporary(rejection: &Status) -> bool {
    !rejection.has_local_reason(Reason::Invalid)
        && rejection.reason != Reason::RequestEntityTooLarge
}

/// Requeues the updates that conflicted with another writer, and returns whether there were any.
fn requeue_conflicts(
    results: &[OpResult],
    sources: Vec<OpSource>,
    pending: &mut PendingUpdates,
) -> bool {
    let mut has_conflict = false;
    for (result, source) in results.iter().zip(sources) {
        let OpResult::Conflict { uid_mismatch: false, .. } = result else {
            continue;
        };
        has_conflict = true;
        match source {
            OpSource::Pod(update) => drop(pending.pods.insert(update.uid.clone(), update)),
            OpSource::Node(status) => pending.node_status = Some(status),
        }
    }
    has_conflict
}
