//! Writes and rotates the files of the proxy's access log.
//!
//! If the disk does not keep up, writing blocks the proxy's log thread. The proxy then decides
//! which lines to drop, because only the proxy knows their namespaces.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use kontiki_base::metrics::{FAMILIES, Metric};
use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;

/// The directory of the log in an agent's data directory.
pub const ACCESS_LOG_DIR: &str = "access-log";
const FILE: &str = "access.log";
/// A file of this size is renamed to `access.log.1`, and so on.
const MAX_FILE_BYTES: u64 = 32 << 20;
const ROTATED_FILES: u32 = 3;
const MAX_QUEUE_BYTES: usize = 8 << 20;
/// Lines that arrive within this time are written together.
const FLUSH_DELAY: Duration = Duration::from_millis(100);

static DROPPED: LazyLock<Arc<Metric>> =
    LazyLock::new(|| FAMILIES.proxy_access_log_dropped.with_labels(&[]));

/// A handle to the log. Clones share their queue.
#[derive(Clone)]
pub struct AccessLog(Arc<Shared>);

struct Shared {
    dir: PathBuf,
    is_enabled: AtomicBool,
    queue: Mutex<Vec<u8>>,
    /// Notified when the queue gets its first line.
    queued: Notify,
    /// Notified when the queue has been emptied.
    emptied: Condvar,
}

impl AccessLog {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self(Arc::new(Shared {
            dir: data_dir.join(ACCESS_LOG_DIR),
            is_enabled: AtomicBool::new(false),
            queue: Mutex::default(),
            queued: Notify::new(),
            emptied: Condvar::new(),
        }))
    }

    /// The setting `access-log`. While it is off, a caller need not format its lines.
    pub fn is_enabled(&self) -> bool {
        self.0.is_enabled.load(Ordering::Relaxed)
    }

    pub(crate) fn set_enabled(&self, is_enabled: bool) {
        self.0.is_enabled.store(is_enabled, Ordering::Relaxed);
    }

    /// Queues a line without its line break. Control characters become spaces. Blocks while
    /// the queue is full.
    pub fn write(&self, line: &[u8]) {
        if !self.is_enabled() {
            return;
        }
        let mut queue = self.0.queue.lock();
        self.0.emptied.wait_while(&mut queue, |queue| queue.len() >= MAX_QUEUE_BYTES);
        if queue.is_empty() {
            self.0.queued.notify_one();
        }
        queue.extend(line.iter().map(|&byte| if byte.is_ascii_control() { b' ' } else { byte }));
        queue.push(b'\n');
    }

    pub(crate) async fn run(self) {
        let mut has_failed = false;
        loop {
            self.0.queued.notified().await;
            tokio::time::sleep(FLUSH_DELAY).await;
            let flushed = self.flush().await;
            if !has_failed && let Err(error) = &flushed {
                tracing::warn!(%error, dir = %self.0.dir.display(), "failed to write the access log");
            }
            has_failed = flushed.is_err();
        }
    }

    pub(crate) async fn flush(&self) -> io::Result<()> {
        let lines = std::mem::take(&mut *self.0.queue.lock());
        self.0.emptied.notify_all();
        if lines.is_empty() {
            return Ok(());
        }
        let dir = self.0.dir.clone();
        let write = move || {
            append(&dir, &lines, MAX_FILE_BYTES).inspect_err(|_| {
                DROPPED.add(lines.iter().filter(|byte| **byte == b'\n').count() as u64);
            })
        };
        tokio::task::spawn_blocking(write).await?
    }
}

/// Opens the file each time, because a process that is being replaced writes and rotates it too.
fn append(dir: &Path, lines: &[u8], max_bytes: u64) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    let path = |age: u32| match age {
        0 => dir.join(FILE),
        _ => dir.join(format!("{FILE}.{age}")),
    };
    if path(0).metadata().is_ok_and(|file| file.len() >= max_bytes) {
        for age in (0..ROTATED_FILES).rev() {
            match fs::rename(path(age), path(age + 1)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
    }
    File::options().append(true).create(true).mode(0o600).open(path(0))?.write_all(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn lines_are_written_while_enabled_and_wait_if_the_queue_is_full() {
        let data_dir = tempfile::tempdir().unwrap();
        let log = AccessLog::new(data_dir.path());
        log.write(b"off");
        log.set_enabled(true);
        log.write(b"GET /\r\nforged");
        log.0.queue.lock().resize(MAX_QUEUE_BYTES, b'x');
        let writer = log.clone();
        let writing = tokio::task::spawn_blocking(move || writer.write(b"last"));
        // A successful notification shows that the writer is blocked. It wakes up, finds the queue
        // still full, and blocks again.
        while !log.0.emptied.notify_one() {
            assert!(!writing.is_finished());
            tokio::task::yield_now().await;
        }
        log.flush().await.unwrap();
        writing.await.unwrap();
        log.flush().await.unwrap();
        let text = fs::read_to_string(log.0.dir.join(FILE)).unwrap();
        assert!(text.starts_with("GET /  forged\nx") && text.ends_with("xlast\n"));
    }

    #[test]
    fn full_files_are_rotated_and_the_oldest_is_deleted() {
        let dir = tempfile::tempdir().unwrap();
        for digit in b'0'..=b'8' {
            append(dir.path(), &[digit], 2).unwrap();
        }
        let read = |suffix: &str| fs::read_to_string(dir.path().join(format!("{FILE}{suffix}")));
        let texts = ["", ".1", ".2", ".3", ".4"].map(|suffix| read(suffix).unwrap_or_default());
        assert_eq!(texts, ["8", "67", "45", "23", ""]);
    }
}
