//! Names the files of a repository, and accesses them at the destination of backups.

use std::sync::Arc;

use anyhow::{Result, bail};
use bytes::Bytes;
use futures::future::BoxFuture;
use kontiki_backup_store::{Store, is_not_found};
use rustic_core::{FileType, Id};
use serde::{Deserialize, Serialize};

/// Identifies a file of a repository. Nodes send this instead of a path, so they cannot name files
/// outside of the repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    pub kind: FileType,
    pub id: Id,
}

impl File {
    /// The path in restic's layout.
    pub(crate) fn path(self) -> String {
        let dir = self.kind.dirname();
        let id = self.id.to_hex();
        let id = id.as_str();
        match self.kind {
            FileType::Config => dir.to_owned(),
            FileType::Pack => format!("{dir}/{}/{id}", &id[..2]),
            FileType::Index | FileType::Key | FileType::Snapshot => format!("{dir}/{id}"),
        }
    }
}

/// Access to the files of one repository.
pub trait Files: Send + Sync + 'static {
    /// The ids and sizes of all files of a kind.
    fn list(&self, kind: FileType) -> BoxFuture<'_, Result<Vec<(Id, u32)>>>;
    fn read(&self, file: File) -> BoxFuture<'_, Result<Bytes>>;
    fn write(&self, file: File, content: Bytes) -> BoxFuture<'_, Result<()>>;
    fn remove(&self, file: File) -> BoxFuture<'_, Result<()>>;
}

/// A repository in a directory or a bucket.
pub struct StoredFiles {
    pub store: Arc<Store>,
    /// The repository's directory within the store.
    pub path: String,
}

impl StoredFiles {
    /// The repository's path or URL.
    pub fn location(&self) -> String {
        self.store.location(&self.path)
    }

    /// The path or URL of a backup's snapshot file.
    pub fn backup_location(&self, id: &str) -> String {
        format!("{}/{}/{id}", self.location(), FileType::Snapshot.dirname())
    }

    /// Whether the repository exists. Packs (restic's data files) do not count, because a running
    /// backup goes on writing packs after the destination has been emptied.
    pub async fn exists(&self) -> Result<bool> {
        for kind in [FileType::Config, FileType::Key, FileType::Snapshot] {
            match self.list(kind).await {
                Ok(files) if !files.is_empty() => return Ok(true),
                Err(error) if !is_not_found(&error) => return Err(error),
                _ => {}
            }
        }
        Ok(false)
    }

    /// Deletes the backup whose id starts with `prefix`, even an unreadable one, and returns its
    /// id.
    pub async fn delete_backup(&self, prefix: &str) -> Result<String> {
        let kind = FileType::Snapshot;
        let mut files = self.list(kind).await?;
        files.retain(|(id, _)| !prefix.is_empty() && id.to_hex().starts_with(prefix));
        let [(id, _)] = files[..] else {
            bail!("expected one backup whose id starts with {prefix:?}, but found {}", files.len());
        };
        self.remove(File { kind, id }).await?;
        Ok(id.to_hex().as_str().to_owned())
    }

    fn name(&self, file: File) -> String {
        format!("{}/{}", self.path, file.path())
    }
}

impl Files for StoredFiles {
    fn list(&self, kind: FileType) -> BoxFuture<'_, Result<Vec<(Id, u32)>>> {
        Box::pin(async move {
            let prefix = format!("{}/{}", self.path, kind.dirname());
            let entries = self.store.list(&prefix).await?;
            let files = entries.iter().filter_map(|entry| {
                let id = match kind {
                    FileType::Config => Id::default(),
                    _ => entry.name.rsplit('/').next()?.parse().ok()?,
                };
                let size_bytes = u32::try_from(entry.size_bytes).ok()?;
                (self.name(File { kind, id }) == entry.name).then_some((id, size_bytes))
            });
            Ok(files.collect())
        })
    }

    fn read(&self, file: File) -> BoxFuture<'_, Result<Bytes>> {
        Box::pin(async move { self.store.read(&self.name(file)).await })
    }

    fn write(&self, file: File, content: Bytes) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.store.put_bytes(&self.name(file), content).await?;
            Ok(())
        })
    }

    fn remove(&self, file: File) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move { self.store.delete(&self.name(file)).await })
    }
}
