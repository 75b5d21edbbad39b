//! Reads and writes the files at the destination of backups, which is a directory or a prefix in an
//! S3 bucket.
//!
//! A file's name is a relative path such as `data/3f/3f9a`. A file appears completely or not at
//! all. As in S3, a directory only exists through the files in it. Operations are retried while the
//! destination is throttling or down.

mod folder;
mod retry;
mod s3;
mod writer;

use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _};

use self::folder::Folder;
use self::s3::S3;
pub use self::s3::{AccessKey, S3Config, url as s3_url};
pub use self::writer::{Writer, written_by};

/// The most bytes that [`Store::read`] and [`Store::read_range`] return. [`Store::get`] streams
/// files of any size.
const MAX_READ_BYTES: u64 = 1 << 30;
/// The most files in a listing.
const MAX_LISTED_FILES: usize = 1_000_000;

/// A stream of a file's bytes. If the stream yields an error, the file must not be stored.
pub type Content = BoxStream<'static, Result<Bytes>>;

/// A listed file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// The whole name, including the listing's prefix.
    pub name: String,
    pub size_bytes: u64,
}

/// The result of [`Store::list_shallow`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Listing {
    pub files: Vec<Entry>,
    /// The full names of the directories, without a trailing slash.
    pub folders: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Depth {
    Shallow,
    Recursive,
}

/// A destination of backups.
pub struct Store(Backend);

enum Backend {
    Folder(Folder),
    S3(Arc<S3>),
}

impl Store {
    /// Validates `location`, which is a path or `s3://BUCKET/PREFIX`, and the files that `config`
    /// names. Does not contact the destination.
    pub fn open(location: &Path, config: &S3Config) -> Result<Self> {
        Ok(Self(match s3::url(location) {
            Some(url) => Backend::S3(S3::new(url, config, kontiki_outbound::env_var)?.into()),
            None => Backend::Folder(Folder(location.to_owned())),
        }))
    }

    /// The path or URL of a file.
    pub fn location(&self, name: &str) -> String {
        match &self.0 {
            Backend::Folder(folder) => folder.0.join(name).display().to_string(),
            Backend::S3(s3) => s3.location(name),
        }
    }

    /// Creates or replaces a file, durably, and returns its size.
    pub async fn put(&self, name: &str, content: Content) -> Result<u64> {
        validate(name)?;
        let stored = match &self.0 {
            Backend::Folder(folder) => folder.put(name, content).await,
            Backend::S3(s3) => s3.put(name, content).await,
        };
        stored.with_context(|| format!("cannot write {}", self.location(name)))
    }

    /// Like [`put`](Self::put), for content that is in memory.
    pub async fn put_bytes(&self, name: &str, bytes: Bytes) -> Result<u64> {
        // The S3 backend retries each request itself. For a directory, the whole write is repeated
        // here.
        folder::retry(|| self.put(name, stream::iter([Ok(bytes.clone())]).boxed())).await
    }

    /// Streams a file. Errors do not include the file's name.
    pub async fn get(&self, name: &str) -> Result<Content> {
        validate(name)?;
        match &self.0 {
            Backend::Folder(folder) => folder::retry(|| folder.get(name)).await,
            Backend::S3(s3) => s3::download(s3.clone(), name).await,
        }
    }

    /// Reads a whole file into memory.
    pub async fn read(&self, name: &str) -> Result<Bytes> {
        self.read_part(name, None).await
    }

    /// Reads exactly the bytes of a range. It fails if the file ends before the range does.
    pub async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let size_bytes = range.end - range.start;
        let end = range.end;
        let bytes = self.read_part(name, Some(range)).await?;
        ensure!(
            bytes.len() as u64 == size_bytes,
            "{} is shorter than {end} bytes",
            self.location(name)
        );
        Ok(bytes)
    }

    async fn read_part(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        validate(name)?;
        let bytes = match &self.0 {
            Backend::Folder(folder) => folder::retry(|| folder.read(name, range.clone())).await,
            Backend::S3(s3) => s3.read(name, range).await,
        };
        bytes.with_context(|| format!("cannot read {}", self.location(name)))
    }

    /// Lists all files whose names start with `prefix`, such as `data/`, in sorted order. The list
    /// may be empty, but the store's directory or bucket must exist: see [`is_not_found`].
    pub async fn list(&self, prefix: &str) -> Result<Vec<Entry>> {
        Ok(self.list_to(Depth::Recursive, prefix).await?.files)
    }

    /// Like [`list`](Self::list), but does not descend into directories. It returns their names
    /// instead.
    pub async fn list_shallow(&self, prefix: &str) -> Result<Listing> {
        self.list_to(Depth::Shallow, prefix).await
    }

    async fn list_to(&self, depth: Depth, prefix: &str) -> Result<Listing> {
        if let Some((folder, _)) = prefix.rsplit_once('/') {
            validate(folder)?;
        }
        let mut listing = match &self.0 {
            Backend::Folder(folder) => folder::retry(|| folder.list(prefix, depth)).await?,
            Backend::S3(s3) => s3.list(prefix, depth).await?,
        };
        listing.files.sort();
        listing.folders.sort();
        Ok(listing)
    }

    /// Deletes a file, if it exists.
    pub async fn delete(&self, name: &str) -> Result<()> {
        validate(name)?;
        let deleted = match &self.0 {
            Backend::Folder(folder) => folder::retry(|| folder.delete(name)).await,
            Backend::S3(s3) => s3.delete(name).await,
        };
        match deleted {
            Err(error) if is_not_found(&error) => Ok(()),
            other => other.with_context(|| format!("cannot delete {}", self.location(name))),
        }
    }

    /// Removes the incomplete files that killed writers have left in one directory (`""` for the
    /// top). `is_abandoned` gets the name that the complete file would have had, and decides
    /// whether to remove it. Failures are only logged, because a leftover file merely wastes space.
    pub async fn remove_incomplete(&self, folder: &str, is_abandoned: impl Fn(&str) -> bool) {
        if let Backend::Folder(root) = &self.0
            && (folder.is_empty() || validate(folder).is_ok())
            && let Err(error) = root.remove_incomplete(folder, is_abandoned).await
        {
            tracing::debug!(folder, "failed to look for incomplete files: {error:#}");
        }
    }
}

/// Whether an operation failed because a file, or the store's directory or bucket, does not exist.
pub fn is_not_found(error: &anyhow::Error) -> bool {
    let is_missing = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
    // The S3 backend also reads local files, such as the credentials file. Their errors are not a
    // `folder::Error`, so a missing one does not count.
    error.downcast_ref().is_some_and(|folder::Error(error)| is_missing(error))
        || error.downcast_ref().is_some_and(s3::ResponseError::is_not_found)
}

/// Whether the credentials for a bucket lack the permission for an operation.
pub fn is_forbidden(error: &anyhow::Error) -> bool {
    error.downcast_ref().is_some_and(s3::ResponseError::is_forbidden)
}

/// Rejects names that could refer to a file outside of the store.
fn validate(name: &str) -> Result<()> {
    let is_valid = |part| !matches!(part, "" | "." | "..");
    ensure!(name.split('/').all(is_valid), "invalid file name {name:?}");
    Ok(())
}
