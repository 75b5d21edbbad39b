//! Backups in a folder, which is usually a network file system.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use futures::TryStreamExt as _;
use tokio::fs;
use tokio::io::AsyncWriteExt as _;

use super::name::BackupName;
use super::store::Content;

/// The suffix of a file that is still being written.
const PARTIAL: &str = ".partial";
/// A network file system may hang forever, and another replica must then be able to take over.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) struct Folder(pub(super) PathBuf);

impl Folder {
    pub(super) async fn put(&self, name: &BackupName, content: Content) -> Result<u64> {
        let mut builder = fs::DirBuilder::new();
        with_timeout(builder.recursive(true).mode(0o700).create(&self.0)).await?;
        self.remove_leftovers(name).await?;
        let partial = self.0.join(format!("{name}{PARTIAL}"));
        let written = write(&partial, content).await;
        if written.is_err() {
            let _ = with_timeout(fs::remove_file(&partial)).await;
        }
        let size_bytes = written?;
        with_timeout(fs::rename(&partial, self.0.join(name.to_string()))).await?;
        // The new name must be durable before retention deletes older backups.
        with_timeout(async { fs::File::open(&self.0).await?.sync_all().await }).await?;
        Ok(size_bytes)
    }

    pub(super) async fn list(&self) -> Result<Vec<String>> {
        let listing = with_timeout(async {
            let (mut entries, mut names) = (fs::read_dir(&self.0).await?, Vec::new());
            while let Some(entry) = entries.next_entry().await? {
                names.extend(entry.file_name().into_string());
            }
            Ok(names)
        });
        listing.await.with_context(|| self.0.display().to_string())
    }

    pub(super) async fn delete(&self, file: &str) -> Result<()> {
        with_timeout(fs::remove_file(self.0.join(file))).await
    }

    /// Removes the incomplete files of this cluster's replicas that were killed during a backup.
    async fn remove_leftovers(&self, next: &BackupName) -> Result<()> {
        for file in self.list().await? {
            let name = file.strip_suffix(PARTIAL).and_then(BackupName::parse);
            if name.is_some_and(|it| it.series == next.series && it.number < next.number) {
                // A leftover that cannot be removed must not prevent the backup.
                let _ = self.delete(&file).await;
            }
        }
        Ok(())
    }
}

async fn write(path: &Path, mut content: Content) -> Result<u64> {
    let mut options = fs::OpenOptions::new();
    let mut file =
        with_timeout(options.write(true).create_new(true).mode(0o600).open(path)).await?;
    let mut size_bytes = 0;
    while let Some(chunk) = content.try_next().await? {
        with_timeout(file.write_all(&chunk)).await?;
        size_bytes += chunk.len() as u64;
    }
    // Tokio reports the error of the last write in `flush`, not in `sync_all`.
    with_timeout(file.flush()).await?;
    with_timeout(file.sync_all()).await?;
    Ok(size_bytes)
}

async fn with_timeout<T>(operation: impl Future<Output = io::Result<T>>) -> Result<T> {
    let finished = tokio::time::timeout(OPERATION_TIMEOUT, operation).await;
    Ok(finished.context("the file system does not respond")??)
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt as _, stream};

    use super::*;

    #[tokio::test]
    async fn a_failed_backup_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let folder = Folder(dir.path().to_owned());
        let name =
            |series, number| format!("kontiki-{series}-00000{number}-20260101T000000Z.snapshot");
        let (own, other_clusters) = (name("a", 1) + PARTIAL, name("b", 1) + PARTIAL);
        for leftover in [&own, &other_clusters] {
            std::fs::write(dir.path().join(leftover), "").unwrap();
        }
        let content = stream::iter([Ok("start".into()), Err(anyhow::anyhow!("broken"))]);
        let name = BackupName::parse(&name("a", 2)).unwrap();
        assert!(folder.put(&name, content.boxed()).await.is_err());
        assert_eq!(folder.list().await.unwrap(), [other_clusters]);
    }
}
