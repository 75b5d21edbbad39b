//! Finds a snapshot for `snapshot status` and `snapshot restore`, and downloads and decrypts it if
//! necessary.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail};
use bytes::{Buf as _, Bytes};
use futures::TryStreamExt as _;
use kontiki_backup_store::{Content, S3Config, s3_url};
use tokio::runtime::Handle;

use crate::encryption;
use crate::store::Store;

/// The arguments that select a snapshot.
#[derive(Debug, Default, clap::Args)]
pub struct Source {
    /// A file or s3://BUCKET/KEY. A directory or s3://BUCKET/PREFIX selects the newest scheduled
    /// backup in it
    #[arg(value_name = "FILE")]
    pub location: PathBuf,
    /// File with the private age key, for an encrypted backup
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    #[command(flatten)]
    s3: S3Config,
}

/// A snapshot as an unencrypted file on this machine.
pub struct LocalSnapshot {
    /// The original path or URL.
    pub location: String,
    path: PathBuf,
    /// A suffix for error messages that names the previous backup. It is empty if there is none.
    alternative: String,
    /// A downloaded or decrypted copy. The file has no name, so it disappears when the process
    /// ends, even if the process is killed.
    _copy: Option<File>,
}

impl LocalSnapshot {
    /// Calls `read` with the path of the local file. In an error, that path is replaced by the
    /// snapshot's original location.
    pub fn read<T>(&self, read: impl FnOnce(&Path) -> Result<T>) -> Result<T> {
        let path = self.path.display().to_string();
        read(&self.path).map_err(|error| {
            anyhow!(format!("{error:#}").replace(&path, &self.location) + &self.alternative)
        })
    }
}

impl Source {
    pub fn from_file(location: &Path) -> Self {
        Self { location: location.to_owned(), ..Self::default() }
    }

    /// Gets the snapshot. A temporary copy takes space on the file system of `scratch_dir`.
    pub async fn fetch(&self, scratch_dir: &Path) -> Result<LocalSnapshot> {
        let (path, previous) = self.resolve().await?;
        let alternative =
            previous.map_or_else(String::new, |it| format!(". The previous backup is {it}"));
        let location = path.display().to_string();
        let copy = self.copy(&path, scratch_dir).await;
        let copy =
            copy.map_err(|error| anyhow!("cannot read {location}: {error:#}{alternative}"))?;
        let unnamed = |file: &File| format!("/proc/self/fd/{}", file.as_raw_fd()).into();
        Ok(LocalSnapshot {
            location,
            path: copy.as_ref().map_or(path, unnamed),
            alternative,
            _copy: copy,
        })
    }

    /// Returns the snapshot to read. For a directory or a prefix, that is the newest backup in it,
    /// and the location of the previous backup is returned too.
    async fn resolve(&self) -> Result<(PathBuf, Option<String>)> {
        let location = &self.location;
        let is_single = match s3_url(location) {
            Some(url) => url.ends_with(".snapshot") || url.ends_with(".age"),
            None => !location.is_dir(),
        };
        if is_single {
            return Ok((location.clone(), None));
        }
        let store = Store::open(location, &self.s3)?;
        let names = store.list().await?;
        // The names are sorted, so the last one of each series stays.
        let newest: BTreeMap<_, _> = names.iter().map(|name| (&name.series, name)).collect();
        let newest: Vec<String> = newest.values().map(|name| store.location(name)).collect();
        let location = location.display();
        match newest.as_slice() {
            [] => bail!("{location} has no scheduled backups. Specify a snapshot file."),
            [only] => Ok((only.into(), names.iter().nth_back(1).map(|it| store.location(it)))),
            several => bail!(
                "{location} has backups of several clusters. Specify one file. The newest backup \
                 of each cluster is: {}",
                several.join(", ")
            ),
        }
    }

    /// Makes a plain, local copy, unless the file is one already.
    async fn copy(&self, path: &Path, scratch_dir: &Path) -> Result<Option<File>> {
        let url = s3_url(path);
        let input: Box<dyn Read + Send> = match url.and_then(|url| url.rsplit_once('/')) {
            Some((prefix, file)) => Box::new(Download {
                content: kontiki_backup_store::Store::open(prefix.as_ref(), &self.s3)?
                    .get(file)
                    .await?,
                chunk: Bytes::new(),
                runtime: Handle::current(),
            }),
            None => Box::new(File::open(path)?),
        };
        // A pipe needs a copy too, because it can only be read once.
        let is_local = url.is_none() && path.is_file();
        let identity = self.identity.clone();
        let scratch_dir = scratch_dir.to_owned();
        let copying = tokio::task::spawn_blocking(move || {
            let (is_encrypted, mut input) = encryption::detect(input)?;
            if is_local && !is_encrypted {
                return Ok(None);
            }
            let mut copy = tempfile::tempfile_in(&scratch_dir)
                .with_context(|| format!("cannot create a file in {}", scratch_dir.display()))?;
            if is_encrypted {
                let identity = identity
                    .context("the backup is encrypted. Pass the private key with --identity")?;
                encryption::decrypt(input, &identity, &mut copy)?;
            } else {
                io::copy(&mut input, &mut copy)?;
            }
            Ok(Some(copy))
        });
        copying.await?
    }
}

/// The locations of the scheduled backups in a directory or below a prefix. They are sorted by
/// cluster, and then from the oldest to the newest.
pub async fn list(location: &Path, s3: &S3Config) -> Result<Vec<String>> {
    let store = Store::open(location, s3)?;
    let names = store.list().await?;
    Ok(names.iter().map(|name| store.location(name)).collect())
}

/// A download as a blocking reader.
struct Download {
    content: Content,
    chunk: Bytes,
    runtime: Handle,
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let next = self.runtime.block_on(self.content.try_next());
            match next.map_err(io::Error::other)? {
                Some(chunk) => self.chunk = chunk,
                None => return Ok(0),
            }
        }
        let n_bytes = buffer.len().min(self.chunk.len());
        self.chunk.copy_to_slice(&mut buffer[..n_bytes]);
        Ok(n_bytes)
    }
}
