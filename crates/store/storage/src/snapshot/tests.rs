//! Tests of transferring and installing snapshots, including corrupt and incomplete ones.

use kontiki_state::State;

use super::*;
use crate::state::tests::{apply, create, dir};

fn sample(root: &Path) -> (DataDir, SnapshotDir) {
    let dir = dir(&root.join("source"));
    let mut state = State::new();
    let store = StateStore::open(&dir).unwrap();
    for index in 1..=30 {
        apply(&mut state, &store, index, &create(&format!("c{index}"), 100_000));
    }
    let snapshot = SnapshotDir::build(&dir, &store, "build", None).unwrap();
    (dir, snapshot)
}

fn send(from: &SnapshotDir, to: &DataDir, damage: Option<usize>) -> Result<SnapshotDir, Error> {
    let mut receiver = IncomingSnapshot::begin(to, from.manifest().clone(), 7)?;
    for (n, chunk) in from.chunks().enumerate() {
        let (name, offset, mut bytes) = chunk?;
        let sum = crc32fast::hash(&bytes);
        if damage == Some(n) {
            bytes[0] ^= 1;
        }
        receiver.write_chunk(&name, offset, &bytes, sum)?;
    }
    receiver.finish()
}

#[test]
fn snapshot_is_transferred_in_chunks() {
    let temp = tempfile::tempdir().unwrap();
    let (_, snapshot) = sample(temp.path());
    let target = dir(&temp.path().join("target"));
    assert!(SnapshotDir::newest(&target).unwrap().is_none());
    let arrived = send(&snapshot, &target, None).unwrap();
    assert_eq!(arrived.manifest(), snapshot.manifest());
    let found = SnapshotDir::newest(&target).unwrap().unwrap();
    assert_eq!(found.path(), arrived.path());
    let again = send(&snapshot, &target, None).unwrap();
    drop(arrived);
    drop(found);
    assert!(again.path().exists(), "dropping an old handle must not delete the new directory");
    assert!(
        SnapshotDir::is_only_snapshot(&target).unwrap(),
        "a snapshot that is not kept must be deleted with its last handle"
    );
    again.keep();
    drop(again);
    assert!(SnapshotDir::newest(&target).unwrap().is_some());
}

#[test]
fn corrupt_or_incomplete_transfer_is_rejected_and_cleaned_up() {
    let temp = tempfile::tempdir().unwrap();
    let (_, snapshot) = sample(temp.path());
    let target = dir(&temp.path().join("target"));
    for n in 0..snapshot.chunks().count() {
        let error = send(&snapshot, &target, Some(n)).err().unwrap().to_string();
        assert!(error.contains("checksum mismatch"), "{error}");
    }
    let mut receiver = IncomingSnapshot::begin(&target, snapshot.manifest().clone(), 1).unwrap();
    let (name, offset, bytes) = snapshot.chunks().next().unwrap().unwrap();
    assert!(receiver.write_chunk("../evil", 0, b"", crc32fast::hash(b"")).is_err());
    assert!(receiver.write_chunk(&name, offset + 1, &bytes, crc32fast::hash(&bytes)).is_err());
    let mut receiver = IncomingSnapshot::begin(&target, snapshot.manifest().clone(), 1).unwrap();
    receiver.write_chunk(&name, offset, &bytes, crc32fast::hash(&bytes)).unwrap();
    assert!(receiver.finish().err().unwrap().to_string().contains("missing"));
    assert_eq!(files::names(&target.snapshots()).unwrap(), Vec::<String>::new());
}

#[test]
fn corrupt_snapshot_is_not_installed() {
    let temp = tempfile::tempdir().unwrap();
    let (source, snapshot) = sample(temp.path());
    let store = StateStore::open(&source).unwrap();
    let file = &snapshot.manifest().files.iter().find(|f| f.name.ends_with(".sst")).unwrap().name;
    let path = snapshot.path().join(file);
    let mut bytes = fs::read(&path).unwrap();
    bytes[100] ^= 4;
    fs::write(&path, bytes).unwrap();
    let target = StateStore::open(&dir(&temp.path().join("target"))).unwrap();
    // The next snapshot links the same table, and reuses the checksum from before the corruption.
    let next = SnapshotDir::build(&source, &store, "next", Some(&snapshot)).unwrap();
    for snapshot in [snapshot, next] {
        let error = target.install(&snapshot).err().unwrap().to_string();
        assert!(error.contains("differs from the manifest"), "{error}");
    }
    assert!(target.meta().applied.is_none(), "the old state must be kept");
}

#[test]
fn manifest_with_path_traversal_is_rejected() {
    let sum = FileChecksum { name: "../../etc/passwd".into(), size_bytes: 1, sum: 0 };
    let manifest =
        Manifest { applied: None, membership: Vec::new(), revision: 1, files: vec![sum] };
    let error = Manifest::decode(Path::new("m"), &manifest.encode()).err().unwrap().to_string();
    assert!(error.contains("file name"), "{error}");
}

#[test]
fn concurrent_snapshots_of_one_entry_each_get_a_directory() {
    const N_THREADS: usize = 8;
    let temp = tempfile::tempdir().unwrap();
    let dir = dir(temp.path());
    let store = StateStore::open(&dir).unwrap();
    let barrier = std::sync::Barrier::new(N_THREADS);
    apply(&mut State::new(), &store, 1, &create("c", 100));
    let build = |idx: usize| {
        let incoming = dir.snapshots().join(format!("{INCOMING}{idx}"));
        let manifest = describe(&incoming, &store.checkpoint(&incoming).unwrap(), None).unwrap();
        barrier.wait();
        finish(&dir, &incoming, manifest).unwrap()
    };
    let snapshots: Vec<SnapshotDir> = std::thread::scope(|scope| {
        let threads = Vec::from_iter((0..N_THREADS).map(|idx| scope.spawn(move || build(idx))));
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    assert_eq!(files::names(&dir.snapshots()).unwrap().len(), snapshots.len());
}
