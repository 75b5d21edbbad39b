//! The thread that writes the log: it takes all waiting requests, writes them in one batch, syncs
//! once and calls back.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use kontiki_base::clock::{SharedClock, SystemClock};
use kontiki_base::metrics::METRICS;
use parking_lot::Mutex;
use rocksdb::{WriteBatch, WriteOptions};

use super::reencrypt::ReencryptReply;
use super::watermark::{Mark, Watermark};
use super::{Done, PURGED, Shared, VOTE, record};
use crate::error::fatal;
use crate::{Encryptor, Entry, Error, LogId, Vote};

/// A batch stops taking requests at this size.
const BATCH_BYTES: usize = 8 << 20;
/// The watermark lags by at most this many entries or this long.
const LAG_ENTRIES: u64 = 1024;
const LAG: Duration = Duration::from_secs(1);

pub(super) enum Request {
    Append(Vec<Entry>, Done),
    Vote(Vote, Done),
    Truncate(Option<LogId>, Done),
    Purge(LogId, Done),
    /// Re-encrypts entries, starting at an index.
    Reencrypt(u64, ReencryptReply),
    Stop,
}

/// A handle to the writer thread.
pub(super) struct Writer {
    requests: Sender<Request>,
    thread: Mutex<Option<JoinHandle<()>>>,
    clock: SharedClock,
    /// When the running sync began, in milliseconds of `clock`, plus one; 0 if none is running.
    sync_start: Arc<AtomicU64>,
}

impl Writer {
    pub(super) fn start(shared: Arc<Shared>, watermark: Watermark) -> Result<Self, Error> {
        let (requests, inbox) = channel();
        let clock = SystemClock::shared();
        let sync_start = Arc::new(AtomicU64::new(0));
        let (last, vote) = {
            let memory = shared.memory.lock();
            (memory.last, memory.vote)
        };
        let worker = Worker {
            last,
            vote_term: vote.map_or(0, |vote| vote.term),
            path: shared.path.clone(),
            shared,
            watermark,
            clock: Arc::clone(&clock),
            sync_start: Arc::clone(&sync_start),
            saved_at: Duration::ZERO,
        };
        let name = "kontiki-log".to_owned();
        let path = worker.path.clone();
        let thread = std::thread::Builder::new()
            .name(name)
            .spawn(move || worker.run(&inbox))
            .map_err(Error::io(&path))?;
        Ok(Self { requests, thread: Mutex::new(Some(thread)), clock, sync_start })
    }

    /// Queues a request. After `stop` requests are dropped without calling back, as after a crash.
    pub(super) fn send(&self, request: Request) {
        let _ = self.requests.send(request);
    }

    pub(super) fn sync_running_for(&self) -> Option<Duration> {
        let start_ms = self.sync_start.load(Ordering::Relaxed).checked_sub(1)?;
        Some(self.clock.monotonic().saturating_sub(Duration::from_millis(start_ms)))
    }

    pub(super) fn stop(&self) {
        self.send(Request::Stop);
        if let Some(thread) = self.thread.lock().take()
            && thread.thread().id() != std::thread::current().id()
        {
            // A panic of the thread has been printed already, and the caller may be a destructor.
            let _ = thread.join();
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stop();
    }
}

struct Worker {
    path: std::path::PathBuf,
    shared: Arc<Shared>,
    watermark: Watermark,
    clock: SharedClock,
    sync_start: Arc<AtomicU64>,
    /// Last durable entry and vote. The watermark may lag behind them.
    last: Option<LogId>,
    vote_term: u64,
    saved_at: Duration,
}

/// Requests that become durable together.
#[derive(Default)]
struct Group {
    batch: WriteBatch,
    done: Vec<Done>,
    bytes: usize,
    sync: bool,
    last: Option<LogId>,
    vote_term: Option<u64>,
}

impl Worker {
    fn run(mut self, inbox: &Receiver<Request>) {
        loop {
            let mut next = match self.wait(inbox) {
                Ok(request) => Some(request),
                Err(RecvTimeoutError::Timeout) => {
                    self.save_watermark();
                    continue;
                }
                Err(RecvTimeoutError::Disconnected) => Some(Request::Stop),
            };
            let mut group = Group::default();
            while let Some(request) = next.take() {
                match request {
                    Request::Stop => return self.finish(group),
                    Request::Truncate(after, done) => {
                        self.commit(std::mem::take(&mut group));
                        self.truncate(after, done);
                    }
                    Request::Reencrypt(from, reply) => {
                        self.commit(std::mem::take(&mut group));
                        // The caller may have stopped waiting.
                        let _ = reply.send(self.reencrypt(from));
                    }
                    other => group.add(&self.shared.encryptor, other),
                }
                if group.bytes < BATCH_BYTES {
                    next = inbox.try_recv().ok();
                }
            }
            self.commit(group);
        }
    }

    /// Once the watermark is up to date, an idle log needs no timer.
    fn wait(&self, inbox: &Receiver<Request>) -> Result<Request, RecvTimeoutError> {
        if self.watermark_lags() {
            inbox.recv_timeout(LAG)
        } else {
            inbox.recv().map_err(|_| RecvTimeoutError::Disconnected)
        }
    }

    fn finish(&mut self, group: Group) {
        self.commit(group);
        self.save_watermark();
    }

    fn commit(&mut self, group: Group) {
        if group.is_empty() {
            return;
        }
        self.write(group.batch, group.sync);
        if let Some(last) = group.last {
            // `last` may come from a purge, which usually lies before the last entry.
            self.last = self.last.max(Some(last));
            self.shared.memory.lock().tail.flushed(last.index + 1);
        }
        self.vote_term = group.vote_term.unwrap_or(self.vote_term);
        METRICS.log_bytes_total.add(group.bytes as u64);
        group.done.into_iter().for_each(|done| done());
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        let lag = index(self.last).saturating_sub(index(self.watermark.mark().last));
        let is_due = self.clock.monotonic().saturating_sub(self.saved_at) >= LAG;
        if lag >= LAG_ENTRIES || (is_due && self.watermark_lags()) {
            self.save_watermark();
        }
    }

    /// Lowers the watermark before deleting the entries; otherwise a crash in between would look
    /// like a loss of data.
    fn truncate(&mut self, after: Option<LogId>, done: Done) {
        let keep = after.or_else(|| self.shared.memory.lock().purged);
        self.last = self.last.min(keep);
        self.save_watermark();
        let mut batch = WriteBatch::default();
        let from = after.map_or(0, |id| id.index + 1);
        batch.delete_range(record::key(from), [record::ENTRY + 1; 9]);
        self.write(batch, true);
        done();
    }

    /// Re-encrypts a bounded part of the log. It runs between appends and truncations, so that it
    /// cannot resurrect an entry.
    fn reencrypt(&self, from: u64) -> Result<Option<u64>, Error> {
        let (batch, next) = self.shared.stale(from)?;
        if !batch.is_empty() {
            self.write(batch, true);
        }
        Ok(next)
    }

    fn write(&self, batch: WriteBatch, sync: bool) {
        let mut write = WriteOptions::default();
        write.set_sync(sync);
        let db = self.shared.db.read();
        let written = timed(&self.clock, &self.sync_start, || {
            db.as_ref().map(|db| db.write_opt(batch, &write))
        });
        if let Some(Err(error)) = written {
            fatal("writing the log", &self.path, &error);
        }
        METRICS.log_syncs_total.add(u64::from(sync));
    }

    /// Whether the watermark must be written. A change of the committed index alone does not count:
    /// it follows every write immediately, and would cause another timer and sync.
    fn watermark_lags(&self) -> bool {
        let saved = self.watermark.mark();
        (saved.last, saved.vote_term) != (self.last, self.vote_term)
    }

    fn mark(&self) -> Mark {
        // Other replicas may have committed entries that are not on this disk yet, and the next
        // start could not replay those.
        let committed = self.shared.memory.lock().committed;
        let is_on_disk = committed <= self.last;
        Mark {
            last: self.last,
            vote_term: self.vote_term,
            committed: if is_on_disk { committed } else { self.watermark.mark().committed },
        }
    }

    fn save_watermark(&mut self) {
        let mark = self.mark();
        if mark != self.watermark.mark() {
            let write = || self.watermark.write(mark);
            if let Err(error) = timed(&self.clock, &self.sync_start, write) {
                fatal("writing the watermark", &self.path, &error);
            }
        }
        self.saved_at = self.clock.monotonic();
    }
}

/// Runs a disk operation and records when it began, for the task that watches the disk.
fn timed<T>(clock: &SharedClock, start: &AtomicU64, work: impl FnOnce() -> T) -> T {
    start.store(clock.monotonic().as_millis() as u64 + 1, Ordering::Relaxed);
    let done = work();
    start.store(0, Ordering::Relaxed);
    done
}

impl Group {
    fn is_empty(&self) -> bool {
        self.batch.is_empty() && self.done.is_empty()
    }

    fn add(&mut self, encryptor: &Encryptor, request: Request) {
        match request {
            Request::Append(entries, done) => {
                for entry in &entries {
                    let value = record::encode(encryptor, entry);
                    self.bytes += value.len();
                    self.batch.put(record::key(entry.id.index), value);
                    self.last = Some(entry.id);
                }
                self.sync = true;
                self.done.push(done);
            }
            Request::Vote(vote, done) => {
                self.batch.put(VOTE, record::encode_meta(&vote));
                self.vote_term = Some(vote.term);
                self.sync = true;
                self.done.push(done);
            }
            Request::Purge(upto, done) => {
                self.batch.put(PURGED, record::encode_meta(&upto));
                self.batch.delete_range(record::key(0), record::key(upto.index + 1));
                self.last = self.last.max(Some(upto));
                // Synced, because the watermark may record this position next.
                self.sync = true;
                self.done.push(done);
            }
            Request::Truncate(..) | Request::Reencrypt(..) | Request::Stop => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogStore;

    #[test]
    fn committed_index_alone_is_saved_with_the_next_write() {
        let temp = tempfile::tempdir().unwrap();
        let dir = crate::state::tests::dir(temp.path());
        let log = LogStore::open(&dir).unwrap();
        let entry = |index| Entry { id: LogId { term: 1, index }, payload: "entry".into() };
        log.append(vec![entry(0), entry(1)], Box::new(|| {}));
        log.close();
        let mut worker = Worker {
            path: log.shared.path.clone(),
            shared: Arc::clone(&log.shared),
            watermark: Watermark::open(&dir.watermark()).unwrap(),
            clock: SystemClock::shared(),
            sync_start: Arc::default(),
            last: log.last(),
            vote_term: 0,
            saved_at: Duration::ZERO,
        };
        log.save_committed(log.last());
        assert!(!worker.watermark_lags());
        worker.last = Some(entry(2).id);
        assert!(worker.watermark_lags());
        worker.save_watermark();
        assert!(!worker.watermark_lags());
        assert_eq!(worker.watermark.mark().committed, log.last());
    }
}
