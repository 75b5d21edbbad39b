//! Runs random sequences (histories) of writes, backups and prunes against a faulty destination.
//! The destination loses, truncates and corrupts files, and delays and refuses requests.
//!
//! `KONTIKI_BACKUP_HISTORIES` is the number of histories, and `KONTIKI_BACKUP_SEED` the first seed.
//! A seed fixes the steps. Which file a fault hits also depends on random nonces and on the
//! archiver's threads, so a failure may take several runs to repeat.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::ensure;
use futures::future::BoxFuture;
use kontiki_base::random::{Random as _, SeededRandom};

use super::*;
use crate::files::File;

const DEFAULT_HISTORIES: u64 = 20;
const STEPS: usize = 14;
const DIRECTORIES: [&str; 4] = ["", "a", "a/b", "c"];

struct FaultyFiles {
    files: Arc<StoredFiles>,
    random: SeededRandom,
    /// The probability of each fault in each operation.
    percent: u64,
    /// Whether stored data may be lost. Otherwise all faults are temporary.
    loses_data: bool,
    /// After this many operations, the destination is down for the rest of the job.
    n_until_outage: u64,
    n_operations: AtomicU64,
}

impl FaultyFiles {
    fn strikes(&self) -> bool {
        self.random.below(100) < self.percent
    }

    async fn begin(&self) -> Result<()> {
        if self.strikes() {
            tokio::time::sleep(Duration::from_millis(self.random.below(5))).await;
        }
        ensure!(self.n_operations.fetch_add(1, Ordering::Relaxed) < self.n_until_outage, "down");
        Ok(())
    }
}

fn damaged(random: &SeededRandom, content: &[u8]) -> Bytes {
    let position = random.below(content.len() as u64) as usize;
    let mut content = content.to_vec();
    match content.get_mut(position) {
        Some(byte) if random.below(2) == 0 => *byte ^= 1,
        _ => content.truncate(position),
    }
    content.into()
}

impl Files for FaultyFiles {
    fn list(&self, kind: FileType) -> BoxFuture<'_, Result<Vec<(Id, u32)>>> {
        Box::pin(async move {
            self.begin().await?;
            self.files.list(kind).await
        })
    }

    fn read(&self, file: File) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move {
            self.begin().await?;
            ensure!(!self.strikes(), "refused");
            let content = self.files.read(file).await?;
            Ok(if self.strikes() { damaged(&self.random, &content) } else { content })
        })
    }

    fn write(&self, file: File, mut content: Bytes) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.begin().await?;
            if self.loses_data && self.strikes() {
                return Ok(());
            }
            if self.loses_data && self.strikes() {
                content = damaged(&self.random, &content);
            }
            self.files.write(file, content).await?;
            // An outage can also swallow the response to a write that has succeeded.
            self.begin().await
        })
    }

    fn remove(&self, file: File) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.begin().await?;
            ensure!(!self.strikes(), "refused");
            self.files.remove(file).await
        })
    }
}

struct History<'a> {
    fixture: Fixture,
    random: SeededRandom,
    loses_data: bool,
    now_ms: u64,
    /// When the volume last changed.
    written_ms: Cell<u64>,
    /// The contents of the volume at each attempt to back it up, by time. Failed attempts are
    /// included, because they may have saved a backup too.
    volumes: BTreeMap<u64, Contents>,
    counts: &'a mut BTreeMap<&'static str, u64>,
}

impl History<'_> {
    fn count(&mut self, event: &'static str) {
        *self.counts.entry(event).or_default() += 1;
    }

    fn pick<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.random.below(choices.len() as u64) as usize].clone()
    }

    fn reliable(&self) -> Repository {
        self.fixture.open_with(self.fixture.files(), self.now_ms)
    }

    fn faulty(&self) -> Repository {
        let files = FaultyFiles {
            files: self.fixture.files(),
            random: SeededRandom::new(self.random.bits()),
            percent: self.pick(&[0, 3, 10, 20]),
            loses_data: self.loses_data,
            n_until_outage: self.random.below(400),
            n_operations: AtomicU64::new(0),
        };
        self.fixture.open_with(Arc::new(files), self.now_ms)
    }

    fn write(&self) {
        self.written_ms.set(self.now_ms);
        let dir = self.fixture.path("volume").join(self.pick(&DIRECTORIES));
        fs::create_dir_all(&dir).unwrap();
        let path = dir.join(self.pick(&["x", "y"]));
        let mut content = if path.exists() { fs::read(&path).unwrap() } else { Vec::new() };
        let new = (0..self.random.below(3000)).flat_map(|_| self.random.bits().to_le_bytes());
        match self.random.below(6) {
            0 => return drop(fs::remove_file(path)),
            1 => content = EMPTY_TREE.into(),
            2 => content = new.collect(),
            _ => content.extend(new),
        }
        fs::write(path, content).unwrap();
    }

    fn damage_a_file(&mut self) {
        let stored = self.fixture.stored(self.pick(&["", "data"]));
        if self.loses_data && !stored.is_empty() {
            let path = self.pick(&stored);
            match self.random.below(3) {
                0 => fs::remove_file(path).unwrap(),
                _ => fs::write(&path, damaged(&self.random, &fs::read(&path).unwrap())).unwrap(),
            }
            self.count("files damaged at rest");
        }
    }

    fn back_up(&mut self, open: fn(&Self) -> Repository, keep: usize) -> Result<Backup> {
        self.now_ms += self.pick(&[1000, DAY_MS]);
        self.volumes.insert(self.now_ms, contents(&self.fixture.path("volume")));
        let repository = open(self);
        let cluster = self.pick(&["own", "own", "own", "rehearsal"]);
        let backup = self.fixture.back_up_to(&repository, |it| it.cluster = cluster.into())?;
        repository.apply_retention(&backup, keep)?;
        Ok(backup)
    }

    /// Restores a backup, and returns whether it was complete. The restore may fail or list damaged
    /// files, but every file that it does not list must be correct.
    fn restore(&self, repository: &Repository, backup: &Backup) -> bool {
        let Ok((restored, damaged)) = self.fixture.read_backup(repository, &backup.id) else {
            return false;
        };
        let expected = &self.volumes[&backup.unix_ms];
        for (path, content) in expected {
            let is_listed = path.ancestors().any(|it| damaged.contains(&format!("{it:?}")));
            assert!(restored.get(path) == (!is_listed).then_some(content), "{path:?}");
        }
        assert!(!damaged.is_empty() || restored == *expected);
        damaged.is_empty()
    }

    fn restore_with_restic(&mut self, backup: &Backup) {
        let target = tempfile::tempdir_in(self.fixture.dir.path()).unwrap();
        let path = target.path().to_str().unwrap();
        self.fixture.restic(&["--no-lock", "restore", &backup.id, "--target", path]);
        assert!(contents(&target.path().join("volume")) == self.volumes[&backup.unix_ms]);
        self.count("restores by restic");
    }

    fn step(&mut self) {
        match self.random.below(10) {
            0..=4 => {
                (0..self.random.below(4)).for_each(|_| self.write());
                let is_taken = self.back_up(Self::faulty, self.pick(&[0, 1, 2, 3])).is_ok();
                self.count(if is_taken { "backups taken" } else { "backups failed" });
            }
            5..=7 => self.damage_a_file(),
            8 => drop(self.faulty().verify()),
            _ => {
                if let Some(backup) = self.reliable().list().unwrap().backups.last() {
                    self.restore(&self.faulty(), backup);
                }
            }
        }
    }

    fn verify_and_repair(&mut self) {
        let before = self.reliable().verify().unwrap();
        assert!(self.loses_data || before.damaged.is_empty(), "temporary faults lost {before:?}");
        let mut rejected = Vec::new();
        for backup in self.reliable().list().unwrap().backups {
            let is_accepted = before.intact.items.contains(&backup.id);
            assert_eq!(self.restore(&self.reliable(), &backup), is_accepted, "{before:?}");
            self.count(if is_accepted { "backups accepted" } else { "backups rejected" });
            if is_accepted {
                self.restore_with_restic(&backup);
            } else {
                rejected.push(backup);
            }
        }

        let new = self.back_up(Self::reliable, 0).unwrap();
        assert!(self.restore(&self.reliable(), &new));
        self.restore_with_restic(&new);
        let after = self.reliable().verify().unwrap().intact.items;
        assert!(before.intact.items.iter().chain([&new.id]).all(|id| after.contains(id)));
        // The new backup uploads lost data again if the volume still has it. So an earlier backup
        // may only stay damaged if the volume has changed since that backup.
        for backup in rejected {
            if after.contains(&backup.id) {
                assert!(self.restore(&self.reliable(), &backup));
                self.restore_with_restic(&backup);
                self.count("rejected backups repaired");
            } else {
                assert!(backup.unix_ms <= self.written_ms.get(), "the volume still has its data");
            }
        }
    }
}

#[test]
fn verified_backups_restore_and_one_backup_repairs_the_rest() {
    let variable =
        |name: &str, default: u64| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let first = variable("KONTIKI_BACKUP_SEED", 0);
    let mut counts = BTreeMap::new();
    for seed in first..first + variable("KONTIKI_BACKUP_HISTORIES", DEFAULT_HISTORIES) {
        println!("seed {seed}");
        let mut history = History {
            fixture: Fixture::in_memory(),
            random: SeededRandom::new(seed),
            loses_data: !seed.is_multiple_of(5),
            now_ms: NOW_MS,
            written_ms: Cell::new(0),
            volumes: BTreeMap::new(),
            counts: &mut counts,
        };
        (0..3).for_each(|_| history.write());
        (0..STEPS).for_each(|_| history.step());
        history.verify_and_repair();
        if !history.loses_data {
            history.fixture.restic(&["--no-lock", "check", "--read-data"]);
        }
    }
    println!("{counts:#?}");
}
