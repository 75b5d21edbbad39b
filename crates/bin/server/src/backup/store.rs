//! The snapshots at the destination of backups, which may hold other files too.

use std::path::Path;

use anyhow::{Context, Result};
use kontiki_backup_store::{Content, S3Config};

use super::name::BackupName;

pub(super) struct Store(kontiki_backup_store::Store);

impl Store {
    pub(super) fn open(location: &Path, config: &S3Config) -> Result<Self> {
        kontiki_backup_store::Store::open(location, config).map(Self)
    }

    /// The path or URL of a backup, as `snapshot restore` takes it.
    pub(super) fn location(&self, name: &BackupName) -> String {
        self.0.location(&name.to_string())
    }

    /// Stores a backup completely or not at all, and returns its size. It first removes the
    /// incomplete files of this cluster's replicas that were killed during a backup.
    pub(super) async fn put(&self, name: &BackupName, content: Content) -> Result<u64> {
        let is_earlier = |file: &str| {
            BackupName::parse(file)
                .is_some_and(|other| other.series == name.series && other.number < name.number)
        };
        self.0.remove_incomplete("", is_earlier).await;
        self.0.put(&name.to_string(), content).await
    }

    /// The backups of all clusters, sorted.
    pub(super) async fn list(&self) -> Result<Vec<BackupName>> {
        let listing = self.0.list_shallow("kontiki-").await;
        let mut names: Vec<BackupName> = listing
            .context("cannot list the backups")?
            .files
            .iter()
            .filter_map(|file| BackupName::parse(&file.name))
            .collect();
        names.sort();
        Ok(names)
    }

    pub(super) async fn delete(&self, name: &BackupName) -> Result<()> {
        self.0.delete(&name.to_string()).await
    }
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt as _, stream};

    use super::*;

    #[tokio::test]
    async fn a_backup_removes_only_its_own_clusters_leftovers() {
        let dir = tempfile::tempdir().unwrap();
        let name =
            |series, number| format!("kontiki-{series}-00000{number}-20260101T000000Z.snapshot");
        let leftovers = ["a", "b"].map(|series| dir.path().join(name(series, 1) + ".partial"));
        for leftover in &leftovers {
            std::fs::write(leftover, "").unwrap();
        }
        let store = Store::open(dir.path(), &S3Config::default()).unwrap();
        let name = BackupName::parse(&name("a", 2)).unwrap();
        store.put(&name, stream::empty().boxed()).await.unwrap();
        assert_eq!(leftovers.map(|path| path.exists()), [false, true]);
        assert_eq!(store.list().await.unwrap(), [name]);
    }
}
