//! Tests of which changes are recorded and evicted, and that a state loaded from storage behaves
//! like the original.

use std::collections::BTreeMap;

use kontiki_base::limits::{CHANGE_HISTORY_BYTES, OBJECT_BYTES};
use kontiki_base::random::{Random as _, SeededRandom};
use kontiki_base::resources::{CONFIG_MAPS, NAMESPACES, PODS, SECRETS};

use super::*;
use crate::command::tests::golden_file;
use crate::{Command, Precondition, Proposal, State};

/// A state, and the encoded objects that storage would hold.
#[derive(Default)]
struct Replica {
    state: State,
    disk: BTreeMap<Key, Vec<u8>>,
}

impl Replica {
    fn apply(&mut self, ops: Vec<Op>) {
        let index = self.state.position().index + 1;
        let proposals = vec![Proposal::transaction(ops)];
        let applied = self.state.apply(index, 1, Command::Batch { proposals });
        for object in applied.puts {
            self.disk.insert(object.key.clone(), object.encode());
        }
        for key in applied.deletes {
            self.disk.remove(&key);
        }
    }

    fn write(&mut self, user: &str, op: Op) {
        let attribution = by(user, op.key());
        self.apply(vec![op, Op::Attribute(attribution)]);
    }

    fn restarted(&self) -> Self {
        let objects = self.disk.values().map(|it| Object::decode(it).unwrap());
        let state = State::load(self.state.position(), objects).unwrap();
        state.validate().unwrap();
        assert_eq!(state.hash(), self.state.hash());
        let disk = self.disk.clone();
        Self { state, disk }
    }

    fn changes(&self, key: &Key) -> Vec<Arc<Change>> {
        self.state.snapshot().changes_of(key).cloned().collect()
    }

    fn creator(&self, key: &Key) -> Option<Arc<str>> {
        self.state.snapshot().get(key).unwrap().creator.clone()
    }
}

fn by(user: &str, key: &Key) -> Attribution {
    Attribution { key: key.clone(), user: user.into(), unix_ms: 1000, contents: Vec::new() }
}

fn create(key: &Key, content: &str) -> Op {
    Op::Create { key: key.clone(), header: Header::default(), bytes: content.to_owned().into() }
}

fn update(key: &Key, content: &str) -> Op {
    Op::Update {
        key: key.clone(),
        pre: Precondition::NONE,
        header: Header::default(),
        bytes: content.to_owned().into(),
    }
}

fn mark_deleted(key: &Key) -> Op {
    let header = Header { deleting: true, ..Header::default() };
    Op::Update { key: key.clone(), pre: Precondition::NONE, header, bytes: "marked".into() }
}

fn delete(key: &Key) -> Op {
    let key = key.clone();
    let pre = Precondition::NONE;
    Op::Delete { key, pre }
}

#[test]
fn creation_keeps_its_user_without_a_record() {
    let mut replica = Replica::default();
    let key = Key::new(PODS, "shop", "web");
    replica.write("ann", create(&key, "new"));
    replica.apply(vec![update(&key, "running")]);
    assert_eq!(replica.disk.len(), 1);
    assert_eq!(replica.restarted().creator(&key).as_deref(), Some("ann"));
}

#[test]
fn change_shares_the_memory_of_its_object() {
    let mut replica = Replica::default();
    let key = Key::new(CONFIG_MAPS, "shared", "web");
    let random = SeededRandom::new(1);
    let words: Vec<_> = (0..300).map(|_| format!("{:016x}", random.bits())).collect();
    let [before, after] = ["one", "two"].map(|version| words.concat() + version);
    replica.write("ann", create(&key, &before));
    replica.write("ann", update(&key, &after));
    let memory_bytes = replica.changes(&key)[0].record().memory_bytes();
    assert!(memory_bytes < before.len() / 8, "{memory_bytes}");
    for replica in [replica.restarted(), replica] {
        let (old, new) = replica.changes(&key)[0].objects();
        assert_eq!(old.bytes(), before);
        assert_eq!(new.unwrap().bytes(), after);
    }
}

#[test]
fn attributed_changes_survive_a_restart_and_take_no_revision() {
    let mut replica = Replica::default();
    let key = Key::new(SECRETS, "shop", "db");
    replica.write("ann", create(&key, "one"));
    replica.write("bob", update(&key, "two"));
    assert_eq!(replica.creator(&key), None);
    replica.write("bob", update(&key, "two"));
    replica.apply(vec![update(&key, "three")]);
    replica.write("cem", mark_deleted(&key));
    replica.write("dan", delete(&key));
    replica.write("dan", update(&key, "fails"));

    let replica = replica.restarted();
    assert_eq!(replica.state.position().revision, 5);
    assert!(replica.state.snapshot().is_empty());
    let [updated, deleted] = &replica.changes(&key)[..] else {
        panic!("{:?}", replica.changes(&key));
    };
    let (before, after) = updated.objects();
    assert_eq!((updated.revision, &*updated.user), (2, "bob"));
    assert_eq!((before.revision, before.bytes()), (1, "one".into()));
    assert_eq!(before.creator.as_deref(), Some("ann"));
    assert_eq!(after.unwrap().bytes(), "two");
    let (before, after) = deleted.objects();
    assert_eq!((deleted.revision, &*deleted.user), (4, "cem"));
    assert_eq!((before.bytes(), after), ("three".into(), None));
    assert!(replica.disk.keys().all(|it| it.resource == SECRETS), "storage encrypts by resource");
}

#[test]
fn deleted_container_is_recorded_with_its_contents() {
    let mut replica = Replica::default();
    let namespace = Key::new(NAMESPACES, "", "shop");
    let [bare, owned, foreign] = [("shop", "bare"), ("shop", "owned"), ("blog", "bare")]
        .map(|(namespace, name)| Key::new(PODS, namespace, name));
    let mut with_owner = create(&owned, "");
    if let Op::Create { header, .. } = &mut with_owner {
        header.owners.push("set".into());
    }
    let unowned = [&namespace, &bare, &foreign].map(|key| create(key, ""));
    replica.apply(unowned.into_iter().chain([with_owner]).collect());
    let contents = vec![Scope {
        resource: PODS.clone(),
        namespace: Some("shop".into()),
        includes_owned: false,
    }];
    let attribution = Attribution { contents, ..by("ann", &namespace) };
    replica.apply(vec![mark_deleted(&namespace), Op::Attribute(attribution)]);

    let snapshot = replica.restarted().state.snapshot();
    let found = snapshot.changes().map(|it| (&it.key, it.revision, it.kind));
    let expected = [
        (&namespace, 5, ChangeKind::Deleted { n_contents: 1 }),
        (&bare, 5, ChangeKind::DeletedWithContainer),
    ];
    assert_eq!(found.collect::<Vec<_>>(), expected);
}

#[test]
fn flood_of_changes_only_displaces_itself() {
    let mut replica = Replica::default();
    let flooded = Key::new(CONFIG_MAPS, "busy", "flood");
    let quiet = [
        ("robot", Key::new(CONFIG_MAPS, "calm", "other-namespace")),
        ("robot", Key::new(SECRETS, "busy", "other-resource")),
        ("ann", Key::new(CONFIG_MAPS, "busy", "other-user")),
    ];
    for (user, key) in &quiet {
        replica.write(user, create(key, "kept"));
        replica.write(user, delete(key));
    }
    replica.write("robot", create(&flooded, ""));
    let large = ["a", "b"].map(|text| text.repeat(OBJECT_BYTES));
    let n_fitting = CHANGE_HISTORY_BYTES / (2 * OBJECT_BYTES);
    for n in 0..n_fitting + 2 {
        replica.write("robot", update(&flooded, &large[n % 2]));
    }
    let mut restarted = replica.restarted();
    for replica in [&mut replica, &mut restarted] {
        replica.write("robot", update(&flooded, &"c".repeat(OBJECT_BYTES)));
    }
    assert_eq!(restarted.state.hash(), replica.state.hash());
    assert!(quiet.iter().all(|(_, key)| replica.changes(key).len() == 1));
    let kept = replica.changes(&flooded);
    assert_eq!(kept.len(), n_fitting);
    let newest = kept.last().unwrap().revision;
    assert_eq!(newest, replica.state.position().revision);
}

#[test]
fn only_older_changes_expire() {
    let mut replica = Replica::default();
    let key = Key::new(SECRETS, "shop", "db");
    replica.write("ann", create(&key, "one"));
    replica.write("ann", delete(&key));
    for (before_unix_ms, n_left) in [(1000, 1), (1001, 0)] {
        replica.apply(vec![Op::Expire { before_unix_ms }]);
        assert_eq!(replica.restarted().changes(&key).len(), n_left);
    }
    assert!(replica.disk.is_empty());
}

#[test]
fn golden_bytes_of_format_2_decode() {
    let key = Key::new(SECRETS, "shop", "db");
    let contents = vec![Scope {
        resource: PODS.clone(),
        namespace: Some("shop".into()),
        includes_owned: true,
    }];
    let attribution = Attribution { contents, ..by("ann", &key) };
    let ops = vec![Op::Attribute(attribution), Op::Expire { before_unix_ms: 7 }];
    let proposals = vec![Proposal::transaction(ops)];
    let command = Command::Batch { proposals };
    let stored = golden_file("state-v2-batch.bin", &command.encode());
    assert_eq!(Command::decode(&stored).unwrap(), command);

    let mut replica = Replica::default();
    replica.write("ann", create(&key, "one"));
    let object = Object::decode(&golden_file("state-v2-object.bin", &replica.disk[&key])).unwrap();
    assert_eq!(object.creator.as_deref(), Some("ann"));
    replica.write("bob", update(&key, "two"));
    replica.write("cem", delete(&key));
    for (name, change) in ["update", "deletion"].iter().zip(replica.changes(&key)) {
        let stored = golden_file(&format!("state-v2-{name}.bin"), &change.record().encode());
        let read = Change::from_record(Object::decode(&stored).unwrap()).unwrap();
        assert_eq!((&read.key, &read.user), (&key, &change.user));
        assert_eq!((read.kind, read.objects()), (change.kind, change.objects()));
    }
}
