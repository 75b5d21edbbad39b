//! Takes the scheduled backups. Every replica with a policy runs this loop. When a backup is due,
//! each replica tries to claim it by writing its own ID into the replicated backup record. The
//! write is conditional, so only one replica succeeds. The cluster therefore takes one backup per
//! interval, whichever replica is the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use kontiki_backup_store::{Content, is_forbidden, is_not_found, written_by};
use kontiki_base::clock::{SharedClock, SystemClock};
use kontiki_base::metrics::METRICS;
use kontiki_pki::random_hex;
use kontiki_replication::CallStream;
use kontiki_replication::SharedReplica;
use tokio::time::sleep;

use crate::catalog::Checker;
use crate::encryption::Recipients;
use crate::holder::{Holder, WRITE_RETRY_DELAY, count_failure};
use crate::name::BackupName;
use crate::policy::Policy;
use crate::record::{self, Completed, Record};
use crate::settings::Settings;
use crate::store::Checksum;
use crate::timer::Timer;

const POLL_PERIOD: Duration = Duration::from_millis(500);

/// Takes backups until aborted. `keys` returns the current key files, to be included in each
/// snapshot.
pub async fn run(
    settings: Arc<dyn Settings>,
    consensus: SharedReplica,
    keys: impl Fn() -> BTreeMap<String, String>,
) {
    // Catch up with the cluster first. A restarted replica replays its log, and the timer would
    // mistake the replayed entry of an old backup for a new backup. The settings might also be
    // outdated.
    while consensus.read_barrier().await.is_err() {
        read_and_export(&consensus);
        sleep(WRITE_RETRY_DELAY).await;
    }
    let holder = random_hex(8);
    let mut earlier_attempt = None;
    loop {
        match settings.backup_policy() {
            Some(policy) => {
                let schedule = Schedule {
                    policy,
                    settings: settings.clone(),
                    replica: settings.replica_name().to_owned(),
                    holder: holder.clone(),
                    clock: SystemClock::shared(),
                    earlier_attempt,
                };
                schedule.run(&consensus, &keys).await;
            }
            None => settings.backup_policy_changed(None).await,
        }
        earlier_attempt = Some(Record::read_status(&consensus, record::NAME).number);
    }
}

/// The backup loop of one replica, for one policy.
struct Schedule {
    policy: Arc<Policy>,
    settings: Arc<dyn Settings>,
    /// The replica's name.
    replica: String,
    /// Identifies this process in the record.
    holder: String,
    clock: SharedClock,
    /// The number of the last backup attempt before the policy changed. `None` if the policy has
    /// not changed since the replica started.
    earlier_attempt: Option<u64>,
}

impl Schedule {
    /// Reads the record. Marks a backup as due if the destination has changed. Also does so if the
    /// last attempt failed and the settings have changed since, because the new settings may fix
    /// the failure.
    fn read_record(&self, consensus: &SharedReplica) -> Record {
        let mut record = read_and_export(consensus);
        record.is_due_now |= match record.failure {
            Some(_) => self.earlier_attempt == Some(record.number),
            None => self.policy.has_moved(&record),
        };
        record
    }

    /// Takes backups until the policy changes.
    async fn run(&self, consensus: &SharedReplica, keys: &impl Fn() -> BTreeMap<String, String>) {
        let replica = self.replica.clone();
        let holder = self.holder.clone();
        let record = self.read_record(consensus);
        let mut timer = Timer::new(self.policy.interval, replica, holder, record, &*self.clock);
        let mut could_claim = true;
        let mut last_seen = None;
        loop {
            let record = self.read_record(consensus);
            // Read the policy after the record, so that the policy is not older than the record.
            if !self.settings.backup_policy().is_some_and(|it| Arc::ptr_eq(&it, &self.policy)) {
                return;
            }
            if record.last != last_seen {
                last_seen.clone_from(&record.last);
                let checker = self.policy.checker(consensus, &self.replica);
                let outcome = tokio::select! {
                    outcome = checker.detect_sharing() => outcome,
                    () = self.settings.backup_policy_changed(Some(&self.policy)) => return,
                };
                if let Err(error) = outcome {
                    tracing::debug!(
                        "cannot tell whether the directory of backups is shared: {error:#}"
                    );
                }
            }
            if timer.is_due(&record, &*self.clock) {
                let claimed = self.claim(record, consensus).await;
                match &claimed {
                    Ok(Some(name)) => {
                        timer.observe(&Record::read_status(consensus, record::NAME), &*self.clock);
                        self.back_up(name, consensus, keys()).await;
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

    /// Tries to make this replica the one that takes the due backup. Returns the name of the
    /// backup, or `None` if another replica was faster.
    async fn claim(
        &self,
        mut record: Record,
        consensus: &SharedReplica,
    ) -> Result<Option<BackupName>> {
        if record.series.is_empty() {
            record.series = random_hex(6);
        }
        record.number += 1;
        record.is_due_now = false;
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
        consensus: &SharedReplica,
        keys: BTreeMap<String, String>,
    ) {
        let holder = Holder {
            consensus: consensus.clone(),
            record: record::NAME.to_owned(),
            id: self.holder.clone(),
        };
        let mut completed = None;
        let work = async {
            let checker = self.policy.checker(consensus, &self.replica);
            checker.ensure_not_emptied().await?;
            let (saved, checksum) = self.save(name, consensus, keys).await?;
            let is_read_back = self.read_back(name, &checksum).await?;
            checker.add(name, checksum).await?;
            tracing::info!(
                location = saved.location,
                size_bytes = saved.size_bytes,
                "saved a backup"
            );
            completed = Some(saved);
            self.prune(name, &checker).await?;
            ensure!(
                is_read_back,
                "the backup was saved, but cannot be checked. Allow s3:GetObject and \
                 s3:ListBucket for the backup credentials."
            );
            let problems = checker.check_earlier(name).await?;
            ensure!(problems.is_empty(), "the new backup is intact, but {}", problems.join(", "));
            Ok(())
        };
        let outcome = tokio::select! {
            outcome = work => outcome,
            never = holder.keep() => match never {},
            () = self.settings.backup_policy_changed(Some(&self.policy)) => {
                tracing::info!("cancelled a backup, because its settings have changed");
                Ok(())
            }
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
        consensus: &SharedReplica,
        keys: BTreeMap<String, String>,
    ) -> Result<(Completed, Checksum)> {
        let unix_ms = self.clock.unix_ms();
        let snapshot =
            consensus.save_snapshot(unix_ms, keys).await.context("cannot take a snapshot")?;
        let content = encode(snapshot, self.policy.recipients.clone());
        let checksum = self.policy.store.put(name, content).await?;
        let location = self.policy.store.location(name);
        let size_bytes = checksum.size_bytes;
        Ok((Completed { unix_ms, replica: self.replica.clone(), location, size_bytes }, checksum))
    }

    /// Reads a new backup back, and fails unless it matches what was written. Returns false if the
    /// destination forbids reading.
    async fn read_back(&self, name: &BackupName, written: &Checksum) -> Result<bool> {
        let store = &self.policy.store;
        let location = self.policy.store.location(name);
        match store.checksum(name).await {
            Ok(stored) if stored == *written => Ok(true),
            Err(error) if is_forbidden(&error) => Ok(false),
            Err(error) if !is_not_found(&error) => {
                Err(error.context(format!("cannot read {location} back")))
            }
            _ => {
                // Delete the bad file. A restore would choose it, because it is the newest.
                let lost =
                    format!("the destination accepted {location}, but did not store it intact");
                store.delete(name).await.context(lost.clone())?;
                bail!(lost)
            }
        }
    }

    async fn prune(&self, newest: &BackupName, checker: &Checker<'_>) -> Result<()> {
        let Policy { store, keep, .. } = &*self.policy;
        if *keep > 0 {
            let stored = store.list().await?;
            ensure!(stored.contains(newest), "{} has disappeared", store.location(newest));
            let superseded = newest.superseded(stored, *keep);
            checker.forget(&superseded).await?;
            for name in &superseded {
                store.delete(name).await?;
            }
        }
        Ok(())
    }
}

/// Reads the record, and updates the last-success metric from it.
fn read_and_export(consensus: &SharedReplica) -> Record {
    let record = Record::read_status(consensus, record::NAME);
    let taken_s = record.last.as_ref().map_or(0, |last| last.unix_ms / 1000);
    METRICS.backup_last_success_seconds.set(taken_s);
    record
}

/// Reads and encrypts a snapshot on a thread of its own, because reading and encrypting are
/// blocking operations.
fn encode(snapshot: CallStream, recipients: Recipients) -> Content {
    written_by(move |writer| {
        let chunks = futures::executor::block_on_stream(snapshot).map(|chunk| Ok(chunk?));
        recipients.write(chunks, writer)
    })
}
