//! Collects proposals in lanes, groups them into batches and writes these to the log. Every replica
//! has lanes, but only the leader empties them.
//!
//! A proposal is bound to the term in which it was accepted: it enters the log in that term or
//! never. So a replica that has applied an entry of a later term without seeing the proposal knows
//! that it can safely propose it again (see `replica`).

pub(crate) mod forward;
pub(crate) mod pacer;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use kontiki_base::fair_quota::{Quota, Share};
use kontiki_base::limits;
use kontiki_base::metrics::METRICS;
use kontiki_base::resources::ResourceId;
use kontiki_replication::Lane;
use kontiki_state::{DecodeError, Proposal, Term, format};
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use pacer::{Backlog, Pace, Pacer, count_writes};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until};

use crate::machine;
use crate::types::{EntryData, Raft};

/// Batches that are being written at the same time: one is synced to disk while the next one fills.
const BATCHES_IN_FLIGHT: usize = 2;
/// Most proposals in one batch.
const BATCH_PROPOSALS: usize = 4096;
/// Largest batch in bytes. A batch is full at `ENTRY_SOFT_BYTES`, but its last proposal may exceed
/// that.
pub(crate) const BATCH_BYTES: usize = limits::ENTRY_SOFT_BYTES + limits::PROPOSAL_BYTES;
/// Each lane's share of a batch in eighths, while other lanes have proposals too.
const SHARES: [usize; 3] = [5, 2, 1];
/// Each proposal counts as at least this many bytes of its lane, so the limit on bytes also limits
/// the number of proposals.
const MIN_QUEUED_BYTES: usize = limits::LANE_BYTES / limits::LANE_PROPOSALS;
/// How long a client should wait before it retries a full lane.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The outcome of submitting a proposal to the log. It is sent between replicas, so only append
/// variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// Committed, and applied by the leader.
    Committed,
    /// The proposal is not in the log and never will be.
    NotProposed,
    /// The proposal may or may not be in the log.
    Unknown,
    LaneFull {
        retry_after_ms: u32,
    },
    /// The leader's disk is nearly full.
    DiskFull,
}

/// An encoded proposal. It keeps the resources that it names, so that its batch need not be decoded
/// to be compressed.
#[derive(Clone)]
pub(crate) struct EncodedProposal {
    bytes: Bytes,
    resources: Vec<ResourceId>,
    /// The namespace whose share of the lane this proposal uses.
    namespace: Option<Arc<str>>,
}

impl EncodedProposal {
    pub(crate) fn new(proposal: &Proposal) -> Self {
        Self::with_bytes(proposal, proposal.encode().into())
    }

    /// Checks the bytes of a forwarded proposal, because every replica must be able to read what
    /// enters the log.
    fn check(bytes: Bytes) -> Result<Self, DecodeError> {
        Ok(Self::with_bytes(&Proposal::decode(&bytes)?, bytes))
    }

    fn with_bytes(proposal: &Proposal, bytes: Bytes) -> Self {
        // A controller's batch that spans several namespaces is not counted against any of them.
        let all = proposal.ops.iter().map(|op| &op.key().namespace);
        let mut namespaces = all.filter(|namespace| !namespace.is_empty());
        let namespace = namespaces.next().filter(|first| namespaces.all(|it| it == *first));
        Self { bytes, resources: proposal.resources(), namespace: namespace.cloned() }
    }

    pub(crate) fn bytes(&self) -> &Bytes {
        &self.bytes
    }
}

struct Item {
    proposal: EncodedProposal,
    lane: Lane,
    term: Term,
    outcome: oneshot::Sender<Outcome>,
}

/// The queues of waiting proposals, one for each `Lane`.
#[derive(Default)]
pub(crate) struct Lanes {
    lanes: Mutex<[Queue; 3]>,
    /// Wakes the proposer for the first proposal of a lane, and once there are enough for a batch.
    /// Waking it every time would cost a system call per proposal.
    filled: Notify,
    /// The number of writes that the proposer waits for.
    wanted: AtomicUsize,
}

struct Queue {
    items: VecDeque<(Item, Share)>,
    bytes: usize,
    /// The capacity of the lane. A single namespace cannot use all of it.
    quota: Arc<Quota>,
}

impl Default for Queue {
    fn default() -> Self {
        Self { items: VecDeque::new(), bytes: 0, quota: Quota::new(limits::LANE_BYTES as u64) }
    }
}

impl Lanes {
    /// Queues a proposal for the log of a term.
    pub(crate) fn push(
        &self,
        lane: Lane,
        term: Term,
        proposal: EncodedProposal,
    ) -> Result<oneshot::Receiver<Outcome>, Outcome> {
        let size_bytes = proposal.bytes.len();
        let mut lanes = self.lanes.lock();
        let queue = &mut lanes[lane as usize];
        let mut share = queue.quota.share(None);
        if let Some(namespace) = &proposal.namespace {
            share = share.of_shared(Arc::clone(namespace));
        }
        if share.resize(size_bytes.max(MIN_QUEUED_BYTES) as u64).is_err() {
            METRICS.proposals_refused_total.inc();
            let retry_after_ms = RETRY_AFTER.as_millis() as u32;
            return Err(Outcome::LaneFull { retry_after_ms });
        }
        let (outcome, receiver) = oneshot::channel();
        queue.bytes += size_bytes;
        queue.items.push_back((Item { proposal, lane, term, outcome }, share));
        let is_first = queue.items.len() == 1;
        let is_enough = backlog(&lanes).is_enough(self.wanted.load(Ordering::Relaxed));
        drop(lanes);
        if is_first || is_enough {
            self.filled.notify_one();
        }
        Ok(receiver)
    }

    fn backlog(&self) -> Backlog {
        backlog(&self.lanes.lock())
    }

    /// Takes the next batch: first each lane's share, then whatever else fits, in order of
    /// priority.
    fn take(&self) -> Vec<Item> {
        let mut lanes = self.lanes.lock();
        let mut batch = Vec::new();
        let mut bytes = 0;
        for (queue, share) in lanes.iter_mut().zip(SHARES) {
            let limit = bytes + limits::ENTRY_SOFT_BYTES * share / 8;
            queue.take(&mut batch, &mut bytes, limit);
        }
        for queue in lanes.iter_mut() {
            queue.take(&mut batch, &mut bytes, limits::ENTRY_SOFT_BYTES);
        }
        batch
    }
}

fn backlog(lanes: &[Queue; 3]) -> Backlog {
    let [system, user, events] = lanes;
    Backlog {
        writes: system.items.len() + user.items.len(),
        events: events.items.len(),
        bytes: lanes.iter().map(|queue| queue.bytes).sum(),
    }
}

impl Queue {
    fn take(&mut self, batch: &mut Vec<Item>, bytes: &mut usize, limit: usize) {
        while *bytes < limit && batch.len() < BATCH_PROPOSALS {
            // Each lane may exceed its share by one proposal, but all lanes together may exceed the
            // size of a batch only once.
            let fits =
                |(item, _): &mut (Item, Share)| *bytes + item.proposal.bytes.len() <= BATCH_BYTES;
            let Some((item, _)) = self.items.pop_front_if(fits) else {
                return;
            };
            self.bytes -= item.proposal.bytes.len();
            // The caller has stopped waiting, and the proposal was never in the log, so it can be
            // dropped.
            if item.outcome.is_closed() {
                continue;
            }
            *bytes += item.proposal.bytes.len();
            batch.push(item);
        }
    }
}

/// Writes proposals from the lanes to the log and reports their outcomes. All of this happens in
/// one task: starting another task for each batch would delay Raft's own task, which is about to
/// run.
pub(crate) async fn run(lanes: Arc<Lanes>, raft: Raft, machine: machine::Shared) {
    // Each batch yields the number of its writes.
    let mut in_flight = FuturesUnordered::<BoxFuture<'static, usize>>::new();
    let mut pacer = Pacer::default();
    loop {
        let has_room = in_flight.len() < BATCHES_IN_FLIGHT;
        let pace = if has_room { pacer.pace(lanes.backlog(), Instant::now()) } else { Pace::Idle };
        lanes.wanted.store(pacer.wanted(), Ordering::Relaxed);
        if pace == Pace::Send {
            let batch = lanes.take();
            if !batch.is_empty() {
                let writes = count_writes(batch.iter().map(|item| item.lane));
                pacer.sent(writes);
                let submitted = submit(&raft, &machine, batch).await;
                in_flight.push(submitted.map(move |()| writes).boxed());
            }
            continue;
        }
        tokio::select! {
            biased;
            Some(writes) = in_flight.next() => {
                pacer.observe(lanes.backlog());
                pacer.answered(writes, Instant::now());
            }
            () = lanes.filled.notified(), if has_room => {}
            () = wait(pace) => {}
        }
    }
}

/// Waits for the deadline of a batch, or for ever if there is none.
async fn wait(pace: Pace) {
    match pace {
        Pace::WaitUntil(deadline) => sleep_until(deadline).await,
        Pace::Idle | Pace::Send => std::future::pending().await,
    }
}

/// Passes a batch to Raft. The returned future reports the outcome to everyone who waits for a
/// proposal in it.
async fn submit(
    raft: &Raft,
    machine: &machine::Shared,
    batch: Vec<Item>,
) -> impl Future<Output = ()> + Send + use<> {
    let term = batch.iter().map(|item| item.term).max().unwrap_or_default();
    let mut proposals = Vec::new();
    let mut resources = BTreeSet::new();
    let mut waiting = Vec::new();
    for item in batch {
        if item.term == term {
            proposals.push(item.proposal.bytes);
            resources.extend(item.proposal.resources);
            waiting.push(item.outcome);
        } else {
            let _ = item.outcome.send(Outcome::NotProposed);
        }
    }
    let mut data = EntryData::batch(&proposals);
    if machine.store.snapshot().format() >= format::COMPRESSION {
        data = data.compressed(&resources, machine.encryptor.resources());
    }
    let (responder, result) = ProgressResponder::complete_only();
    let write = raft.write(data).responder(responder).with_leader(term);
    let submitted = write.await;
    async move {
        let outcome = match submitted {
            Ok(()) => match result.await {
                Ok(Ok(_)) => Outcome::Committed,
                Ok(Err(ClientWriteError::ForwardToLeader(_))) => Outcome::NotProposed,
                Ok(Err(_)) | Err(_) => Outcome::Unknown,
            },
            Err(_) => Outcome::Unknown,
        };
        if outcome == Outcome::Committed {
            METRICS.proposals_total.add(waiting.len() as u64);
        }
        for sender in waiting {
            let _ = sender.send(outcome);
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_state::{Key, Op, Precondition};

    use super::*;

    fn proposal(resource: &str, bytes: usize) -> EncodedProposal {
        let key = Key::new(ResourceId::new(resource), "", "x".repeat(bytes));
        let pre = Precondition::NONE;
        let proposal = Proposal::batch(vec![Op::Delete { key, pre }]);
        proposal.check_limits().unwrap();
        EncodedProposal::new(&proposal)
    }

    #[test]
    fn local_and_forwarded_proposals_name_every_resource() {
        let names = ["pods", "secrets", "widgets.example.com", "pods"];
        let delete = |name: &str| Op::Delete {
            key: Key::new(ResourceId::new(name), "", "x"),
            pre: Precondition::NONE,
        };
        let local = EncodedProposal::new(&Proposal::batch(names.map(delete).into()));
        let forwarded = EncodedProposal::check(local.bytes.clone()).unwrap();
        assert_eq!(local.resources, names.map(ResourceId::new));
        assert_eq!(forwarded.resources, local.resources);
        assert!(EncodedProposal::check(local.bytes.slice(..5)).is_err());
    }

    #[test]
    fn higher_priority_lanes_go_first_without_starving_others() {
        let lanes = Lanes::default();
        let mut outcomes = Vec::new();
        for lane in [Lane::Events, Lane::User, Lane::System] {
            for _ in 0..4000 {
                outcomes.push(lanes.push(lane, 1, proposal(&format!("{lane:?}"), 1000)).unwrap());
            }
        }
        let batch = lanes.take();
        let count = |lane: Lane| {
            let name = format!("{lane:?}");
            let proposals = batch.iter().map(|item| Proposal::decode(&item.proposal.bytes));
            proposals.filter(|item| *item.as_ref().unwrap().ops[0].key().resource == *name).count()
        };
        let counts = [count(Lane::System), count(Lane::User), count(Lane::Events)];
        assert!(counts[0] > counts[1] && counts[1] > counts[2] && counts[2] > 0, "{counts:?}");
        let bytes: usize = batch.iter().map(|item| item.proposal.bytes.len()).sum();
        let soft = limits::ENTRY_SOFT_BYTES;
        assert!((soft..soft + 2000).contains(&bytes));
    }

    #[test]
    fn events_leave_with_the_next_write() {
        let lanes = Lanes::default();
        let mut pacer = Pacer::default();
        let now = Instant::now();
        let _event = lanes.push(Lane::Events, 1, proposal("e", 1)).unwrap();
        assert!(lanes.filled.notified().now_or_never().is_some());
        let pace = pacer.pace(lanes.backlog(), now);
        assert!(matches!(pace, Pace::WaitUntil(_)), "{pace:?}");
        let _write = lanes.push(Lane::User, 1, proposal("u", 1)).unwrap();
        assert!(lanes.filled.notified().now_or_never().is_some());
        assert_eq!(pacer.pace(lanes.backlog(), now), Pace::Send);
        assert_eq!(lanes.take().len(), 2);
    }

    #[test]
    fn batch_exceeds_its_size_by_at_most_one_proposal() {
        let lanes = Lanes::default();
        let mut outcomes = Vec::new();
        for lane in [Lane::Events, Lane::User, Lane::System] {
            let largest = proposal("large", limits::PROPOSAL_BYTES - 100);
            outcomes.push(lanes.push(lane, 1, largest).unwrap());
        }
        for _ in &outcomes {
            let proposals: Vec<_> =
                lanes.take().into_iter().map(|item| item.proposal.bytes).collect();
            assert_eq!(proposals.len(), 1);
            assert!(EntryData::batch(&proposals).command().len() <= BATCH_BYTES);
        }
    }

    #[test]
    fn each_lane_is_limited_by_count_and_bytes() {
        let lanes = Lanes::default();
        let mut outcomes = Vec::new();
        for _ in 0..limits::LANE_PROPOSALS {
            outcomes.push(lanes.push(Lane::Events, 1, proposal("e", 1)).unwrap());
        }
        let refused = lanes.push(Lane::Events, 1, proposal("e", 1)).unwrap_err();
        assert!(matches!(refused, Outcome::LaneFull { .. }));
        for _ in 0..limits::LANE_BYTES / (1 << 20) - 1 {
            outcomes.push(lanes.push(Lane::User, 1, proposal("u", 1 << 20)).unwrap());
        }
        assert!(lanes.push(Lane::User, 1, proposal("u", 1 << 20)).is_err());
        assert!(lanes.push(Lane::System, 1, proposal("s", 1)).is_ok());
        drop(outcomes);
        assert!(lanes.take().is_empty(), "abandoned proposals must be dropped");
    }

    #[test]
    fn namespace_that_fills_a_lane_leaves_room_for_another() {
        let delete = |namespace: &&str| Op::Delete {
            key: Key::new(ResourceId::new("pods"), *namespace, "x"),
            pre: Precondition::NONE,
        };
        let lanes = Lanes::default();
        let push = |namespaces: &[&str]| {
            let proposal = Proposal::batch(namespaces.iter().map(delete).collect());
            let forwarded = EncodedProposal::check(proposal.encode().into()).unwrap();
            lanes.push(Lane::User, 1, forwarded).ok()
        };
        let flood = Vec::from_iter(std::iter::from_fn(|| push(&["", "red"])));
        assert_eq!(flood.len(), limits::LANE_PROPOSALS / 8 * 7);
        assert!(push(&["blue"]).is_some() && push(&["red", "blue"]).is_some());
        lanes.take();
        assert!(push(&["red"]).is_some());
    }
}
