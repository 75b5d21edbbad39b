//! Runs the archiver of `rustic_core` on a repository's [`Storage`].

use std::path::Path;
use std::sync::{Arc, OnceLock};

use anyhow::{Result, bail};
use bytes::Bytes;
use kontiki_io::error_chain::ErrorChain;
use rustic_core::repofile::SnapshotFile;
use rustic_core::{
    BackupOptions, BytesList, Credentials, ErrorKind, FileType, Id, ReadBackend, Repository,
    RepositoryBackends, RepositoryOptions, RusticError, RusticResult, WriteBackend,
};

use crate::Password;
use crate::files::File;
use crate::source::{ROOT, Source};
use crate::storage::{Content, Storage};

/// The first error of a job, as text with all its causes. Setting it cancels the job.
///
/// `rustic_core` skips files that it cannot read, and saves a snapshot without them. Recording
/// errors here makes such a job fail instead.
#[derive(Clone, Default)]
pub struct Failure(Arc<OnceLock<String>>);

impl Failure {
    pub fn set(&self, error: &anyhow::Error) {
        self.0.get_or_init(|| ErrorChain(error.as_ref()).to_string());
    }

    pub(crate) fn check(&self) -> Result<()> {
        match self.0.get() {
            Some(message) => bail!("{message}"),
            None => Ok(()),
        }
    }

    /// Converts a result of `rustic_core`. The job's first error takes precedence, because
    /// `rustic_core` often reports only a consequence of it.
    fn explain<T>(&self, result: RusticResult<T>) -> Result<T> {
        self.check()?;
        result.map_err(|error| {
            let message = error.display_log().replace('\n', " ");
            anyhow::anyhow!("{}", message.trim_start_matches("Error: "))
        })
    }
}

pub(crate) struct Backend {
    pub(crate) storage: Arc<Storage>,
    /// The only index files that the archiver sees. Other index files may list data that has been
    /// lost.
    pub(crate) index_files: Vec<Id>,
}

impl Backend {
    /// Uploads the blobs that the index lacks, and completes `snapshot` without saving it. Files
    /// that have not changed since the snapshot `parent` are not read.
    pub(crate) fn archive(
        self,
        password: &Password,
        source: &Source,
        snapshot: SnapshotFile,
        parent: Option<Id>,
    ) -> Result<SnapshotFile> {
        let failure = self.storage.failure.clone();
        let mut options = BackupOptions::default();
        options.parent_opts.force = parent.is_none();
        options.parent_opts.parents.extend(parent.map(|id| id.to_hex().as_str().to_owned()));
        let backends = RepositoryBackends::new(Arc::new(self), None);
        let archived = Repository::new(&RepositoryOptions::default().no_cache(true), &backends)
            .and_then(|it| it.open(&Credentials::Masterkey(password.master_key())))
            .and_then(Repository::to_indexed_ids)
            .and_then(|it| it.archive(&options, source, snapshot, &[Path::new("/").join(ROOT)]));
        failure.explain(archived)
    }

    fn record<T>(&self, result: Result<T>) -> RusticResult<T> {
        result.map_err(|error| {
            self.storage.failure.set(&error);
            RusticError::new(ErrorKind::Backend, error.to_string())
        })
    }
}

/// The error for a missing or damaged file. It does not cancel the job, because the archiver can
/// work without the trees of the parent snapshot.
fn damaged(file: File) -> Box<RusticError> {
    RusticError::new(ErrorKind::Backend, format!("{} is missing or damaged", file.path()))
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        "the volume's repository".to_owned()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        if kind == FileType::Index {
            // The archiver does not use the sizes.
            return Ok(self.index_files.iter().map(|id| (*id, 0)).collect());
        }
        Ok(self.record(self.storage.list(kind))?.into_iter().collect())
    }

    fn read_full(&self, kind: FileType, &id: &Id) -> RusticResult<Bytes> {
        match self.record(self.storage.read(kind, id))? {
            Content::Intact(content) => Ok(content),
            _ => Err(damaged(File { kind, id })),
        }
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        _is_cacheable: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let whole = self.read_full(kind, id)?;
        let start = offset as usize;
        let end = offset as usize + length as usize;
        let part = (end <= whole.len()).then(|| whole.slice(start..end));
        part.ok_or_else(|| damaged(File { kind, id: *id }))
    }

    fn warmup_path(&self, _: FileType, id: &Id) -> String {
        id.to_string()
    }
}

impl WriteBackend for Backend {
    fn write_bytes(
        &self,
        kind: FileType,
        &id: &Id,
        _is_cacheable: bool,
        content: BytesList,
    ) -> RusticResult<()> {
        // The caller saves the snapshot after it has checked the data.
        if kind == FileType::Snapshot {
            return Ok(());
        }
        self.record(self.storage.upload(File { kind, id }, content.into_vec().concat().into()))
    }

    fn remove(&self, kind: FileType, &id: &Id, _is_cacheable: bool) -> RusticResult<()> {
        self.record(self.storage.remove(kind, id))
    }
}
