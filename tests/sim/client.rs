//! Simulated clients: writes, transactions and linearizable reads of a few contended keys, a watch
//! that moves between replicas, paged lists, and a leader's writes that are fenced by its term.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_base::resources::ResourceId;
use kontiki_replication::{Lane, Leadership, ProposeError};
use kontiki_state::{
    Header, Key, Object, Op, OpResult, Precondition, Proposal, Revision, Snapshot,
};
use tokio::time::Instant;

use crate::bug::Bug;
use crate::history::{
    Conflict, Expected, PagedList, Read, WatchBatch, Write, WriteResult, content,
};
use crate::machine::RESOURCE;
use crate::process::RunningReplica;
use crate::world::{Id, World};

const KEYS: u64 = 3;
const TIMEOUT: Duration = Duration::from_millis(1500);
/// One in this many writes has no client-side timeout.
const NO_TIMEOUT_ONE_IN: u64 = 100;
/// One in this many writes is abandoned in flight.
const ABANDON_ONE_IN: u64 = 15;
const WATCH_BATCH: usize = 5;

/// Reads and writes until the faults end.
pub async fn work(world: Arc<World>, client: u64, until: Instant) {
    let mut n = 0;
    while Instant::now() < until {
        pause(&world, 40).await;
        let replica = world.any_replica();
        let key = match world.below(8) {
            // A key that transactions write too.
            0 => Key::new(ResourceId::new(RESOURCE), "pairs", "left"),
            _ => {
                Key::new(ResourceId::new(RESOURCE), "default", format!("key-{}", world.below(KEYS)))
            }
        };
        n += 1;
        match world.below(12) {
            0..=3 => read(&world, replica, key).await,
            4 => transact(&world, replica, format!("{client}-{n}")).await,
            _ => write(&world, replica, key, format!("{client}-{n}")).await,
        }
    }
}

/// Writes at each new leader, and then reads at its predecessor, whose lease may still be running.
pub async fn read_at_old_leaders(world: Arc<World>, until: Instant) {
    let key = Key::new(ResourceId::new(RESOURCE), "default", "succession");
    let mut leader = world.leader().unwrap_or_else(|| world.any_replica());
    let mut n = 0;
    while Instant::now() < until {
        pause(&world, 20).await;
        if let Some(new) = world.another_leader(leader) {
            n += 1;
            write(&world, new, key.clone(), format!("successor-{n}")).await;
            read(&world, std::mem::replace(&mut leader, new), key.clone()).await;
        }
    }
}

async fn pause(world: &World, max_ms: u64) {
    tokio::time::sleep(Duration::from_millis(world.below(max_ms))).await;
}

/// The state of a replica after a read barrier; `None` if it does not answer in time.
pub async fn read_linearizably(world: &World, replica: Id) -> Option<Snapshot> {
    let running = world.running(replica)?;
    let barrier = tokio::time::timeout(TIMEOUT, running.consensus.read_barrier());
    running.process.unless_ended(barrier).await?.ok()?.ok()?;
    Some(running.consensus.store().snapshot())
}

async fn read(world: &World, replica: Id, key: Key) {
    let invoked_at = world.history().tick();
    let snapshot = if world.has(Bug::ReadsWithoutBarrier) {
        world.store(replica).map(|store| store.snapshot())
    } else {
        read_linearizably(world, replica).await
    };
    let Some(snapshot) = snapshot else { return };
    let object = snapshot.get(&key);
    let read = Read {
        replica,
        key,
        invoked_at,
        revision: snapshot.revision(),
        found: object.map(|object| (content(&object.key, &object.bytes()), object.revision)),
    };
    world.history().reads.push(read);
}

fn body(content: &str, uid: &str) -> Bytes {
    serde_json::json!({ "content": content, "metadata": { "uid": uid } }).to_string().into()
}

/// Creates an object with unique content.
pub fn create(key: Key, unique: &str) -> Op {
    Op::Create {
        key,
        header: Header { uid: unique.into(), ..Header::default() },
        bytes: body(unique, unique),
    }
}

fn update(object: &Object, unique: &str) -> Op {
    let uid = &object.header.uid;
    Op::Update {
        key: object.key.clone(),
        pre: Precondition { uid: Some(uid.clone()), revision: Some(object.revision) },
        header: Header { uid: uid.clone(), ..Header::default() },
        bytes: body(unique, uid),
    }
}

/// Creates an object, or else updates or deletes it, and records the result.
pub async fn write(world: &World, replica: Id, key: Key, unique: String) {
    let Some(store) = world.store(replica) else {
        return;
    };
    // This replica may be stale. Preconditions must hold regardless.
    let stored = store.snapshot().get(&key);
    if world.below(4) == 0 {
        pause(world, 300).await;
    }
    let (op, written, expected) = match &stored {
        None => {
            let op = create(key.clone(), &unique);
            (op, Some(unique), Expected::Absent)
        }
        // A delete is conditional on the uid only.
        Some(object) if world.below(4) == 0 => {
            let key = key.clone();
            let uid = object.header.uid.clone();
            let expected = Expected::Uid(uid.to_string());
            let pre = Precondition::uid(uid);
            (Op::Delete { key, pre }, None, expected)
        }
        Some(object) => {
            let expected = Expected::Revision(object.revision);
            (update(object, &unique), Some(unique.clone()), expected)
        }
    };
    let write = Write {
        key: key.clone(),
        content: written,
        expected,
        invoked_at: world.history().tick(),
        result: WriteResult::Unknown,
    };
    let response = propose(world, replica, Proposal::batch(vec![op.clone()])).await;
    let result = match response {
        ProposeResult::Applied(results) => match &results[0] {
            OpResult::Done { revision, .. } => {
                WriteResult::Acked(world.history().tick(), *revision)
            }
            OpResult::Conflict { current, .. } => {
                let conflict = Conflict { key, invoked_at: write.invoked_at, current: *current };
                // A delete conflicts on the uid, which says nothing about revisions.
                if write.content.is_some() {
                    world.history().conflicts.push(conflict);
                }
                WriteResult::Rejected
            }
            OpResult::AlreadyExists { .. } | OpResult::NotFound => WriteResult::Rejected,
            other => panic!("{write:?} got {other:?}"),
        },
        ProposeResult::NotProposed => WriteResult::Rejected,
        ProposeResult::Unknown if world.has(Bug::TimeoutIsSuccess) => {
            let latest = store.revision();
            WriteResult::Acked(world.history().tick(), latest + 1)
        }
        ProposeResult::Unknown if world.has(Bug::TimeoutIsFailure) => WriteResult::Rejected,
        ProposeResult::Unknown => WriteResult::Unknown,
    };
    if result == WriteResult::Unknown && world.has(Bug::BlindRetry) {
        retry_blindly(world, op).await;
    }
    world.history().writes.push(Write { result, ..write });
}

/// Writes the same content again, without preconditions.
async fn retry_blindly(world: &World, op: Op) {
    let (Op::Create { key, header, bytes } | Op::Update { key, header, bytes, .. }) = op else {
        return;
    };
    let pre = Precondition::NONE;
    let again = Op::Update { key, pre, header, bytes };
    let leader = world.leader().unwrap_or_else(|| world.any_replica());
    propose(world, leader, Proposal::batch(vec![again])).await;
}

/// Writes two keys atomically.
async fn transact(world: &World, replica: Id, unique: String) {
    let Some(store) = world.store(replica) else {
        return;
    };
    let snapshot = store.snapshot();
    let targets = ["left", "right"].map(|name| {
        let key = Key::new(ResourceId::new(RESOURCE), "pairs", name);
        let content = format!("{unique}-{name}");
        let (op, expected) = match snapshot.get(&key) {
            Some(object) => (update(&object, &content), Expected::Revision(object.revision)),
            None => (create(key.clone(), &content), Expected::Absent),
        };
        (op, key, content, expected)
    });
    let ops = targets.iter().map(|(op, ..)| op.clone()).collect();
    let invoked_at = world.history().tick();
    let response = propose(world, replica, Proposal::transaction(ops)).await;
    let results: Vec<WriteResult> = match &response {
        ProposeResult::Applied(results) => {
            let done = results.iter().all(OpResult::is_done);
            let now = world.history().tick();
            let result = |result: &OpResult| match result {
                OpResult::Done { revision, .. } if done => WriteResult::Acked(now, *revision),
                _ => WriteResult::Rejected,
            };
            results.iter().map(result).collect()
        }
        ProposeResult::NotProposed => vec![WriteResult::Rejected; 2],
        ProposeResult::Unknown => vec![WriteResult::Unknown; 2],
    };
    for ((_, key, content, expected), result) in targets.into_iter().zip(results) {
        world.history().writes.push(Write {
            key,
            content: Some(content),
            expected,
            invoked_at,
            result,
        });
    }
}

pub enum ProposeResult {
    Applied(Vec<OpResult>),
    /// It never reached a log.
    NotProposed,
    /// It may or may not be applied.
    Unknown,
}

/// Proposes at a replica, which forwards the proposal unless it leads.
pub async fn propose(world: &World, replica: Id, proposal: Proposal) -> ProposeResult {
    let Some(running) = world.running(replica) else {
        return ProposeResult::NotProposed;
    };
    let time_limit = if world.one_in(ABANDON_ONE_IN) {
        Some(Duration::from_millis(world.below(20)))
    } else {
        (!world.one_in(NO_TIMEOUT_ONE_IN)).then_some(TIMEOUT)
    };
    match commit(&running, proposal, Lane::User, time_limit).await {
        Some(Ok(results)) => ProposeResult::Applied(results),
        Some(Err(ProposeError::Unknown)) | None => ProposeResult::Unknown,
        Some(Err(_)) => ProposeResult::NotProposed,
    }
}

/// Proposes, with an optional time limit. Returns `None` if the replica crashes meanwhile.
pub async fn commit(
    replica: &RunningReplica,
    proposal: Proposal,
    lane: Lane,
    time_limit: Option<Duration>,
) -> Option<Result<Vec<OpResult>, ProposeError>> {
    let proposing = replica.consensus.propose(proposal, lane);
    let proposing = tokio::time::timeout(time_limit.unwrap_or(Duration::MAX), proposing);
    let response = replica.process.unless_ended(proposing).await?;
    if response == Ok(Err(ProposeError::DiskFull)) {
        replica.process.world.count(|stats| stats.refused += 1);
    }
    Some(response.unwrap_or(Err(ProposeError::Unknown)))
}

/// Acts like a controller: computes for a while as the leader, then sends a fenced write to
/// whichever replica leads by then.
pub async fn write_as_leader(world: Arc<World>, replica: Id, until: Instant) {
    let mut n = 0;
    while Instant::now() < until {
        pause(&world, 200).await;
        let Some(running) = world.running(replica) else {
            continue;
        };
        let Leadership { term, leader, .. } = *running.consensus.leadership().borrow();
        if leader != Some(replica) {
            continue;
        }
        pause(&world, 600).await;
        n += 1;
        let unique = format!("term-{term}-{replica}-{n}");
        let key = Key::new(ResourceId::new(RESOURCE), "duties", unique.as_str());
        let proposal = Proposal::batch(vec![create(key.clone(), &unique)]).fenced(term);
        let invoked_at = world.history().tick();
        let response = propose(&world, world.leader().unwrap_or(replica), proposal).await;
        let result = match response {
            ProposeResult::Applied(results) => match &results[0] {
                OpResult::Done { revision, .. } => {
                    WriteResult::Acked(world.history().tick(), *revision)
                }
                _ => WriteResult::Rejected,
            },
            ProposeResult::NotProposed => WriteResult::Rejected,
            ProposeResult::Unknown => WriteResult::Unknown,
        };
        let content = Some(unique);
        let write = Write { key, content, expected: Expected::Absent, invoked_at, result };
        world.history().writes.push(write);
    }
}

/// Watches all objects, resuming at a random replica each time.
pub async fn watch(world: Arc<World>, until: Instant) {
    let mut after: Option<Revision> = None;
    while Instant::now() < until {
        pause(&world, 250).await;
        let replica = world.any_replica();
        let Some(store) = world.store(replica) else {
            continue;
        };
        let from = match after {
            // This replica lags behind the watch.
            Some(after) if after > store.revision() => continue,
            Some(after) => after,
            None => {
                after = Some(store.revision());
                continue;
            }
        };
        let resume_from = if world.has(Bug::WatchResumesLate) {
            from + world.below(2)
        } else if world.has(Bug::WatchRepeats) {
            from.saturating_sub(world.below(2))
        } else {
            from
        };
        let (to, events) =
            match store.events_since(&ResourceId::new(RESOURCE), resume_from, WATCH_BATCH) {
                Ok(events) => {
                    let events: Vec<_> = events.iter().map(|event| event.revision).collect();
                    let last = if events.len() == WATCH_BATCH { events.last() } else { None };
                    (last.copied().unwrap_or(store.revision()), events)
                }
                Err(_) if world.has(Bug::WatchIgnoresLostHistory) => (store.revision(), Vec::new()),
                // The revision has been compacted, so the client starts over.
                Err(_) => {
                    after = None;
                    continue;
                }
            };
        let batch = WatchBatch { after: from, to, events };
        world.history().watched.push(batch);
        after = Some(to);
    }
}

/// Lists all objects in two pages, with a pause between them.
pub async fn list(world: Arc<World>, until: Instant) {
    while Instant::now() < until {
        pause(&world, 600).await;
        let Some(store) = world.store(world.any_replica()) else {
            continue;
        };
        let first = store.snapshot();
        let page = |snapshot: &Snapshot, second: bool| -> BTreeMap<Key, Revision> {
            snapshot
                .list(&ResourceId::new(RESOURCE), None, None)
                .filter(|object| (&*object.key.namespace > "default") == second)
                .map(|object| (object.key.clone(), object.revision))
                .collect()
        };
        let mut found = page(&first, false);
        pause(&world, 300).await;
        let second =
            if world.has(Bug::PagesOfTwoRevisions) { store.snapshot() } else { first.clone() };
        found.extend(page(&second, true));
        let revision = first.revision();
        world.history().lists.push(PagedList { revision, found });
    }
}
