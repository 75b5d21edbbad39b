//! Tests of list order, indexes, snapshot isolation and validation.

use bytes::Bytes;
use kontiki_base::resources::{NODES, PODS, SERVICES};

use super::*;
use crate::Header;

fn sample() -> Snapshot {
    let mut snapshot = Snapshot { revision: 9, ..Snapshot::default() };
    let objects = [("a", "x", "n1"), ("a", "y", "n2"), ("b", "x", "n1"), ("c", "z", "")];
    for (namespace, name, node) in objects {
        let header = Header {
            uid: Arc::from(format!("{namespace}-{name}")),
            fields: crate::Fields::new(&[("spec.nodeName", node)]),
            owners: vec![Arc::from(format!("owner-of-{name}"))],
            ..Header::default()
        };
        let key = Key::new(PODS, namespace, name);
        snapshot.put(&Arc::new(Object::new(key, 9, 1, header, Bytes::from("{}"))), None);
    }
    snapshot.validate().unwrap();
    snapshot
}

fn names(objects: impl IntoIterator<Item = Arc<Object>>) -> String {
    let name = |object: Arc<Object>| format!("{}/{}", object.key.namespace, object.key.name);
    objects.into_iter().map(name).collect::<Vec<_>>().join(" ")
}

#[test]
fn lists_are_ordered_and_resume_after_a_key() {
    let snapshot = sample();
    assert_eq!(names(snapshot.list(PODS, None, None)), "a/x a/y b/x c/z");
    assert_eq!(names(snapshot.list(PODS, None, Some(("a", "x")))), "a/y b/x c/z");
    assert_eq!(names(snapshot.list(PODS, Some("a"), None)), "a/x a/y");
    assert_eq!(names(snapshot.list(PODS, Some("a"), Some(("a", "x")))), "a/y");
    assert_eq!(names(snapshot.list(PODS, Some("b"), Some(("a", "x")))), "b/x");
    assert_eq!(names(snapshot.list(PODS, Some("a"), Some(("b", "x")))), "");
    assert_eq!(names(snapshot.list(NODES, None, None)), "");
}

#[test]
fn indexes_find_objects_by_node_and_owner() {
    let snapshot = sample();
    assert_eq!(names(snapshot.by_field(PODS, "spec.nodeName", "n1")), "a/x b/x");
    assert_eq!(names(snapshot.by_field(PODS, "spec.nodeName", "")), "c/z");
    assert_eq!(names(snapshot.by_field(PODS, "spec.nodeName", "n")), "");
    assert_eq!(names(snapshot.by_owner("owner-of-x")), "a/x b/x");
    assert_eq!(names(snapshot.by_owner("owner-of-")), "");
}

#[test]
fn dependents_of_one_resource_are_found_without_reading_the_others() {
    let mut snapshot = sample();
    // Reading any of these entries would panic, because their objects do not exist.
    for (owner, resource, namespace) in [
        ("owner-of-x", NODES, "b"),
        ("owner-of-x", PODS, "c"),
        ("owner-of-x", SERVICES, "b"),
        ("owner-of-y", SERVICES, "a"),
        ("owner-of-z2", PODS, "c"),
    ] {
        let target = Key::new(resource, namespace, "missing");
        snapshot.owners.insert(Indexed { value: owner.into(), target });
    }
    assert_eq!(names(snapshot.by_owner_in("owner-of-x", PODS, "b")), "b/x");
    assert_eq!(names(snapshot.by_owner_in("owner-of-y", PODS, "a")), "a/y");
    assert_eq!(names(snapshot.by_owner_in("owner-of-y", PODS, "b")), "");
    assert_eq!(names(snapshot.by_owner_in("owner-of-z", PODS, "c")), "c/z");
}

#[test]
fn a_snapshot_does_not_see_later_writes() {
    let mut snapshot = sample();
    let before = snapshot.clone();
    let gone = snapshot.find(PODS, "a", "x").unwrap();
    snapshot.remove(&gone);
    snapshot.validate().unwrap();
    assert_eq!((before.len(), snapshot.len()), (4, 3));
    assert_eq!(before.by_owner("owner-of-x").count(), 2);
    assert_ne!(before.hash(), snapshot.hash());
}

#[test]
fn validation_detects_a_dangling_index_entry() {
    let mut snapshot = sample();
    let value = Arc::from("n9");
    let target = Path { namespace: Arc::from("a"), name: Arc::from("x") };
    snapshot.trees.get_mut(PODS).unwrap().fields[0].insert(Indexed { value, target });
    assert!(snapshot.validate().unwrap_err().contains("has a dangling entry"));
}
