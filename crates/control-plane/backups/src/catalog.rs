//! The catalog lists the snapshots that the backup destination should have. This module also checks
//! the destination against it.
//!
//! Replicas cannot decrypt a snapshot, so they verify it against a checksum that the catalog
//! records. The catalog also distinguishes a destination that has lost its files from a new, empty
//! destination.

use std::collections::BTreeMap;

use anyhow::{Result, bail};
use kontiki_backup_store::{is_forbidden, is_not_found};
use kontiki_replication::SharedReplica;
use kontiki_volume_backup::api::SnapshotVerification;

use crate::name::BackupName;
use crate::record::{self, Catalog, Entry, Record};
use crate::store::{Checksum, Store};

/// The name under which the catalog is stored in the cluster. The catalog is separate from the main
/// backup record, because that record is rewritten with every heartbeat of a running backup.
pub(crate) const RECORD: &str = "backup-catalog";
/// The catalog keeps this many snapshots. Older snapshots are no longer checked.
const MAX_ENTRIES: usize = 1000;
const MISSING: &str = "is missing";

/// The message for a destination or a repository that has lost all its backups.
pub(crate) fn emptied(location: &str) -> String {
    format!(
        "the earlier backups in {location} are gone, so no new ones are written there. Mount the \
         destination's file system or bring the files back. To start anew, run `kontiki backup \
         reset`."
    )
}

/// Compares the destination, as one replica sees it, with the catalog.
pub(crate) struct Checker<'a> {
    pub(crate) store: &'a Store,
    pub(crate) consensus: &'a SharedReplica,
    pub(crate) replica: &'a str,
    /// Whether something other than Kontiki, such as a bucket's lifecycle rule, removes the oldest
    /// snapshots. This is the case with the setting `keep = 0`.
    pub(crate) expires_externally: bool,
}

impl Checker<'_> {
    fn catalog(&self) -> Result<Catalog> {
        let mut catalog = Record::read_named(self.consensus, RECORD)?.catalog;
        if let Some(last) = Record::read(self.consensus)?.last
            && catalog.entries.is_empty()
        {
            let location = last.location;
            let replica = last.replica;
            catalog.entries.push(Entry { location, replica, ..Entry::default() });
        }
        Ok(catalog)
    }

    async fn update(&self, change: impl Fn(&mut Catalog)) -> Result<()> {
        Record::update(self.consensus, RECORD, |record| change(&mut record.catalog)).await
    }

    fn is_shared(&self, catalog: &Catalog) -> bool {
        self.store.is_bucket || catalog.shared_folder == Some(self.store.root())
    }

    /// Whether all replicas are known to see the same files.
    pub(crate) fn is_destination_shared(&self) -> Result<bool> {
        Ok(self.is_shared(&self.catalog()?))
    }

    /// The snapshots that this replica must be able to see.
    fn expected(&self) -> Result<BTreeMap<BackupName, Entry>> {
        let catalog = self.catalog()?;
        let is_shared = self.is_shared(&catalog);
        Ok((catalog.entries.into_iter())
            .filter(|entry| is_shared || entry.replica == self.replica)
            .filter_map(|entry| Some((self.store.name_at(&entry.location)?, entry)))
            .collect())
    }

    /// The sizes of this cluster's snapshots at the destination.
    async fn stored(&self) -> Result<BTreeMap<BackupName, u64>> {
        let mut sizes = match self.store.sizes().await {
            Err(error) if is_not_found(&error) => BTreeMap::new(),
            sizes => sizes?,
        };
        let series = Record::read(self.consensus)?.series;
        sizes.retain(|name, _| name.series == series);
        Ok(sizes)
    }

    /// Records that the directory is shared, if this replica sees another replica's snapshot in it.
    pub(crate) async fn detect_sharing(&self) -> Result<()> {
        let catalog = self.catalog()?;
        if !self.is_shared(&catalog)
            && let Some(entry) = catalog.entries.iter().rfind(|it| it.replica != self.replica)
            && let Some(name) = self.store.name_at(&entry.location)
            && self.stored().await?.contains_key(&name)
        {
            self.update(|catalog| catalog.shared_folder = Some(self.store.root())).await?;
        }
        Ok(())
    }

    /// Fails if the destination has lost all snapshots, for example because a file system is not
    /// mounted.
    pub(crate) async fn ensure_not_emptied(&self) -> Result<()> {
        let n_expected = self.expected()?.len();
        if n_expected == 0 {
            return Ok(());
        }
        let is_empty = match self.stored().await {
            // With write-only credentials, the backup is still taken. The check after the backup
            // reports the missing permission.
            Err(error) if is_forbidden(&error) => false,
            stored => stored?.is_empty(),
        };
        // If only one snapshot is expected and the volume backups are still there, a single file
        // was lost. That must not stop the backups.
        if is_empty && (n_expected > 1 || !self.store.has_volumes().await?) {
            bail!(emptied(&self.store.root()));
        }
        Ok(())
    }

    pub(crate) async fn add(&self, name: &BackupName, checksum: Checksum) -> Result<()> {
        let entry = Entry {
            location: self.store.location(name),
            replica: self.replica.to_owned(),
            checksum: Some(checksum),
            read_at: name.number,
            is_damaged: false,
        };
        self.update(|Catalog { entries, .. }| {
            entries.retain(|other| other.location != entry.location);
            entries.push(entry.clone());
            entries.drain(..entries.len().saturating_sub(MAX_ENTRIES));
        })
        .await
    }

    /// Removes snapshots from the catalog. Call this before deleting their files.
    pub(crate) async fn forget(&self, names: &[BackupName]) -> Result<()> {
        let is_kept =
            |it: &Entry| self.store.name_at(&it.location).is_none_or(|it| !names.contains(&it));
        self.update(|catalog| catalog.entries.retain(is_kept)).await
    }

    /// The expected snapshots and their actual sizes; `None` for a missing one.
    async fn compare(&self) -> Result<Vec<(BackupName, Entry, Option<u64>)>> {
        let mut expected = self.expected()?;
        let stored = self.stored().await?;
        if self.expires_externally
            && let Some(oldest) = stored.keys().next()
        {
            expected = expected.split_off(oldest);
        }
        let with_size = |(name, entry): (BackupName, Entry)| {
            let size_bytes = stored.get(&name).copied();
            (name, entry, size_bytes)
        };
        Ok(expected.into_iter().map(with_size).collect())
    }

    /// Checks the sizes of all earlier snapshots, and verifies the checksum of the snapshot that
    /// was read least recently. Returns a description of each snapshot that has been lost or
    /// damaged since the last check.
    pub(crate) async fn check_earlier(&self, newest: &BackupName) -> Result<Vec<String>> {
        let mut earlier = self.compare().await?;
        earlier.retain(|(name, ..)| name != newest);
        earlier.sort_by_key(|(_, entry, _)| entry.read_at);
        let mut missing = Vec::new();
        let mut problems = BTreeMap::new();
        let mut read = None;
        for (name, entry, size_bytes) in earlier {
            missing.extend(size_bytes.is_none().then(|| name.clone()));
            let problem = match (size_bytes, &entry.checksum) {
                _ if entry.is_damaged => None,
                (None, _) => Some(MISSING.to_owned()),
                (Some(actual), Some(it)) if actual != it.size_bytes => {
                    Some(format!("has {actual} bytes instead of {}", it.size_bytes))
                }
                (_, Some(checksum)) if read.is_none() => {
                    read = Some(entry.location.clone());
                    self.problem_of(&name, checksum).await?
                }
                _ => None,
            };
            problems.extend(problem.map(|problem| (entry.location, problem)));
        }
        self.forget(&missing).await?;
        self.update(|catalog| {
            for entry in &mut catalog.entries {
                entry.is_damaged |= problems.contains_key(&entry.location);
                if read.as_ref() == Some(&entry.location) {
                    entry.read_at = newest.number;
                }
            }
        })
        .await?;
        Ok(problems.iter().map(|(location, problem)| format!("{location} {problem}")).collect())
    }

    /// Reads a snapshot, and says what is wrong with it. Fails if the whole destination is down.
    async fn problem_of(&self, name: &BackupName, expected: &Checksum) -> Result<Option<String>> {
        Ok(match self.store.checksum(name).await {
            Ok(actual) => (actual != *expected).then(|| "does not match its checksum".to_owned()),
            Err(error) if is_not_found(&error) => Some(MISSING.to_owned()),
            Err(error) => {
                self.stored().await?;
                Some(format!("is unreadable: {error:#}"))
            }
        })
    }

    /// Verifies all snapshots. If the newest one is damaged, the next backup becomes due at once.
    pub(crate) async fn verify(&self) -> Result<SnapshotVerification> {
        self.detect_sharing().await?;
        let mut result = SnapshotVerification::default();
        let mut is_newest_damaged = false;
        let stored = self.stored().await?.into_keys().map(|name| self.store.location(&name));
        result.unchecked.extend(stored);
        let catalog = self.catalog()?;
        if !self.is_shared(&catalog) {
            let others = catalog.entries.into_iter().filter(|it| it.replica != self.replica);
            result.unchecked.extend(others.map(|it| it.location));
        }
        for (name, Entry { location, checksum, .. }, size_bytes) in self.compare().await? {
            let problem = match (size_bytes, checksum) {
                (None, _) => Some(MISSING.to_owned()),
                (_, Some(checksum)) => self.problem_of(&name, &checksum).await?,
                (_, None) => continue,
            };
            result.unchecked.retain(|other| *other != location);
            is_newest_damaged = problem.is_some();
            let Some(problem) = problem else {
                result.intact.push(location);
                continue;
            };
            // Retention may have deleted the snapshot meanwhile.
            self.consensus.read_barrier().await?;
            if self.expected()?.contains_key(&name) {
                result.damaged.push(format!("{location} {problem}"));
            }
        }
        if is_newest_damaged {
            Record::update(self.consensus, record::NAME, |it| it.is_due_now = true).await?;
        }
        Ok(result)
    }

    /// Removes the snapshots that this replica cannot find from the catalog, so that backups can
    /// resume. Returns whether any snapshot was removed.
    pub(crate) async fn reset(&self) -> Result<bool> {
        let entries = self.catalog()?.entries;
        let stored = self.stored().await?;
        let names = entries.iter().filter_map(|it| self.store.name_at(&it.location));
        let lost: Vec<_> = names.filter(|name| !stored.contains_key(name)).collect();
        if lost.is_empty() {
            return Ok(false);
        }
        self.forget(&lost).await?;
        self.update(|catalog| catalog.shared_folder = None).await?;
        let is_lost = |location: &str| lost.iter().any(|it| self.store.location(it) == location);
        Record::update(self.consensus, record::NAME, |record| {
            record.last.take_if(|last| is_lost(&last.location));
            record.is_due_now = true;
        })
        .await?;
        Ok(true)
    }
}
