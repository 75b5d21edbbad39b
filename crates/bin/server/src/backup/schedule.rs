//! Takes the scheduled backups. Every replica with a `[backup]` table runs this loop. When a backup
//! is due, they race to claim it by a conditional write of the record, so the cluster takes one per
//! period, whichever replica leads.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use kontiki_backup_store::Content;
use kontiki_base::clock::{SharedClock, SystemClock};
use kontiki_base::metrics::METRICS;
use kontiki_config::BackupConfig;
use kontiki_consensus::Consensus;
use kontiki_pki::random_hex;
use kontiki_replication::CallStream;
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::encryption::Recipients;
use super::holder::{Holder, WRITE_RETRY_DELAY, count_failure};
use super::name::BackupName;
use super::policy::Policy;
use super::record::{self, Completed, Record};
use super::timer::Timer;

const POLL_PERIOD: Duration = Duration::from_millis(500);
/// How many chunks, of at most 1 MiB each, are buffered between reading the snapshot and storing
/// it.
const QUEUED_CHUNKS: usize = 4;

/// The backup loop of one replica.
pub struct Schedule {
    pub(super) policy: Policy,
    /// The replica's name.
    replica: String,
    /// Identifies this process in the record.
    holder: String,
    clock: SharedClock,
}

impl Schedule {
    /// Validates the configuration.
    pub fn new(config: &BackupConfig, replica: &str) -> Result<Self> {
        Ok(Self {
            policy: Policy::new(config)?,
            replica: replica.to_owned(),
            holder: random_hex(8),
            clock: SystemClock::shared(),
        })
    }

    /// Takes backups until aborted. `keys` returns the current key files, which snapshots contain.
    pub async fn run(self, consensus: Consensus, keys: impl Fn() -> BTreeMap<String, String>) {
        let interval = self.policy.interval;
        METRICS.backup_interval_seconds.set(interval.as_secs());
        // The timer would take an entry that is replayed after a restart for a backup that has just
        // been made.
        while consensus.read_barrier().await.is_err() {
            read_and_export(&consensus);
            sleep(WRITE_RETRY_DELAY).await;
        }
        let (replica, holder) = (self.replica.clone(), self.holder.clone());
        let record = read_and_export(&consensus);
        let mut timer = Timer::new(interval, replica, holder, record, &*self.clock);
        let mut could_claim = true;
        loop {
            let record = read_and_export(&consensus);
            if timer.is_due(&record, &*self.clock) {
                let claimed = self.claim(record, &consensus).await;
                match &claimed {
                    Ok(Some(name)) => {
                        timer.observe(&Record::read(&consensus), &*self.clock);
                        self.back_up(name, &consensus, keys()).await;
                    }
                    Ok(None) => {}
                    Err(error) => {
                        if could_claim {
                            tracing::warn!("a backup is due but cannot start: {error:#}");
                        }
                        sleep(WRITE_RETRY_DELAY).await;
                    }
                }
                could_claim = claimed.is_ok();
            }
            sleep(POLL_PERIOD).await;
        }
    }

    /// Returns the name of the backup to take, or `None` if another replica was faster.
    async fn claim(&self, mut record: Record, consensus: &Consensus) -> Result<Option<BackupName>> {
        if record.series.is_empty() {
            record.series = random_hex(6);
        }
        record.number += 1;
        record.holder = Some(self.holder.clone());
        record.interval_s = self.policy.interval.as_secs();
        let is_claimed = record.write(consensus).await?;
        Ok(is_claimed.then(|| BackupName {
            series: record.series,
            number: record.number,
            unix_s: (self.clock.unix_ms() / 1000).cast_signed(),
            is_encrypted: !self.policy.recipients.is_empty(),
        }))
    }

    async fn back_up(
        &self,
        name: &BackupName,
        consensus: &Consensus,
        keys: BTreeMap<String, String>,
    ) {
        let holder = Holder {
            consensus: consensus.clone(),
            record: record::NAME.to_owned(),
            id: self.holder.clone(),
        };
        let mut completed = None;
        let work = async {
            completed = Some(self.save(name, consensus, keys).await?);
            self.prune(name).await
        };
        let outcome = tokio::select! {
            outcome = work => outcome,
            never = holder.keep() => match never {},
        };
        let failure = outcome.err().map(|error| {
            tracing::error!("backup failed: {error:#}");
            count_failure(&error, &self.replica, self.clock.unix_ms())
        });
        holder.finish(completed, failure).await;
    }

    async fn save(
        &self,
        name: &BackupName,
        consensus: &Consensus,
        keys: BTreeMap<String, String>,
    ) -> Result<Completed> {
        let unix_ms = self.clock.unix_ms();
        let snapshot =
            consensus.save_snapshot(unix_ms, keys).await.context("cannot take a snapshot")?;
        let content = encode(snapshot, self.policy.recipients.clone());
        let size_bytes = self.policy.store.put(name, content).await?;
        let location = self.policy.store.location(name);
        tracing::info!(location, size_bytes, "saved a backup");
        Ok(Completed { unix_ms, replica: self.replica.clone(), location, size_bytes })
    }

    async fn prune(&self, newest: &BackupName) -> Result<()> {
        let Policy { store, keep, .. } = &self.policy;
        // Keeping everything needs no right to list or delete.
        if *keep > 0 {
            for name in newest.superseded(store.list().await?, *keep) {
                store.delete(&name).await?;
            }
        }
        Ok(())
    }
}

/// Reads the record, and updates the last-success metric from it.
fn read_and_export(consensus: &Consensus) -> Record {
    let record = Record::read(consensus);
    let taken_s = record.last.as_ref().map_or(0, |last| last.unix_ms / 1000);
    METRICS.backup_last_success_seconds.set(taken_s);
    record
}

/// Reads and encrypts a snapshot on a thread of its own, because both block.
fn encode(snapshot: CallStream, recipients: Recipients) -> Content {
    let (sender, mut receiver) = mpsc::channel(QUEUED_CHUNKS);
    let encoding = tokio::task::spawn_blocking(move || {
        let chunks = futures::executor::block_on_stream(snapshot).map(|chunk| Ok(chunk?));
        recipients.write(chunks, ChannelWriter(sender))
    });
    let chunks = stream::poll_fn(move |context| receiver.poll_recv(context)).map(Ok);
    // The channel also closes after a failure, so the end only counts together with the thread's
    // result.
    let end = stream::once(async move { encoding.await?.map(|()| Bytes::new()) });
    chunks.chain(end).boxed()
}

struct ChannelWriter(mpsc::Sender<Bytes>);

impl Write for ChannelWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Bytes::copy_from_slice(bytes));
        sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
