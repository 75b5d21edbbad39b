//! Clients: creates, updates with preconditions, deletes, transactions and linearizable reads of a few contended keys;
//! watchers that move from replica to replica; lists in pages; and a leader's own loop, whose writes carry its term.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_replication::{Lane, Leadership, ProposeError};
use kontiki_state::{
    Header, Key, Object, Op, OpResult, Precondition, Proposal, Revision, Snapshot,
};
use tokio::time::Instant;

use crate::bug::Bug;
use crate::history::{Conflict, Governed, Listed, Over, Read, Told, Watched, Write, content};
use crate::life::Running;
use crate::machine::RESOURCE;
use crate::world::{Id, World};

const KEYS: u64 = 3;
const TIMEOUT: Duration = Duration::from_millis(1500);
/// One write in so many waits until the replica itself gives up.
const PATIENT_ONE_IN: u64 = 100;
/// One write in so many is abandoned while it is on its way.
const IMPATIENT_ONE_IN: u64 = 15;
/// Events in one piece of a watch.
const PIECE: usize = 5;

/// Reads and writes until the faults end.
pub async fn work(world: Arc<World>, client: u64, until: Instant) {
    let mut n = 0;
    while Instant::now() < until {
        pause(&world, 40).await;
        let replica = world.any_replica();
        let key = match world.below(8) {
            // One of what others write together.
            0 => Key::new(RESOURCE, "pairs", "left"),
            _ => Key::new(RESOURCE, "default", format!("key-{}", world.below(KEYS))),
        };
        n += 1;
        match world.below(12) {
            0..=3 => read(&world, replica, key).await,
            4 => transact(&world, replica, format!("{client}-{n}")).await,
            _ => write(&world, replica, key, format!("{client}-{n}")).await,
        }
    }
}

async fn pause(world: &World, longest_ms: u64) {
    tokio::time::sleep(Duration::from_millis(world.below(longest_ms))).await;
}

/// The state of a replica after a read barrier; `None` if it does not answer in time.
pub async fn read_linearizably(world: &World, replica: Id) -> Option<Snapshot> {
    let Running {
        life, consensus, ..
    } = world.running(replica)?;
    let barrier = tokio::time::timeout(TIMEOUT, consensus.read_barrier());
    life.until_over(barrier).await?.ok()?.ok()?;
    Some(consensus.store().snapshot())
}

async fn read(world: &World, replica: Id, key: Key) {
    let asked = world.history.now();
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
        asked,
        store: snapshot.revision(),
        found: object.map(|object| (content(&object.key, &object.bytes()), object.revision)),
    };
    world.history.note(|seen| seen.reads.push(read));
}

fn body(content: &str, uid: &str) -> Bytes {
    serde_json::json!({ "content": content, "metadata": { "uid": uid } })
        .to_string()
        .into()
}

/// Creates an object whose content nobody else writes.
pub fn create(key: Key, unique: &str) -> Op {
    Op::Create {
        key,
        header: Header {
            uid: unique.into(),
            ..Header::default()
        },
        bytes: body(unique, unique),
    }
}

fn update(object: &Object, unique: &str) -> Op {
    let uid = &object.header.uid;
    Op::Update {
        key: object.key.clone(),
        pre: Precondition {
            uid: Some(uid.clone()),
            revision: Some(object.revision),
        },
        header: Header {
            uid: uid.clone(),
            ..Header::default()
        },
        bytes: body(unique, uid),
    }
}

async fn write(world: &World, replica: Id, key: Key, unique: String) {
    let Some(store) = world.store(replica) else {
        return;
    };
    // What this replica has may be old: preconditions must hold all the same.
    let stored = store.snapshot().get(&key);
    if world.below(4) == 0 {
        pause(world, 300).await;
    }
    let (op, written, over) = match &stored {
        None => (
            create(key.clone(), &unique),
            Some(unique.clone()),
            Over::Nothing,
        ),
        // Who deletes means this object, whatever its revision.
        Some(object) if world.below(4) == 0 => {
            let (key, uid) = (key.clone(), object.header.uid.clone());
            let over = Over::Uid(uid.to_string());
            let pre = Precondition::uid(uid);
            (Op::Delete { key, pre }, None, over)
        }
        Some(object) => {
            let over = Over::Revision(object.revision);
            (update(object, &unique), Some(unique.clone()), over)
        }
    };
    let write = Write {
        key: key.clone(),
        content: written,
        over,
        asked: world.history.now(),
        told: Told::Nothing,
    };
    let answer = propose(world, replica, Proposal::batch(vec![op.clone()])).await;
    let told = match answer {
        Answer::Results(results) => match &results[0] {
            OpResult::Done { revision, .. } => Told::Done(world.history.now(), *revision),
            OpResult::Conflict { current, .. } => {
                let conflict = Conflict {
                    key,
                    asked: write.asked,
                    current: *current,
                };
                // Of a deletion by uid: the object of that name is another one.
                if write.content.is_some() {
                    world.history.note(|seen| seen.conflicts.push(conflict));
                }
                Told::Refused
            }
            OpResult::AlreadyExists { .. } | OpResult::NotFound => Told::Refused,
            other => panic!("{write:?} got {other:?}"),
        },
        Answer::NotProposed => Told::Refused,
        Answer::Nothing if world.has(Bug::TimeoutIsSuccess) => {
            let newest = store.revision();
            Told::Done(world.history.now(), newest + 1)
        }
        Answer::Nothing if world.has(Bug::TimeoutIsFailure) => Told::Refused,
        Answer::Nothing => Told::Nothing,
    };
    if told == Told::Nothing && world.has(Bug::BlindRetry) {
        retry_blindly(world, op).await;
    }
    world
        .history
        .note(|seen| seen.writes.push(Write { told, ..write }));
}

/// The same content again, for whatever is there now.
async fn retry_blindly(world: &World, op: Op) {
    let (Op::Create { key, header, bytes }
    | Op::Update {
        key, header, bytes, ..
    }) = op
    else {
        return;
    };
    let pre = Precondition::NONE;
    let again = Op::Update {
        key,
        pre,
        header,
        bytes,
    };
    let leader = world.leader().unwrap_or_else(|| world.any_replica());
    propose(world, leader, Proposal::batch(vec![again])).await;
}

/// Two keys that are written together or not at all.
async fn transact(world: &World, replica: Id, unique: String) {
    let Some(store) = world.store(replica) else {
        return;
    };
    let snapshot = store.snapshot();
    let op = |name: &str| {
        let (key, unique) = (
            Key::new(RESOURCE, "pairs", name),
            format!("{unique}-{name}"),
        );
        match snapshot.get(&key) {
            Some(object) => update(&object, &unique),
            None => create(key, &unique),
        }
    };
    let ops = vec![op("left"), op("right")];
    let asked = world.history.now();
    let targets = ["left", "right"].map(|name| {
        let key = Key::new(RESOURCE, "pairs", name);
        let stored = snapshot.get(&key);
        (
            name,
            key,
            stored.map_or(Over::Nothing, |it| Over::Revision(it.revision)),
        )
    });
    let answer = propose(world, replica, Proposal::transaction(ops)).await;
    let told: Vec<Told> = match &answer {
        Answer::Results(results) => {
            let done = results.iter().all(OpResult::is_done);
            let now = world.history.now();
            let told = |result: &OpResult| match result {
                OpResult::Done { revision, .. } if done => Told::Done(now, *revision),
                _ => Told::Refused,
            };
            results.iter().map(told).collect()
        }
        Answer::NotProposed => vec![Told::Refused; 2],
        Answer::Nothing => vec![Told::Nothing; 2],
    };
    world.history.note(|seen| {
        for ((name, key, over), told) in targets.into_iter().zip(told) {
            let content = Some(format!("{unique}-{name}"));
            seen.writes.push(Write {
                key,
                content,
                over,
                asked,
                told,
            });
        }
    });
}

/// What became of a proposal.
pub enum Answer {
    /// It is applied.
    Results(Vec<OpResult>),
    /// It never was in a log.
    NotProposed,
    /// Nobody knows.
    Nothing,
}

/// Proposes at a replica, which forwards the proposal unless it leads.
pub async fn propose(world: &World, replica: Id, proposal: Proposal) -> Answer {
    let Some(running) = world.running(replica) else {
        return Answer::NotProposed;
    };
    let patience = if world.one_in(IMPATIENT_ONE_IN) {
        Some(Duration::from_millis(world.below(20)))
    } else {
        (!world.one_in(PATIENT_ONE_IN)).then_some(TIMEOUT)
    };
    match commit(&running, proposal, Lane::User, patience).await {
        Some(Ok(results)) => Answer::Results(results),
        Some(Err(ProposeError::Unknown)) | None => Answer::Nothing,
        Some(Err(_)) => Answer::NotProposed,
    }
}

/// Proposes, and gives up after `patience` if there is one. Returns `None` if the replica crashes meanwhile.
pub async fn commit(
    replica: &Running,
    proposal: Proposal,
    lane: Lane,
    patience: Option<Duration>,
) -> Option<Result<Vec<OpResult>, ProposeError>> {
    let proposing = replica.consensus.propose(proposal, lane);
    let proposing = tokio::time::timeout(patience.unwrap_or(Duration::MAX), proposing);
    let answer = replica.life.until_over(proposing).await?;
    if answer == Ok(Err(ProposeError::DiskFull)) {
        replica.life.world.count(|outcome| outcome.refused += 1);
    }
    Some(answer.unwrap_or(Err(ProposeError::Unknown)))
}

/// What a leader does by itself: computes for a while, then has whoever leads then write it.
pub async fn govern(world: Arc<World>, replica: Id, until: Instant) {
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
        let key = Key::new(RESOURCE, "duties", unique.as_str());
        let proposal = Proposal::batch(vec![create(key.clone(), &unique)]).fenced(term);
        let asked = world.history.now();
        let answer = propose(&world, world.leader().unwrap_or(replica), proposal).await;
        let told = match answer {
            Answer::Results(results) => match &results[0] {
                OpResult::Done { revision, .. } => Told::Done(world.history.now(), *revision),
                _ => Told::Refused,
            },
            Answer::NotProposed => Told::Refused,
            Answer::Nothing => Told::Nothing,
        };
        let content = Some(unique);
        let write = Write {
            key,
            content,
            over: Over::Nothing,
            asked,
            told,
        };
        world.history.note(|seen| seen.writes.push(write));
    }
}

/// A term that was computed in, told by an entry of another term or the same.
pub fn governed(proposals: &[Proposal], results: &[Vec<OpResult>], term: u64) -> Vec<Governed> {
    let proposals = proposals.iter().zip(results);
    let took_effect = proposals.filter(|(_, results)| results.iter().any(OpResult::is_done));
    let fenced = took_effect.filter_map(|(proposal, _)| proposal.fence);
    fenced
        .map(|computed| Governed {
            computed,
            applied: term,
        })
        .collect()
}

/// Watches all objects, at another replica whenever it likes.
pub async fn watch(world: Arc<World>, until: Instant) {
    let mut after: Option<Revision> = None;
    while Instant::now() < until {
        pause(&world, 250).await;
        let replica = world.any_replica();
        let Some(store) = world.store(replica) else {
            continue;
        };
        let from = match after {
            // A replica that lags is waited for.
            Some(after) if after > store.revision() => continue,
            Some(after) => after,
            None => {
                after = Some(store.revision());
                continue;
            }
        };
        let asked_from = match () {
            () if world.has(Bug::WatchResumesLate) => from + world.below(2),
            () if world.has(Bug::WatchRepeats) => from.saturating_sub(world.below(2)),
            () => from,
        };
        match store.events_since(RESOURCE, asked_from, PIECE) {
            Ok(events) => {
                let full = events.len() == PIECE;
                let last = events.last().map(|event| event.revision);
                let to = last.filter(|_| full).unwrap_or(store.revision());
                let events = events.iter().map(|event| event.revision).collect();
                let piece = Watched {
                    after: from,
                    to,
                    events,
                };
                world.history.note(|seen| seen.watched.push(piece));
                after = Some(to);
            }
            // Its history is gone: it lists anew.
            Err(_) if !world.has(Bug::WatchIgnoresLostHistory) => after = None,
            Err(_) => {
                let piece = Watched {
                    after: from,
                    to: store.revision(),
                    events: Vec::new(),
                };
                world.history.note(|seen| seen.watched.push(piece));
                after = Some(store.revision());
            }
        }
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
            let objects = snapshot.list(RESOURCE, None, None);
            let half = objects.filter(|object| (&*object.key.namespace > "default") == second);
            half.map(|object| (object.key.clone(), object.revision))
                .collect()
        };
        let mut found = page(&first, false);
        pause(&world, 300).await;
        let second = if world.has(Bug::PagesOfTwoRevisions) {
            store.snapshot()
        } else {
            first.clone()
        };
        found.extend(page(&second, true));
        let listed = Listed {
            revision: first.revision(),
            found,
        };
        world.history.note(|seen| seen.listed.push(listed));
    }
}
