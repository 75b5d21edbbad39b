//! Tests of the rings: their limits, what they count, expiry, and holds.

use bytes::Bytes;
use kontiki_base::limits;
use kontiki_base::resources::{NODES, PODS, ResourceId, SECRETS};

use super::*;
use crate::{Command, Header, Key, Op, Precondition, Proposal, State, StatePosition, Store};

const MIB: usize = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);

fn event(resource: &str, revision: Revision) -> Event {
    let key = Key::new(ResourceId::new(resource), "default", "web");
    let object = Object::new(key, revision, 1, Header::default(), Bytes::new());
    Event { revision, kind: EventKind::Added, object: Arc::new(object), previous: None }
}

/// Creates or updates the only object of a resource, with content that differs from that of any
/// other write.
fn write(store: &Store, resource: &ResourceId, size_bytes: usize) {
    let snapshot = store.snapshot();
    let mut bytes = snapshot.revision().to_string().into_bytes();
    bytes.resize(size_bytes, b' ');
    let key = Key::new(resource, "rings", "one");
    let header = Header::default();
    let pre = Precondition::NONE;
    let bytes = Bytes::from(bytes);
    let op = match snapshot.get(&key) {
        None => Op::Create { key, header, bytes },
        Some(_) => Op::Update { key, pre, header, bytes },
    };
    let proposals = vec![Proposal::batch(vec![op])];
    store.apply(snapshot.index() + 1, 1, &Command::Batch { proposals });
}

/// A store with 12 events of pods, of which all but the first take a little over 1 MiB. They date
/// from the time zero.
fn store_with_large_events() -> Store {
    let store = Store::default();
    (0..12).for_each(|_| write(&store, PODS, MIB));
    store.trim_events(Duration::ZERO);
    store
}

/// The oldest revision that a watch may start after.
fn floor(store: &Store, resource: &ResourceId) -> Revision {
    store.validate().unwrap();
    let first = store.events_since(resource, 0, 1);
    first.err().map_or(0, |error| error.oldest)
}

#[test]
fn ring_is_limited_in_number_and_gives_its_memory_back() {
    let mut ring = Ring::starting_at(10);
    let template = event("pods", 1);
    let newest = MAX_EVENTS as u64 + 20;
    for revision in 11..=newest {
        let mut next = template.clone();
        next.revision = revision;
        ring.push(next, 1);
    }
    assert_eq!(ring.since(10, 1).unwrap_err(), TooOld { oldest: 20 });
    assert_eq!(ring.since(20, 3).unwrap()[0].revision, 21);
    ring.trim(Duration::ZERO, WATCH_HISTORY, None, &mut Vec::new());
    for _ in 0..MAX_EVENTS / TRIM_EVENTS {
        let mut removed = Vec::new();
        ring.trim(WATCH_HISTORY, WATCH_HISTORY, None, &mut removed);
        assert!((1..=TRIM_EVENTS).contains(&removed.len()));
    }
    assert_eq!(ring.entries.len(), RESERVE_EVENTS);
    assert!(ring.entries.capacity() <= 4 * RESERVE_EVENTS);
    ring.validate(newest).unwrap();
}

#[test]
fn events_count_only_the_memory_that_they_keep_in_use() {
    let store = Store::default();
    write(&store, PODS, 8000);
    assert_eq!(store.event_bytes(), EVENT_BYTES, "the object is stored");
    (0..100).for_each(|_| write(&store, PODS, 8000));
    let n_bytes = store.event_bytes();
    assert!((8000..100 * 1000).contains(&n_bytes), "{n_bytes}");
}

#[test]
fn events_do_not_keep_replaced_objects_decoded() {
    let store = Store::default();
    write(&store, PODS, 100);
    for now in [Duration::ZERO, 2 * DECODED_AGE] {
        let stored = store.snapshot().find(PODS, "rings", "one").unwrap();
        let decoded = stored.project(|it| Ok::<_, ()>(it.size_bytes())).unwrap();
        write(&store, PODS, 100);
        store.trim_events(now);
        store.trim_events(now + DECODED_AGE);
        assert_eq!(Arc::strong_count(&decoded), 1);
    }
    assert_eq!(floor(&store, PODS), 0);
}

#[test]
fn flood_of_one_resource_leaves_the_events_of_others() {
    let store = Store::default();
    store.set_event_budget(8 * MIB);
    (0..3).for_each(|_| write(&store, PODS, MIB));
    let _hold = store.hold(SECRETS, 3);
    (0..20).for_each(|_| write(&store, SECRETS, MIB));
    assert!(store.event_bytes() <= 8 * MIB);
    assert_eq!((floor(&store, PODS), floor(&store, SECRETS)), (0, 18));
}

#[test]
fn budget_outlasts_a_snapshot() {
    let store = Store::default();
    store.set_event_budget(2 * MIB);
    store.replace(State::load(StatePosition::default(), []).unwrap());
    (0..4).for_each(|_| write(&store, PODS, MIB));
    assert_eq!(floor(&store, PODS), 3);
}

#[test]
fn events_expire_by_their_age_down_to_the_reserve() {
    let store = store_with_large_events();
    (0..6).for_each(|_| write(&store, PODS, MIB));
    store.trim_events(WATCH_HISTORY - SECOND);
    assert_eq!(floor(&store, PODS), 0);
    store.trim_events(WATCH_HISTORY + SECOND);
    assert_eq!(floor(&store, PODS), 12);
    store.trim_events(10 * MAX_HELD_AGE);
    assert_eq!(floor(&store, PODS), 15);
}

#[test]
fn resources_with_many_objects_keep_their_events_longer() {
    let seconds = [0, 10_000, 150_000, usize::MAX].map(|n| set::max_age(n).as_secs());
    assert_eq!(seconds, [75, 80, 150, 150]);
}

#[test]
fn held_events_stay_until_a_while_after_the_last_hold() {
    let store = store_with_large_events();
    let [first, second] = [4, 4].map(|revision| store.hold(PODS, revision));
    let _other = store.hold(NODES, 0);
    drop(first);
    for n in 2..=4 {
        store.trim_events(n * WATCH_HISTORY);
        assert_eq!(floor(&store, PODS), 4);
    }
    drop(second);
    store.trim_events(5 * WATCH_HISTORY);
    store.trim_events(6 * WATCH_HISTORY - SECOND);
    assert_eq!(floor(&store, PODS), 4);
    store.trim_events(6 * WATCH_HISTORY);
    assert_eq!(floor(&store, PODS), 9);
}

#[test]
fn hold_of_a_stalled_client_runs_out() {
    let store = store_with_large_events();
    let _hold = store.hold(PODS, 0);
    store.trim_events(MAX_HELD_AGE - SECOND);
    assert_eq!(floor(&store, PODS), 0);
    store.trim_events(MAX_HELD_AGE);
    assert_eq!(floor(&store, PODS), 9);
}

#[test]
fn only_a_large_ring_is_treated_as_about_to_lose_events() {
    let store = store_with_large_events();
    (0..8).for_each(|_| write(&store, SECRETS, 100));
    assert!(store.is_far_behind(PODS, 9) && !store.is_far_behind(PODS, 10));
    assert!(!store.is_far_behind(SECRETS, 0) && !store.is_far_behind(NODES, 0));
    assert_eq!([99, 2].map(|max| store.replay_start(PODS, max)), [3, 10]);
    assert_eq!([99, 2].map(|max| store.replay_start(SECRETS, max)), [0, 18]);
}

#[test]
fn least_recently_changed_ring_is_evicted_without_losing_events_silently() {
    let mut rings = Rings::default();
    let gone = ResourceId::new("gone");
    rings.push(event("pods", 1));
    rings.push(event("gone", 2));
    rings.push(event("pods", 3));
    let n_rings = limits::RINGS as u64;
    for n in 0..n_rings - 1 {
        rings.push(event(&format!("{n}.example.com"), 4 + n));
    }
    assert_eq!(rings.since(&gone, 1, 9).unwrap_err(), TooOld { oldest: 2 });
    assert!(rings.since(&gone, 2, 9).unwrap().is_empty());
    assert_eq!(rings.since(PODS, 0, 9).unwrap().len(), 2);
    rings.push(event("gone", 4 + n_rings));
    assert_eq!(rings.since(&gone, 3, 9).unwrap().len(), 1);
    rings.validate(4 + n_rings).unwrap();
}

#[test]
fn compaction_and_unknown_resources_share_the_floor() {
    let mut rings = Rings::starting_at(5);
    (6..=9).for_each(|revision| rings.push(event("pods", revision)));
    assert!(rings.since(NODES, 5, 9).unwrap().is_empty());
    rings.compact(7);
    assert_eq!(rings.since(NODES, 6, 9).unwrap_err(), TooOld { oldest: 7 });
    assert_eq!(rings.since(PODS, 6, 9).unwrap_err(), TooOld { oldest: 7 });
    assert_eq!(rings.since(PODS, 7, 9).unwrap().len(), 2);
    assert!(rings.since(PODS, 99, 9).unwrap().is_empty());
    rings.validate(9).unwrap();
}
