//! A replica holds a backup record while it takes a backup, so that no other replica starts the
//! same backup. It sends heartbeats, and releases the record when the backup ends.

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
    /// The record, unless it has been released or another replica has taken over.
    fn read(&self) -> Option<Record> {
        let record = Record::read_named(&self.consensus, &self.record).ok()?;
        (record.holder.as_ref() == Some(&self.id)).then_some(record)
    }

    /// Sends heartbeats until it is dropped. If they fail, the only harm is that another replica
    /// takes a second backup.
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
            // An earlier attempt may have been committed after all.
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

/// Counts a failure, and describes it for the record.
pub(crate) fn count_failure(error: &anyhow::Error, replica: &str, unix_ms: u64) -> Failure {
    METRICS.backup_failures_total.inc();
    Failure {
        unix_ms,
        replica: replica.to_owned(),
        message: format!("{error:#}").chars().take(MESSAGE_CHARS).collect(),
    }
}
