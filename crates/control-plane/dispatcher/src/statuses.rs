//! Status updates on their way from an agent to the log. Updates of the same pod are merged while a commit is in progress, so
//! the size of the queue is limited by the number of the node's pods, however fast the agent reports.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kontiki_base::limits;
use kontiki_base::metrics::METRICS;
use kontiki_base::status::{Reason, Status};
use kontiki_proto::node::{PodStatusUpdate, StatusBatch};
use kontiki_replication::Lane;
use kontiki_state::{Op, OpResult};

use crate::write::{NodeWriter, backoff};
use crate::{events, node_object, pod_status};

/// Pods that may wait; a node runs far fewer.
const WAITING_PODS: usize = 4096;
/// Events that may wait; further ones are dropped.
const WAITING_EVENTS: usize = 256;

/// Longest wait for what was said of events: the next statuses come after it.
const EVENTS_TIMEOUT: Duration = Duration::from_millis(500);

/// What is to be committed for one node.
#[derive(Debug, Default)]
pub(crate) struct Waiting {
    pods: BTreeMap<String, PodStatusUpdate>,
    node_status: Option<Bytes>,
    events: Vec<Bytes>,
    n_batches: u64,
    /// Whether `pods` has rejected updates that are due for another attempt.
    retries: bool,
}

/// The outcome of `commit`.
#[derive(Debug, Default)]
pub(crate) struct Committed {
    /// The number of the agent's batches that can be acknowledged.
    pub(crate) n_batches: u64,
    /// Updates that admission has rejected. A webhook may be down, so they are retried with each heartbeat.
    pub(crate) rejected_pods: Vec<PodStatusUpdate>,
    pub(crate) node_was_rejected: bool,
}

impl Waiting {
    /// Adds an agent's batch: the newest word on each pod counts, and an end stays an end. False when it is too much.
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
        let room = WAITING_EVENTS - self.events.len().min(WAITING_EVENTS);
        self.events.extend(batch.events_json.into_iter().take(room));
        self.n_batches += 1;
        self.pods.len() <= WAITING_PODS
    }

    /// Asks for the node's status to be proposed again.
    pub(crate) fn add_node_status(&mut self, status: Bytes) {
        self.node_status.get_or_insert(status);
    }

    /// Keeps rejected updates for a later attempt, unless newer ones have replaced them.
    pub(crate) fn defer(&mut self, rejected: Vec<PodStatusUpdate>) {
        for update in rejected {
            let terminated = update.terminated;
            self.pods
                .entry(update.uid.clone())
                .or_insert(update)
                .terminated |= terminated;
        }
    }

    /// Makes the deferred updates due.
    pub(crate) fn retry(&mut self) {
        self.retries = !self.pods.is_empty();
    }

    /// Takes all that waits; none when nothing does.
    pub(crate) fn take(&mut self) -> Option<Self> {
        let idle = self.n_batches == 0 && self.node_status.is_none() && !self.retries;
        (!idle).then(|| std::mem::take(self))
    }
}

/// Commits the waiting updates. Returns `None` if this replica stops.
pub(crate) async fn commit(writer: NodeWriter, mut waiting: Waiting) -> Option<Committed> {
    let mut committed = Committed {
        n_batches: waiting.n_batches,
        ..Committed::default()
    };
    let inner = &writer.inner;
    let mut backoff = backoff();
    while !waiting.pods.is_empty() || waiting.node_status.is_some() {
        let (ops, asked) = operations(&writer, &mut waiting, &mut committed).await;
        if ops.is_empty() {
            continue;
        }
        let clock = &inner.options.clock;
        let began = clock.monotonic();
        let results = inner.propose(ops, Lane::System).await?;
        inner.shedding.lock().note_commit(began, clock.monotonic());
        debug_assert_eq!(results.len(), asked.len());
        let lost = settle(&results, asked, &mut waiting);
        if lost {
            let pause = backoff.next_delay(&*inner.options.random);
            tokio::time::sleep(pause).await;
        }
    }
    let events = events::record(&writer, &waiting.events);
    drop(tokio::time::timeout(EVENTS_TIMEOUT, events).await);
    Some(committed)
}

/// What an operation was for.
#[derive(Clone)]
enum Asked {
    Pod(PodStatusUpdate),
    Node(Bytes),
}

/// Takes from `waiting` as much as one entry should hold. What needs no operation is dropped.
async fn operations(
    writer: &NodeWriter,
    waiting: &mut Waiting,
    committed: &mut Committed,
) -> (Vec<Op>, Vec<Asked>) {
    let (mut agent, node) = (writer.component(), &*writer.node);
    let (mut ops, mut asked) = (Vec::new(), Vec::new());
    let mut size_bytes = 0;
    if let Some(status) = waiting.node_status.take() {
        let op = node_object::status_ops(&mut agent, node, &status)
            .await
            .unwrap_or_else(|rejection| {
                tracing::warn!(node, error = rejection.message, "node status rejected");
                committed.node_was_rejected = may_be_temporary(&rejection);
                Vec::new()
            });
        asked.extend(op.iter().map(|_| Asked::Node(status.clone())));
        ops.extend(op);
    }
    while size_bytes < limits::ENTRY_SOFT_BYTES
        && let Some((_, update)) = waiting.pods.pop_first()
    {
        let of_pod = match pod_status::ops(&mut agent, node, &update).await {
            Ok(ops) => ops,
            Err(rejection) => {
                tracing::warn!(
                    node,
                    namespace = update.namespace,
                    pod = update.name,
                    error = rejection.message,
                    "pod status rejected"
                );
                committed
                    .rejected_pods
                    .extend(may_be_temporary(&rejection).then_some(update));
                continue;
            }
        };
        size_bytes += of_pod.iter().map(Op::size_bytes).sum::<usize>();
        asked.extend(of_pod.iter().map(|_| Asked::Pod(update.clone())));
        ops.extend(of_pod);
    }
    (ops, asked)
}

/// Whether the same update could be accepted later. An invalid or oversized one never is.
fn may_be_temporary(rejection: &Status) -> bool {
    !rejection.is_own(Reason::Invalid) && rejection.reason != Reason::RequestEntityTooLarge
}

/// Puts back what lost a race against another writer; true when something did.
fn settle(results: &[OpResult], asked: Vec<Asked>, waiting: &mut Waiting) -> bool {
    let mut lost = false;
    for (result, asked) in results.iter().zip(asked) {
        let OpResult::Conflict {
            uid_mismatch: false,
            ..
        } = result
        else {
            continue;
        };
        lost = true;
        match asked {
            Asked::Pod(update) => drop(waiting.pods.insert(update.uid.clone(), update)),
            Asked::Node(status) => waiting.node_status = Some(status),
        }
    }
    lost
}
