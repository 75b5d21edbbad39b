//! Writes, lists and deletes the cluster's snapshots at the backup destination, which is a
//! directory or an S3 bucket. Other files at the destination are ignored.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use futures::{StreamExt as _, TryStreamExt as _};
use kontiki_backup_store::{Content, S3Config, is_not_found, s3_url};
use parking_lot::Mutex;
use ring::digest::{self, SHA256};
use serde::{Deserialize, Serialize};

use crate::name::BackupName;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Checksum {
    pub(crate) size_bytes: u64,
    sha256: String,
}

pub(crate) struct Store {
    pub(crate) files: Arc<kontiki_backup_store::Store>,
    pub(crate) is_bucket: bool,
}

impl Store {
    pub(crate) fn open(location: &Path, config: &S3Config) -> Result<Self> {
        let files = Arc::new(kontiki_backup_store::Store::open(location, config)?);
        Ok(Self { files, is_bucket: s3_url(location).is_some() })
    }

    /// The path or URL of the destination, with a slash at its end.
    pub(crate) fn root(&self) -> String {
        self.files.location("")
    }

    /// The inverse of [`location`](Self::location); `None` for a file at another destination.
    pub(crate) fn name_at(&self, location: &str) -> Option<BackupName> {
        BackupName::parse(location.strip_prefix(&self.root())?)
    }

    /// The path or URL of a backup, in the form that `kontiki snapshot restore` accepts.
    pub(crate) fn location(&self, name: &BackupName) -> String {
        self.files.location(&name.to_string())
    }

    /// Stores a backup atomically, and returns its checksum. First removes the incomplete files
    /// that this cluster's replicas have left behind when they were killed during a backup.
    pub(crate) async fn put(&self, name: &BackupName, content: Content) -> Result<Checksum> {
        let is_earlier = |file: &str| {
            BackupName::parse(file)
                .is_some_and(|other| other.series == name.series && other.number < name.number)
        };
        self.files.remove_incomplete("", is_earlier).await;
        let hasher = Arc::new(Mutex::new(digest::Context::new(&SHA256)));
        let shared = hasher.clone();
        let content = content.inspect_ok(move |chunk| shared.lock().update(chunk));
        let size_bytes = self.files.put(&name.to_string(), content.boxed()).await?;
        Ok(Checksum { size_bytes, sha256: hex::encode(hasher.lock().clone().finish()) })
    }

    /// Reads a backup from the destination, and computes its checksum.
    pub(crate) async fn checksum(&self, name: &BackupName) -> Result<Checksum> {
        let mut content = self.files.get(&name.to_string()).await?;
        let mut hasher = digest::Context::new(&SHA256);
        let mut size_bytes = 0;
        while let Some(chunk) = content.try_next().await? {
            hasher.update(&chunk);
            size_bytes += chunk.len() as u64;
        }
        Ok(Checksum { size_bytes, sha256: hex::encode(hasher.finish()) })
    }

    /// The backups of all clusters, sorted.
    pub(crate) async fn list(&self) -> Result<Vec<BackupName>> {
        Ok(self.sizes().await?.into_keys().collect())
    }

    pub(crate) async fn sizes(&self) -> Result<BTreeMap<BackupName, u64>> {
        let listing = self.files.list_shallow("kontiki-").await;
        let files = listing.context("cannot list the backups")?.files.into_iter();
        Ok(files.filter_map(|it| Some((BackupName::parse(&it.name)?, it.size_bytes))).collect())
    }

    /// Whether the destination has backups of volumes.
    pub(crate) async fn has_volumes(&self) -> Result<bool> {
        match self.files.list_shallow("volumes/").await {
            Err(error) if is_not_found(&error) => Ok(false),
            listing => Ok(!listing?.folders.is_empty()),
        }
    }

    pub(crate) async fn delete(&self, name: &BackupName) -> Result<()> {
        self.files.delete(&name.to_string()).await
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;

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
