//! Tests of backups, verifications and restores after specific damage to a repository.

use anyhow::ensure;
use futures::future::BoxFuture;

use super::*;
use crate::files::File;
use crate::index::Index;
use crate::repository::READ_BACK_PERIOD;
use crate::storage::Storage;

fn flip(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(path, bytes).unwrap();
}

fn truncate(path: &Path) {
    let bytes = fs::read(path).unwrap();
    fs::write(path, &bytes[..bytes.len() / 2]).unwrap();
}

fn lose(path: &Path) {
    fs::remove_file(path).unwrap();
}

impl Fixture {
    /// Creates a volume and one backup of it. The largest pack holds the chunks of `dir/photo`.
    fn with_photo() -> (Self, Backup) {
        let fixture = Self::in_memory();
        fs::create_dir(fixture.path("volume/dir")).unwrap();
        fs::write(fixture.path("volume/dir/photo"), noise(70_000)).unwrap();
        let backup = fixture.back_up();
        (fixture, backup)
    }

    fn largest_pack(&self) -> PathBuf {
        self.stored("data").pop().unwrap()
    }

    fn restores(&self, backup: &Backup) -> bool {
        let restored = self.read_backup(&self.open(), &backup.id);
        restored.is_ok_and(|it| it == (contents(&self.path("volume")), Vec::new()))
    }
}

/// A destination that refuses all deletions. It only allows reads of the files for which
/// `is_readable` returns true.
struct Restricted {
    files: Arc<StoredFiles>,
    is_readable: fn(File) -> bool,
}

impl Files for Restricted {
    fn list(&self, kind: FileType) -> BoxFuture<'_, Result<Vec<(Id, u32)>>> {
        self.files.list(kind)
    }

    fn read(&self, file: File) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            ensure!((self.is_readable)(file), "access denied");
            self.files.read(file).await
        })
    }

    fn write(&self, file: File, content: Bytes) -> BoxFuture<'_, Result<()>> {
        self.files.write(file, content)
    }

    fn remove(&self, _: File) -> BoxFuture<'_, Result<()>> {
        Box::pin(async { anyhow::bail!("access denied") })
    }
}

#[test]
fn backup_restores_after_any_one_file_was_lost_or_truncated() {
    // The repository has ten files: the config, a key, and for each of two backups two packs, an
    // index file and a snapshot.
    for (position, damage) in (0..10).flat_map(|it| [lose, truncate].map(|damage| (it, damage))) {
        let (fixture, _) = Fixture::with_photo();
        fs::write(fixture.path("volume/ledger"), "entry").unwrap();
        let second = fixture.back_up();
        let path = &fixture.stored("")[position];
        let is_needed = fixture.stored("data").contains(path) || path.ends_with(&second.id);
        damage(path);
        assert!(is_needed || fixture.restores(&second), "{path:?}");
        let third = fixture.back_up();
        assert!(fixture.restores(&third), "{path:?}");
        fixture.open().apply_retention(&third, 1).unwrap();
        assert_eq!(fixture.open().verify().unwrap().intact.items, [third.id], "{path:?}");
    }
}

#[test]
fn backups_find_and_replace_corrupt_data_within_one_rotation() {
    let (fixture, first) = Fixture::with_photo();
    flip(&fixture.largest_pack());
    assert!(!fixture.restores(&first));
    for _ in 0..READ_BACK_PERIOD {
        fixture.back_up();
    }
    assert!(fixture.restores(&first));
}

#[test]
fn repair_needs_no_permission_to_delete() {
    let (fixture, first) = Fixture::with_photo();
    flip(&fixture.largest_pack());
    let files = Arc::new(Restricted { files: fixture.files(), is_readable: |_| true });
    let open = || fixture.open_with(files.clone(), NOW_MS);
    assert_eq!(open().verify().unwrap().damaged.items, [first.id.as_str()]);
    let second = fixture.back_up_to(&open(), |_| {}).unwrap();
    assert!((16_384..20_000).contains(&second.added_bytes), "only one chunk is uploaded again");
    let before = fixture.stored("");
    assert_eq!(open().verify().unwrap().intact.total, 2);
    assert_eq!(fixture.stored(""), before);
    assert!(fixture.restores(&first));
}

#[test]
fn outage_or_wrong_password_is_not_taken_for_damage() {
    let (mut fixture, _) = Fixture::with_photo();
    let before = contents(&fixture.path("repository"));
    let files = Arc::new(Restricted { files: fixture.files(), is_readable: |_| false });
    assert_eq!(fixture.open_with(files, NOW_MS).verify().unwrap_err().to_string(), "access denied");
    fixture.password = Password::derive("another secret", "repository");
    assert!(fixture.open().verify().unwrap_err().to_string().contains("another key"));
    assert!(fixture.back_up_with(|_| {}).is_err());
    assert!(contents(&fixture.path("repository")) == before);
}

#[test]
fn backup_fails_if_its_data_cannot_be_read_back() {
    let (fixture, first) = Fixture::with_photo();
    let is_readable = |file: File| file.kind != FileType::Pack;
    let files = Arc::new(Restricted { files: fixture.files(), is_readable });
    let error = fixture.back_up_to(&fixture.open_with(files, NOW_MS), |_| {}).unwrap_err();
    assert!(error.to_string().contains("is unreadable: access denied"), "{error}");
    assert_eq!(fixture.open().verify().unwrap().intact.items, [first.id]);
}

#[test]
fn restore_saves_what_it_can_and_lists_the_rest() {
    let (fixture, _) = Fixture::with_photo();
    let [old_trees, old_chunks] = <[PathBuf; 2]>::try_from(fixture.stored("data")).unwrap();
    // The first four chunks of the copy are in the old pack.
    let mut copy = fs::read(fixture.path("volume/dir/photo")).unwrap();
    copy.extend(noise(20_000));
    fs::write(fixture.path("volume/copy"), &copy).unwrap();
    fs::hard_link(fixture.path("volume/copy"), fixture.path("volume/link")).unwrap();
    fs::write(fixture.path("volume/ledger"), "entry").unwrap();
    let backup = fixture.back_up();
    let restore = || fixture.read_backup(&fixture.open(), &backup.id).unwrap();

    flip(&old_chunks);
    assert_eq!(restore().1, [r#""copy""#, r#""link""#, r#""dir/photo""#]);
    lose(&old_chunks);
    lose(&old_trees);
    copy[..4 << 14].fill(0);
    let expected = Contents::from([
        ("copy.damaged".into(), Some(copy.clone())),
        ("dir.damaged".into(), None),
        ("ledger".into(), Some("entry".into())),
        ("link.damaged".into(), Some(copy)),
    ]);
    assert!(restore().0 == expected);
    // A verification drops the lost chunks, and their lengths, from the index.
    assert_eq!(fixture.open().verify().unwrap().damaged.total, 2);
    assert!(restore().0 == expected);
    assert_eq!(restore().1, [r#""copy""#, r#""link""#, r#""dir""#]);
}

#[test]
fn chunk_stands_in_for_a_directory_with_the_same_id() {
    let fixture = Fixture::in_memory();
    fs::create_dir(fixture.path("volume/empty")).unwrap();
    fixture.back_up();
    let with_empty_tree = fixture.largest_pack();
    fs::write(fixture.path("volume/cluster.json"), EMPTY_TREE).unwrap();
    let backup = fixture.back_up();
    // The listing of the empty directory (a tree) has the same bytes as the file's chunk, and so
    // the same id. Delete the tree, so that only the chunk remains. A backup produces the same
    // state if it stores the chunk first.
    lose(&with_empty_tree);
    assert!(fixture.restores(&backup));

    // restic needs the data both as a tree and as a chunk, so a prune must keep both.
    fixture.open().apply_retention(&fixture.back_up(), 1).unwrap();
    let cipher = crate::format::Cipher::new(&fixture.password.master_key());
    let runtime = fixture.runtime.handle().clone();
    let storage = Storage::new(fixture.files(), cipher, runtime, Failure::default());
    let index = Index::load(&storage, Default::default()).unwrap();
    for kind in rustic_core::repofile::ALL_BLOB_TYPES {
        assert!(index.find_live(kind, crate::format::id_of(EMPTY_TREE.as_bytes())).is_some());
    }
}

#[test]
fn pruning_by_a_rehearsal_frees_its_own_space_and_spares_the_original() {
    let (fixture, original) = Fixture::with_photo();
    let expected = contents(&fixture.path("volume"));
    for day in 1..=8 {
        fs::write(fixture.path("volume/dir/photo"), noise(70_000)).unwrap();
        let repository = fixture.open_with(fixture.files(), NOW_MS + day * DAY_MS);
        let backup = fixture.back_up_to(&repository, |it| it.cluster = "rehearsal".into());
        repository.apply_retention(&backup.unwrap(), 1).unwrap();
    }
    // Three versions of the photo remain: the original cluster's version, the newest version of the
    // cluster "rehearsal", and a version in a pack that is waiting to be deleted.
    assert_eq!(fixture.stored_bytes() / 70_000, 3);
    assert_eq!(fixture.stored("index").len(), 1);
    assert!(fixture.read_backup(&fixture.open(), &original.id).unwrap().0 == expected);
}

#[test]
fn prune_keeps_the_data_of_a_backup_that_cannot_be_decoded() {
    let (fixture, first) = Fixture::with_photo();
    let expected = contents(&fixture.path("volume"));
    // Replace the snapshot file by an intact one in a format that this release does not know.
    let path = fixture.stored("snapshots").pop().unwrap();
    let original = fs::read(&path).unwrap();
    let cipher = crate::format::Cipher::new(&fixture.password.master_key());
    let mut snapshot: serde_json::Value = cipher.decode_file(&original).unwrap();
    snapshot["time"] = serde_json::json!({"seconds": 1});
    let unknown = cipher.encode_file(&snapshot).unwrap();
    let unknown_path = path.with_file_name(crate::format::id_of(&unknown).to_hex().as_str());
    fs::write(&unknown_path, unknown).unwrap();
    lose(&path);

    fs::write(fixture.path("volume/dir/photo"), noise(70_000)).unwrap();
    for day in 1..=3 {
        let repository = fixture.open_with(fixture.files(), NOW_MS + day * DAY_MS);
        let backup = fixture.back_up_to(&repository, |_| {}).unwrap();
        repository.apply_retention(&backup, 1).unwrap();
    }
    let findings = fixture.open().verify().unwrap().findings.to_string();

    fs::write(&path, original).unwrap();
    assert!(fixture.read_backup(&fixture.open(), &first.id).unwrap() == (expected, Vec::new()));
    assert!(findings.contains("cannot be decoded: invalid type"), "{findings}");
}

#[test]
fn prune_keeps_an_intact_pack_whose_header_cannot_be_decoded() {
    let (fixture, _) = Fixture::with_photo();
    let content = noise(1000);
    let file = File { kind: FileType::Pack, id: crate::format::id_of(&content) };
    fixture.runtime.block_on(fixture.files().write(file, content.into())).unwrap();
    for day in 1..=3 {
        let repository = fixture.open_with(fixture.files(), NOW_MS + day * DAY_MS);
        let backup = fixture.back_up_to(&repository, |_| {}).unwrap();
        repository.apply_retention(&backup, 1).unwrap();
    }
    assert!(fixture.path("repository").join(file.path()).exists());
}
