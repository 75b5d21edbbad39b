//! Adapts [`Files`] to the blocking backend of `rustic_core`.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::{
    BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend,
};
use tokio::runtime::Handle;

use crate::files::{File, Files};

/// Blobs are too small for a request each, so whole packs are read, and this many bytes of them are
/// kept.
const CACHED_PACK_BYTES: usize = 64 << 20;

/// The first error of a job. `rustic_core` skips files that it cannot read and saves a snapshot
/// without them, so errors are also recorded here. Setting an error cancels the job.
#[derive(Clone, Default)]
pub struct Failure(Arc<OnceLock<String>>);

impl Failure {
    pub fn set(&self, error: &anyhow::Error) {
        self.0.get_or_init(|| format!("{error:#}"));
    }

    pub(crate) fn check(&self) -> Result<()> {
        match self.0.get() {
            Some(message) => bail!("{message}"),
            None => Ok(()),
        }
    }

    /// Converts a result of `rustic_core`, whose errors often only describe a consequence of the
    /// job's first error.
    pub(crate) fn explain<T>(&self, result: RusticResult<T>) -> Result<T> {
        self.check()?;
        result.map_err(|error| {
            let message = error.display_log().replace('\n', " ");
            anyhow::anyhow!("{}", message.trim_start_matches("Error: "))
        })
    }
}

pub(crate) struct Backend {
    files: Arc<dyn Files>,
    runtime: Handle,
    failure: Failure,
    /// The most recently used pack comes last.
    packs: Mutex<VecDeque<(Id, Bytes)>>,
    /// Set while `rustic_core` archives a volume, so that the snapshot can be checked before it is
    /// saved.
    pub(crate) discards_snapshots: AtomicBool,
    /// The id of the snapshot that was saved last, which `rustic_core` does not return.
    pub(crate) saved_snapshot: Mutex<Id>,
}

impl Backend {
    pub(crate) fn new(files: Arc<dyn Files>, runtime: Handle, failure: Failure) -> Self {
        Self {
            files,
            runtime,
            failure,
            packs: Mutex::default(),
            discards_snapshots: AtomicBool::new(false),
            saved_snapshot: Mutex::default(),
        }
    }

    /// Runs an operation as a task, because `Handle::block_on` would panic when the runtime shuts
    /// down.
    fn call<T, F>(&self, operation: impl FnOnce(Arc<dyn Files>) -> F) -> RusticResult<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let result = self.failure.check().and_then(|()| {
            let task = self.runtime.spawn(operation(self.files.clone()));
            futures::executor::block_on(task)?
        });
        self.record(result)
    }

    fn record<T>(&self, result: Result<T>) -> RusticResult<T> {
        result.map_err(|error| {
            self.failure.set(&error);
            RusticError::new(ErrorKind::Backend, error.to_string())
        })
    }

    fn pack(&self, id: &Id) -> RusticResult<Bytes> {
        let mut packs = self.packs.lock();
        let cached = packs.iter().rposition(|(cached, _)| cached == id);
        let pack = match cached.and_then(|position| packs.remove(position)) {
            Some((_, pack)) => pack,
            None => {
                let pack = self.read_full(FileType::Pack, id)?;
                let mut n_bytes = pack.len() + packs.iter().map(|it| it.1.len()).sum::<usize>();
                while n_bytes > CACHED_PACK_BYTES
                    && let Some((_, oldest)) = packs.pop_front()
                {
                    n_bytes -= oldest.len();
                }
                pack
            }
        };
        packs.push_back((*id, pack.clone()));
        Ok(pack)
    }
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        "the volume's repository".to_owned()
    }

    fn list_with_size(&self, kind: FileType) -> RusticResult<Vec<(Id, u32)>> {
        self.call(|files| async move { files.list(kind).await })
    }

    fn read_full(&self, kind: FileType, &id: &Id) -> RusticResult<Bytes> {
        self.call(|files| async move { files.read(File { kind, id }).await })
    }

    fn read_partial(
        &self,
        kind: FileType,
        id: &Id,
        _is_cacheable: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        let whole = match kind {
            FileType::Pack => self.pack(id)?,
            _ => self.read_full(kind, id)?,
        };
        let (start, end) = (offset as usize, offset as usize + length as usize);
        let part = (end <= whole.len()).then(|| whole.slice(start..end));
        self.record(part.with_context(|| format!("the repository's file {id} is truncated")))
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
        if kind == FileType::Snapshot {
            if self.discards_snapshots.load(Ordering::SeqCst) {
                return Ok(());
            }
            *self.saved_snapshot.lock() = id;
        }
        let content = Bytes::from(content.into_vec().concat());
        self.call(|files| async move { files.write(File { kind, id }, content).await })
    }

    fn remove(&self, kind: FileType, &id: &Id, _is_cacheable: bool) -> RusticResult<()> {
        self.call(|files| async move { files.remove(File { kind, id }).await })
    }
}
