//! The backend that stores backups in a directory, which is usually on a network file system.

use std::io::{self, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kontiki_base::random::{Random as _, SystemRandom};
use tokio::fs;
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _, AsyncWriteExt as _};

use crate::retry::Retry;
use crate::{Content, Depth, Entry, Listing, MAX_LISTED_FILES, MAX_READ_BYTES};

/// A file that is still being written is called `NAME~RANDOM.partial`, so that two writers never
/// share one.
const PARTIAL: &str = ".partial";
/// How long one file operation may take. A network file system can hang forever, and another
/// replica must then be able to take over.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(600);
const CHUNK_BYTES: usize = 1 << 20;

/// An error of the file system that holds the backups.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) struct Error(pub(crate) io::Error);

pub(crate) struct Folder(pub(crate) PathBuf);

impl Folder {
    pub(crate) async fn put(&self, name: &str, content: Content) -> Result<u64> {
        let path = self.0.join(name);
        let mut builder = fs::DirBuilder::new();
        let parent = path.parent().unwrap_or(&self.0);
        with_timeout(builder.recursive(true).mode(0o700).create(parent)).await?;
        let random = SystemRandom.bits();
        let partial = self.0.join(format!("{name}~{random:x}{PARTIAL}"));
        let written = async {
            let size_bytes = write(&partial, content).await?;
            with_timeout(fs::rename(&partial, &path)).await?;
            anyhow::Ok(size_bytes)
        };
        let written = written.await;
        if written.is_err() {
            // The write's error is the one to report. `remove_incomplete` finds a leftover file
            // later.
            let _ = with_timeout(fs::remove_file(&partial)).await;
        }
        let size_bytes = written?;
        // Sync the new name and any new directory, because the caller may now delete older backups.
        for folder in parent.ancestors().take(name.split('/').count()) {
            with_timeout(async { fs::File::open(folder).await?.sync_all().await }).await?;
        }
        Ok(size_bytes)
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Content> {
        let file = with_timeout(fs::File::open(self.0.join(name))).await?;
        let chunks = stream::try_unfold(file, |mut file| async move {
            let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
            let n_bytes = with_timeout(file.read_buf(&mut chunk)).await?;
            Ok((n_bytes > 0).then(|| (chunk.freeze(), file)))
        });
        Ok(chunks.fuse().boxed())
    }

    pub(crate) async fn read(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes> {
        let mut file = with_timeout(fs::File::open(self.0.join(name))).await?;
        let Range { start, end } = match range {
            Some(range) => range,
            None => 0..with_timeout(file.metadata()).await?.len(),
        };
        ensure!(end - start <= MAX_READ_BYTES, "the file is larger than {MAX_READ_BYTES} bytes");
        with_timeout(file.seek(SeekFrom::Start(start))).await?;
        let mut bytes = Vec::with_capacity(usize::try_from(end - start)?);
        with_timeout(file.take(end - start).read_to_end(&mut bytes)).await?;
        Ok(bytes.into())
    }

    pub(crate) async fn list(&self, prefix: &str, depth: Depth) -> Result<Listing> {
        let listing = async {
            // Fail if the store's directory is missing. A file system that is not mounted must not
            // look like a destination without backups.
            with_timeout(fs::metadata(&self.0)).await?;
            let start = prefix.rsplit_once('/').map_or("", |(folder, _)| folder);
            let mut listing = Listing::default();
            let mut pending = vec![start.to_owned()];
            while let Some(folder) = pending.pop() {
                let is_listed = |name: &str| name.starts_with(prefix) && !name.ends_with(PARTIAL);
                let found = with_timeout(self.read_folder(&folder, is_listed)).await?;
                listing.files.extend(found.files);
                match depth {
                    Depth::Shallow => listing.folders = found.folders,
                    Depth::Recursive => pending.extend(found.folders),
                }
                ensure!(
                    listing.files.len() <= MAX_LISTED_FILES,
                    "the directory has more than {MAX_LISTED_FILES} files"
                );
            }
            Ok(listing)
        };
        listing.await.with_context(|| self.0.display().to_string())
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<()> {
        with_timeout(fs::remove_file(self.0.join(name))).await
    }

    pub(crate) async fn remove_incomplete(
        &self,
        folder: &str,
        is_abandoned: impl Fn(&str) -> bool,
    ) -> Result<()> {
        let is_partial = |name: &str| name.ends_with(PARTIAL);
        let found = with_timeout(self.read_folder(folder, is_partial)).await?;
        for Entry { name, .. } in found.files {
            // Older versions wrote to `NAME.partial`.
            let stem = name.trim_end_matches(PARTIAL);
            if is_abandoned(stem.rsplit_once('~').map_or(stem, |(target, _)| target))
                && let Err(error) = self.delete(&name).await
            {
                tracing::debug!(name, "failed to remove an incomplete file: {error:#}");
            }
        }
        Ok(())
    }

    /// Lists the entries of one directory that `is_selected` accepts. Symbolic links count as
    /// files, so that a loop of links cannot make a listing endless.
    async fn read_folder(
        &self,
        folder: &str,
        is_selected: impl Fn(&str) -> bool,
    ) -> io::Result<Listing> {
        let mut listing = Listing::default();
        let Some(mut entries) = if_exists(fs::read_dir(self.0.join(folder)).await)? else {
            return Ok(listing);
        };
        while let Some(entry) = entries.next_entry().await? {
            let path = Path::new(folder).join(entry.file_name());
            let Some(name) = path.to_str().filter(|name| is_selected(name)) else {
                continue;
            };
            let name = name.to_owned();
            // Another machine may delete the entry at any time.
            if if_exists(entry.file_type().await)?.is_some_and(|kind| kind.is_dir()) {
                listing.folders.push(name);
            } else if let Some(metadata) = if_exists(fs::metadata(entry.path()).await)? {
                let size_bytes = metadata.len();
                listing.files.push(Entry { name, size_bytes });
            }
        }
        Ok(listing)
    }
}

/// Repeats an operation while its errors suggest that a network file system has lost its server.
pub(crate) async fn retry<T, F: Future<Output = Result<T>>>(attempt: impl Fn() -> F) -> Result<T> {
    use io::ErrorKind as Kind;
    let classify = |error: &anyhow::Error| match error.downcast_ref().map(|Error(it)| it.kind()) {
        Some(
            Kind::StaleNetworkFileHandle
            | Kind::TimedOut
            | Kind::WouldBlock
            | Kind::NotConnected
            | Kind::ConnectionAborted
            | Kind::ConnectionReset
            | Kind::HostUnreachable
            | Kind::NetworkDown
            | Kind::NetworkUnreachable,
        ) => Retry::After(Duration::ZERO),
        _ => Retry::Never,
    };
    crate::retry::retry(classify, attempt).await
}

fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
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
    Ok(finished.context("the file system does not respond")?.map_err(Error)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{S3Config, Store, is_not_found};

    fn open(path: &Path) -> Store {
        Store::open(path, &S3Config::default()).unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn only_errors_of_the_network_are_retried() {
        for (kind, recovers) in
            [(io::ErrorKind::TimedOut, true), (io::ErrorKind::StorageFull, false)]
        {
            let start = tokio::time::Instant::now();
            let write = || async {
                let result =
                    if start.elapsed().as_secs() < 300 { Err(kind.into()) } else { Ok(()) };
                with_timeout(async { result }).await.context("cannot write")
            };
            assert_eq!(retry(write).await.is_ok(), recovers);
        }
    }

    #[tokio::test]
    async fn a_failed_write_leaves_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let content = stream::iter([Ok("start".into()), Err(anyhow::anyhow!("broken"))]);
        assert!(open(dir.path()).put("a", content.boxed()).await.is_err());
        assert_eq!(std::fs::read_dir(&dir).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn incomplete_files_are_hidden_and_only_removed_if_abandoned() {
        let dir = tempfile::tempdir().unwrap();
        let names = ["own.partial", "own~1f.partial", "other~1f.partial"];
        for name in names {
            std::fs::write(dir.path().join(name), "").unwrap();
        }
        let store = open(dir.path());
        assert_eq!(store.list("").await.unwrap(), []);
        store.remove_incomplete("", |name| name == "own").await;
        let remaining = names.map(|name| dir.path().join(name).exists());
        assert_eq!(remaining, [false, false, true]);
    }

    #[tokio::test]
    async fn nested_files_are_written_read_listed_and_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&dir.path().join("new"));
        assert!(is_not_found(&store.list("").await.unwrap_err()));
        for name in ["config", "data/3f/a", "data/40/b"] {
            store.put_bytes(name, "0123456789".into()).await.unwrap();
        }
        let entry = |name: &str| Entry { name: name.into(), size_bytes: 10 };
        let data = store.list("data/").await.unwrap();
        assert_eq!(data, [entry("data/3f/a"), entry("data/40/b")]);
        assert_eq!(store.list("data/4").await.unwrap(), [entry("data/40/b")]);
        assert_eq!(store.list("index/").await.unwrap(), []);
        let top = store.list_shallow("").await.unwrap();
        assert_eq!(top.files, [entry("config")]);
        assert_eq!(top.folders, ["data"]);

        assert_eq!(store.read("data/3f/a").await.unwrap(), "0123456789");
        assert_eq!(store.read_range("data/3f/a", 2..5).await.unwrap(), "234");
        assert!(store.read_range("data/3f/a", 8..11).await.is_err());
        let content = store.get("config").await.unwrap();
        let chunks: Vec<Bytes> = content.try_collect().await.unwrap();
        assert_eq!(chunks.concat(), b"0123456789");
        for _ in 0..2 {
            store.delete("data/3f/a").await.unwrap();
        }
        assert!(is_not_found(&store.read("data/3f/a").await.unwrap_err()));
        for outside in ["../a", "/a", "a//b", ""] {
            assert!(store.put_bytes(outside, Bytes::new()).await.is_err());
        }
    }
}
