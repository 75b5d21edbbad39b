//! Tests of what the quota counts, and of which writes it accepts at which size.

use kontiki_base::resources::{CONFIG_MAPS, EVENTS, NAMESPACES, NODES, ResourceId};

use super::Writer::{System, User};
use super::*;
use crate::{Command, Precondition, Proposal, State, Store};

const LIMIT_BYTES: usize = 100_000;

fn set_limit(store: &Store, size_bytes: usize) {
    let replica = "small".into();
    store.quota().set_limit(Limit { size_bytes, replica });
}

fn limited() -> Store {
    let store = Store::default();
    set_limit(&store, LIMIT_BYTES);
    store
}

/// Creates an object that counts as `size_bytes`.
fn create(resource: &ResourceId, name: &str, size_bytes: usize) -> Op {
    create_in("shop", resource, name, size_bytes)
}

fn create_in(namespace: &str, resource: &ResourceId, name: &str, size_bytes: usize) -> Op {
    Op::Create {
        key: Key::new(resource, namespace, name),
        header: Header::default(),
        bytes: vec![b'x'; size_bytes - OBJECT_OVERHEAD_BYTES].into(),
    }
}

fn update(name: &str, size_bytes: usize, deleting: bool) -> Op {
    Op::Update {
        key: Key::new(CONFIG_MAPS, "shop", name),
        pre: Precondition::NONE,
        header: Header { deleting, ..Header::default() },
        bytes: vec![b'y'; size_bytes - OBJECT_OVERHEAD_BYTES].into(),
    }
}

fn delete(name: &str) -> Op {
    let key = Key::new(CONFIG_MAPS, "shop", name);
    let pre = Precondition::NONE;
    Op::Delete { key, pre }
}

fn apply(store: &Store, op: Op) {
    let proposals = vec![Proposal::transaction(vec![op])];
    let applied = store.apply(store.snapshot().index() + 1, 1, Command::Batch { proposals });
    assert!(applied.results[0][0].is_done());
    store.validate().unwrap();
}

fn reserve(store: &Store, writer: Writer, op: Op) -> Result<Reservation, Exceeded> {
    store.quota().reserve(&store.snapshot(), &[op], writer)
}

fn fits(store: &Store, writer: Writer, op: Op) -> bool {
    reserve(store, writer, op).is_ok()
}

#[test]
fn each_kind_of_write_is_accepted_up_to_its_own_size() {
    let new = || create(CONFIG_MAPS, "new", 1000);
    for (writer, op, largest_bytes) in [
        (User, new(), 99_000),
        (User, update("old", 7000, false), 98_000),
        (System, new(), 109_000),
        (System, update("old", 7000, false), 108_000),
        (User, update("old", 6000, false), 149_000),
        (System, update("old", 6000, false), 149_000),
        (User, create(NODES, "new", 1000), 99_000),
    ] {
        for (stored_bytes, is_accepted) in [(largest_bytes, true), (largest_bytes + 1, false)] {
            let store = limited();
            apply(&store, create(CONFIG_MAPS, "old", 5000));
            apply(&store, create(CONFIG_MAPS, "rest", stored_bytes - 5000));
            assert_eq!(
                fits(&store, writer, op.clone()),
                is_accepted,
                "{writer:?} at {stored_bytes}"
            );
        }
    }
}

#[test]
fn full_store_accepts_deletions_shrinking_updates_and_nodes() {
    let store = limited();
    apply(&store, create(CONFIG_MAPS, "old", 5000));
    apply(&store, create(CONFIG_MAPS, "rest", 3 * LIMIT_BYTES));
    assert!(fits(&store, User, update("old", 5000, false)));
    assert!(fits(&store, User, update("old", 5100, true)));
    assert!(fits(&store, User, delete("old")));
    assert!(fits(&store, System, create(NODES, "new", 9000)));

    apply(&store, update("old", 5100, true));
    assert!(fits(&store, User, update("old", 5050, true)));
    assert!(!fits(&store, User, update("old", 5200, true)), "a finalizer must not lift the quota");
    apply(&store, delete("rest"));
    assert!(fits(&store, User, create(CONFIG_MAPS, "new", 90_000)));
}

#[test]
fn writes_in_flight_count_until_their_reservation_is_dropped() {
    let store = limited();
    let new = || create(CONFIG_MAPS, "new", 40_000);
    let mut both = reserve(&store, User, new()).unwrap();
    both.merge(reserve(&store, User, new()).unwrap());
    assert!(!fits(&store, User, new()));
    drop(both);
    assert!(fits(&store, User, create(CONFIG_MAPS, "new", LIMIT_BYTES)));
}

#[test]
fn events_and_other_objects_do_not_take_each_others_room() {
    let store = limited();
    apply(&store, create(EVENTS, "flood", 49_000));
    let refusal = reserve(&store, System, create(EVENTS, "new", 1001));
    assert!(matches!(refusal, Err(Exceeded::Events(_))));
    assert!(fits(&store, User, create(CONFIG_MAPS, "new", LIMIT_BYTES)));
    apply(&store, create(CONFIG_MAPS, "rest", 3 * LIMIT_BYTES));
    assert!(fits(&store, User, create(EVENTS, "new", 1000)));
}

#[test]
fn store_that_is_loaded_beyond_its_quota_keeps_a_reserve_for_the_system() {
    let old = Store::default();
    apply(&old, create(CONFIG_MAPS, "rest", 3 * LIMIT_BYTES));
    let snapshot = old.snapshot();
    let objects = snapshot.stored().map(|it| Object::decode(&it.encode()).unwrap());
    let position = crate::StatePosition { revision: 1, compacted: 0, index: 1, term: 1 };
    let store = Store::new(State::load(position, objects).unwrap());
    set_limit(&store, LIMIT_BYTES);
    assert_eq!(store.snapshot().usage(), snapshot.usage());
    assert!(!fits(&store, User, create(CONFIG_MAPS, "new", 1000)));
    assert!(fits(&store, System, create(CONFIG_MAPS, "new", 10_000)));

    apply(&store, create(CONFIG_MAPS, "new", 10_000));
    set_limit(&store, LIMIT_BYTES);
    assert!(!fits(&store, System, create(CONFIG_MAPS, "more", 1000)));
    apply(&store, delete("rest"));
    assert!(!fits(&store, System, create(CONFIG_MAPS, "more", 100_001)));
}

#[test]
fn labels_count_with_their_index_entries() {
    let labels = (0..1000).map(|n| (n.to_string().into(), "".into())).collect();
    let op = Op::Create {
        key: Key::new(CONFIG_MAPS, "shop", "labelled"),
        header: Header { labels, ..Header::default() },
        bytes: vec![b'x'; 10_000].into(),
    };
    assert!(!fits(&limited(), User, op));
}

#[test]
fn namespace_that_fills_the_store_leaves_a_share_to_others() {
    for (resource, flood_bytes, share_bytes) in
        [(CONFIG_MAPS, 150_000, 10_000), (EVENTS, 55_000, 5000)]
    {
        let store = limited();
        let fits_in =
            |namespace, size| fits(&store, User, create_in(namespace, resource, "new", size));
        apply(&store, create_in("red", resource, "flood", flood_bytes));
        assert!(!fits_in("red", 1000));
        assert!(fits_in("blue", share_bytes) && !fits_in("blue", share_bytes + 1));
        apply(&store, create_in("blue", resource, "old", share_bytes));
        assert!(!fits_in("green", 1000), "the shares together have a limit too");
    }
}

#[test]
fn store_that_many_namespaces_fill_together_is_full_for_all() {
    let store = limited();
    for namespace in ["red", "blue"] {
        apply(&store, create_in(namespace, CONFIG_MAPS, "half", LIMIT_BYTES / 2));
    }
    assert!(!fits(&store, User, create_in("green", CONFIG_MAPS, "new", 1000)));
}

#[test]
fn objects_without_a_namespace_do_not_use_up_the_share_of_one() {
    let store = limited();
    apply(&store, create_in("", NODES, "large", 20_000));
    apply(&store, create_in("red", CONFIG_MAPS, "flood", LIMIT_BYTES));
    let key = Key::new(NAMESPACES, "", "blue");
    let pre = Precondition::NONE;
    let ops =
        [Op::Check { key, pre, not_deleting: true }, create_in("blue", CONFIG_MAPS, "new", 1000)];
    assert!(store.quota().reserve(&store.snapshot(), &ops, User).is_ok());
    assert!(!fits(&store, User, create_in("", NODES, "new", 1000)));
}
