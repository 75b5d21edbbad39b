//! Keeps two replicas from taking the same backup. The replicated backup record serves as a lock:
//! the replica that takes a backup writes its ID into the record as the `holder`. That replica
//! sends heartbeats while it works, and clears the `holder` when the backup ends.

use std::convert::Infallible;
use std::time::Duration;

use kontiki_base::metrics::METRICS;
use kontiki_replication::SharedReplica;
use tokio::time::sleep;

use crate::record::{Completed, Failure, Record};
use crate::timer::HOLDER_TIMEOUT;

const HEARTBEAT_PERIOD: Duration = Duration::from_secs(HOLDER_TIMEOUT.as_secs() / 4);
/// The delay after a failed write of the record.
pub(crate) const WRITE_RETRY_DELAY: Duration = Duration::from_secs(2);
/// The longest error message that is recorded, in characters.
pub(crate) const MESSAGE_CHARS: usize = 1000;

pub(crate) struct Holder {
    pub(crate) consensus: SharedReplica,
    /// The name of the record.
    pub(crate) record: String,
    /// The value of the record's `holder`.
    pub(crate) id: String,
}

impl Holder {
    /// Reads the record. Returns `None` if this replica is no longer the holder.
    fn read(&self) -> Option<Record> {
        let record = Record::read_named(&self.consensus, &self.record).ok()?;
        (record.holder.as_ref() == Some(&self.id)).then_some(record)
    }

    /// Sends heartbeats until the future is dropped. If the heartbeats fail, the only harm is that
    /// another replica takes a second backup.
    pub(crate) async fn keep(&self) -> Infallible {
        loop {
            sleep(HEARTBEAT_PERIOD).await;
            if let Some(mut record) = self.read() {
                record.heartbeat += 1;
                let _ = record.write(&self.consensus).await;
            }
        }
    }

    /// Records the outcome and releases the record.
    pub(crate) async fn finish(&self, completed: Option<Completed>, failure: Option<Failure>) {
        let releasing = Record::update(&self.consensus, &self.record, |record| {
            // This update may be a retry of a write that was in fact committed. The holder is then
            // already cleared, and nothing is left to do.
            if record.holder.take_if(|holder| *holder == self.id).is_some() {
                record.last = completed.clone().or(record.last.take());
                record.failure = failure.clone();
            }
        });
        if let Err(error) = releasing.await {
            tracing::warn!("cannot record the outcome of a backup: {error:#}");
        }
    }
}

/// Counts a failed backup in the metrics, and returns the description to store in the record.
pub(crate) fn count_failure(error: &anyhow::Error, replica: &str, unix_ms: u64) -> Failure {
    METRICS.backup_failures_total.inc();
    Failure {
        unix_ms,
        replica: replica.to_owned(),
        message: format!("{error:#}").chars().take(MESSAGE_CHARS).collect(),
    }
}
