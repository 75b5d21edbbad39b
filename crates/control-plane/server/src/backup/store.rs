//! The destination of backups: a folder, or a prefix in an S3 bucket.

use std::path::Path;

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::stream::BoxStream;
use kontiki_config::S3Config;

use super::folder::Folder;
use super::name::BackupName;
use super::s3::{self, S3};

/// The bytes of a file. After an error, the file must not appear under its name.
pub(super) type Content = BoxStream<'static, Result<Bytes>>;

pub(super) enum Store {
    Folder(Folder),
    S3(S3),
}

impl Store {
    pub(super) fn open(location: &Path, config: &S3Config) -> Result<Self> {
        Ok(match s3::url(location) {
            Some(url) => Self::S3(S3::new(url, config)?),
            None => Self::Folder(Folder(location.to_owned())),
        })
    }

    /// The path or URL of a backup, as `snapshot restore` takes it.
    pub(super) fn location(&self, name: &BackupName) -> String {
        match self {
            Self::Folder(folder) => folder.0.join(name.to_string()).display().to_string(),
            Self::S3(s3) => s3.location(&name.to_string()),
        }
    }

    /// Stores a backup completely or not at all, and returns its size.
    pub(super) async fn put(&self, name: &BackupName, content: Content) -> Result<u64> {
        let stored = match self {
            Self::Folder(folder) => folder.put(name, content).await,
            Self::S3(s3) => s3.put(&name.to_string(), content).await,
        };
        stored.with_context(|| format!("cannot write {}", self.location(name)))
    }

    /// The backups of all clusters, sorted.
    pub(super) async fn list(&self) -> Result<Vec<BackupName>> {
        let files = match self {
            Self::Folder(folder) => folder.list().await,
            Self::S3(s3) => s3.list().await,
        };
        let files = files.context("cannot list the backups")?;
        let mut names: Vec<BackupName> = files
            .iter()
            .filter_map(|it| BackupName::parse(it))
            .collect();
        names.sort();
        Ok(names)
    }

    pub(super) async fn delete(&self, name: &BackupName) -> Result<()> {
        let deleted = match self {
            Self::Folder(folder) => folder.delete(&name.to_string()).await,
            Self::S3(s3) => s3.delete(&name.to_string()).await,
        };
        deleted.with_context(|| format!("cannot delete {}", self.location(name)))
    }
}
