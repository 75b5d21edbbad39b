//! Gives blocking access to a repository's [`Files`], and verifies each file that it reads.
//!
//! An `Err` means that the destination as a whole has failed, and ends the job. A problem with one
//! file is returned as a variant of [`Content`], so that the job can continue without the file.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Result, bail};
use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::{FileType, Id};
use tokio::runtime::Handle;

use crate::backend::Failure;
use crate::files::{File, Files};
use crate::format::{Cipher, id_of};

/// The limits of the cache of recently read files. Whole files are read and cached, because the
/// chunks in them are too small to download one by one.
const CACHE_BYTES: usize = 64 << 20;
const CACHE_FILES: usize = 1024;
/// How many times a file is read or written before wrong content counts as a failure.
const MAX_ATTEMPTS: usize = 3;

#[derive(Clone)]
pub(crate) enum Content {
    Intact(Bytes),
    /// Two reads returned these same bytes, which do not match the checksum in the file's name.
    Corrupt(Bytes),
    /// Reading this file fails, although other files can be read. The file may be intact.
    Unreadable,
    /// The file has been deleted since it was listed.
    Missing,
}

impl Content {
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Intact(bytes) | Self::Corrupt(bytes) => bytes,
            Self::Unreadable | Self::Missing => &[],
        }
    }

    pub(crate) fn is_intact(&self) -> bool {
        matches!(self, Self::Intact(_))
    }
}

pub(crate) struct Storage {
    files: Arc<dyn Files>,
    runtime: Handle,
    pub(crate) failure: Failure,
    pub(crate) cipher: Cipher,
    /// Recently read files. The most recently used file comes last.
    cache: Mutex<VecDeque<(File, Content)>>,
    /// The damaged files that the job has found. Maps each path to a description of the problem.
    damage: Mutex<BTreeMap<String, String>>,
    has_unreadable_files: AtomicBool,
}

impl Storage {
    pub(crate) fn new(
        files: Arc<dyn Files>,
        cipher: Cipher,
        runtime: Handle,
        failure: Failure,
    ) -> Self {
        let (cache, damage, has_unreadable_files) = Default::default();
        Self { files, runtime, failure, cipher, cache, damage, has_unreadable_files }
    }

    /// Runs an operation as a task, because `Handle::block_on` would panic when the runtime shuts
    /// down.
    fn call<T, F>(&self, operation: impl FnOnce(Arc<dyn Files>) -> F) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        self.failure.check()?;
        futures::executor::block_on(self.runtime.spawn(operation(self.files.clone())))?
    }

    /// The sizes of all files of a kind.
    pub(crate) fn list(&self, kind: FileType) -> Result<BTreeMap<Id, u32>> {
        Ok(self.call(|files| async move { files.list(kind).await })?.into_iter().collect())
    }

    pub(crate) fn read(&self, kind: FileType, id: Id) -> Result<Content> {
        let file = File { kind, id };
        let mut cache = self.cache.lock();
        let position = cache.iter().rposition(|(cached, _)| *cached == file);
        let content = match position.and_then(|position| cache.remove(position)) {
            Some((_, content)) => content,
            None => {
                let content = self.read_uncached(file)?;
                let mut n_bytes: usize = cache.iter().map(|(_, it)| it.bytes().len()).sum();
                while (n_bytes + content.bytes().len() > CACHE_BYTES || cache.len() >= CACHE_FILES)
                    && let Some((_, oldest)) = cache.pop_front()
                {
                    n_bytes -= oldest.bytes().len();
                }
                content
            }
        };
        cache.push_back((file, content.clone()));
        Ok(content)
    }

    fn read_uncached(&self, file: File) -> Result<Content> {
        let mut previous = None;
        let mut cause = "each read returns different bytes".to_owned();
        for _ in 0..MAX_ATTEMPTS {
            match self.download(file) {
                Ok(bytes) if self.is_intact(file, &bytes) => return Ok(Content::Intact(bytes)),
                Ok(bytes) if previous.as_ref() == Some(&bytes) => {
                    self.report(file, "is corrupt");
                    return Ok(Content::Corrupt(bytes));
                }
                Ok(bytes) => previous = Some(bytes),
                Err(error) if !self.can_read_other_than(file) => return Err(error),
                Err(_) if !self.list(file.kind)?.contains_key(&file.id) => {
                    return Ok(Content::Missing);
                }
                Err(error) => cause = error.root_cause().to_string(),
            }
        }
        self.report(file, &format!("is unreadable: {cause}"));
        self.has_unreadable_files.store(true, Ordering::Relaxed);
        Ok(Content::Unreadable)
    }

    fn download(&self, file: File) -> Result<Bytes> {
        self.call(|files| async move { files.read(file).await })
    }

    fn is_intact(&self, file: File, content: &[u8]) -> bool {
        match file.kind {
            FileType::Config => self.cipher.decode_file::<serde_json::Value>(content).is_ok(),
            _ => id_of(content) == file.id,
        }
    }

    /// Whether another small file can be read. This distinguishes one bad file from an outage or a
    /// missing permission.
    fn can_read_other_than(&self, file: File) -> bool {
        let kind = if file.kind == FileType::Config { FileType::Key } else { FileType::Config };
        let first = self.list(kind).ok().and_then(|files| files.into_keys().next());
        first.is_some_and(|id| self.download(File { kind, id }).is_ok())
    }

    /// Writes a file without reading it back.
    pub(crate) fn upload(&self, file: File, content: Bytes) -> Result<()> {
        self.call(|files| async move { files.write(file, content).await })
    }

    /// Writes a file, reads it back, and returns its id.
    pub(crate) fn save(&self, kind: FileType, content: Bytes) -> Result<Id> {
        let id = if kind == FileType::Config { Id::default() } else { id_of(&content) };
        let file = File { kind, id };
        self.cache.lock().retain(|(cached, _)| *cached != file);
        let mut cause = String::new();
        for _ in 0..MAX_ATTEMPTS {
            self.upload(file, content.clone())?;
            cause = match self.download(file) {
                Ok(stored) if stored == content => return Ok(id),
                Ok(_) => "reading the file back returns different bytes".to_owned(),
                Err(error) => format!("{error:#}"),
            };
        }
        bail!("the destination accepted {}, but did not store it: {cause}", file.path())
    }

    pub(crate) fn remove(&self, kind: FileType, id: Id) -> Result<()> {
        self.call(|files| async move { files.remove(File { kind, id }).await })
    }

    /// Removes a file that a repair has replaced. If the removal fails, that is reported as damage
    /// and the job continues. The destination may forbid deletions, and the leftover file is only a
    /// problem for the `restic` program.
    pub(crate) fn discard(&self, kind: FileType, id: Id) {
        if let Err(error) = self.remove(kind, id) {
            let problem = format!("must be deleted before restic can be used: {error:#}");
            self.damage.lock().insert(File { kind, id }.path(), problem);
        }
    }

    /// Notes what is wrong with a file, such as "is missing".
    pub(crate) fn report(&self, file: File, problem: &str) {
        self.damage.lock().entry(file.path()).or_insert_with(|| problem.to_owned());
    }

    /// Records that a file matches its checksum but cannot be decoded. Another program or a newer
    /// release may have written it, so it counts as unreadable and not as lost.
    pub(crate) fn report_undecodable(&self, file: File, error: &anyhow::Error) {
        self.report(file, &format!("cannot be decoded: {error:#}"));
        self.has_unreadable_files.store(true, Ordering::Relaxed);
    }

    /// A sentence about each damaged file that the job has found.
    pub(crate) fn damage(&self) -> Vec<String> {
        self.damage.lock().iter().map(|(path, problem)| format!("{path} {problem}")).collect()
    }

    pub(crate) fn has_unreadable_files(&self) -> bool {
        self.has_unreadable_files.load(Ordering::Relaxed)
    }
}
