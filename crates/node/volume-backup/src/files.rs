//! The files of one repository, and their place at the destination of backups.

use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use futures::future::BoxFuture;
use kontiki_backup_store::Store;
use rustic_core::{FileType, Id};
use serde::{Deserialize, Serialize};

/// A file of a repository. Nodes send this instead of a path, so they cannot name files outside of
/// the repository.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct File {
    pub kind: FileType,
    pub id: Id,
}

impl File {
    /// The path in restic's layout.
    fn path(self) -> String {
        let (dir, id) = (self.kind.dirname(), self.id.to_hex());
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

/// A repository in a folder or a bucket.
pub struct StoredFiles {
    pub store: Arc<Store>,
    /// The repository's folder within the store.
    pub path: String,
}

impl StoredFiles {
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
