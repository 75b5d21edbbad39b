//! Starts the backups that are due. Every replica that backs up volumes runs this loop, and they
//! race for each claim's record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kontiki_base::resources::PERSISTENT_VOLUME_CLAIMS;
use kontiki_state::command::CONFIGURATION;
use tokio::time::{sleep, timeout};

use super::claims::RECORD_PREFIX;
use super::{LocalClaim, VolumeBackups};
use crate::holder::WRITE_RETRY_DELAY;
use crate::record::Record;
use crate::timer::Timer;

const POLL_PERIOD: Duration = Duration::from_secs(2);
/// How many backups a replica runs at a time. At most one runs per namespace, so that a namespace's
/// slow hooks or large volumes do not hold up the others.
const CONCURRENT_BACKUPS: usize = 4;
/// A new claim's pod has this long to start before the first backup, unless the interval is
/// shorter.
const FIRST_BACKUP_DELAY: Duration = Duration::from_secs(60);
const REVIEW_PERIOD: Duration = Duration::from_secs(60);

impl VolumeBackups {
    /// Runs until it is aborted.
    pub async fn run(self: Arc<Self>) {
        while self.consensus.read_barrier().await.is_err() {
            sleep(WRITE_RETRY_DELAY).await;
        }
        loop {
            let policy = self.settings.backup_policy();
            if policy.as_ref().is_none_or(|it| it.volumes.is_none()) {
                self.settings.backup_policy_changed(policy.as_ref()).await;
                continue;
            }
            // Create the key early, so that more snapshots contain it. If this fails, the next
            // backup reports the error.
            let _ = self.key().await;
            tokio::select! {
                () = self.take_backups() => {}
                () = self.review() => {}
            }
        }
    }

    fn interval(&self) -> Option<Duration> {
        Some(self.settings.backup_policy()?.volumes.as_ref()?.interval)
    }

    /// Returns once volumes are no longer backed up. A change of the settings does not cancel the
    /// running backups, because their pods may be waiting for a hook.
    async fn take_backups(&self) {
        let mut timers = BTreeMap::new();
        let mut interval = None;
        let mut running = FuturesUnordered::new();
        let mut busy_namespaces = BTreeSet::new();
        loop {
            let current = self.interval();
            if current != interval {
                timers = BTreeMap::new();
                interval = current;
            }
            let due = match interval {
                Some(interval) => self.due(interval, &mut timers),
                None if running.is_empty() => return,
                None => Vec::new(),
            };
            for (claim, record) in due {
                let namespace = claim.namespace().to_owned();
                if running.len() < CONCURRENT_BACKUPS && busy_namespaces.insert(namespace.clone()) {
                    running.push(async move {
                        self.attempt(&claim, record).await;
                        namespace
                    });
                }
            }
            match timeout(POLL_PERIOD, running.next()).await {
                Ok(Some(namespace)) => drop(busy_namespaces.remove(&namespace)),
                Ok(None) => sleep(POLL_PERIOD).await,
                Err(_) => {}
            }
        }
    }

    /// The claims whose backup is due, starting with the claim whose last attempt is the oldest.
    fn due(
        &self,
        interval: Duration,
        timers: &mut BTreeMap<String, Timer>,
    ) -> Vec<(LocalClaim, Record)> {
        let clock = &*self.clock;
        let mut earlier = std::mem::take(timers);
        let mut due = Vec::new();
        for claim in LocalClaim::all(&self.consensus.store().snapshot()) {
            let age = Duration::from_millis(clock.unix_ms().abs_diff(claim.created_unix_ms()));
            if !claim.is_scheduled() || age < FIRST_BACKUP_DELAY.min(interval) {
                continue;
            }
            // The health checks report a record that cannot be decoded.
            let Ok(record) = Record::read_named(&self.consensus, &claim.record_name()) else {
                continue;
            };
            // The timer gets no holder ID, because each volume backup has its own. The timer
            // therefore treats a backup that this replica runs like one of another replica.
            let new =
                || Timer::new(interval, self.replica.clone(), String::new(), record.clone(), clock);
            let mut timer = earlier.remove(claim.uid()).unwrap_or_else(new);
            let is_due = timer.is_due(&record, clock) && claim.is_settled();
            timers.insert(claim.uid().to_owned(), timer);
            if is_due {
                due.push((claim, record));
            }
        }
        due.sort_by_key(|(_, record)| record.revision);
        due
    }

    async fn attempt(&self, claim: &LocalClaim, record: Record) {
        match self.hold(record).await {
            // The backup reports its own failure.
            Ok(Some(holder)) => drop(self.back_up(claim, holder, false).await),
            Ok(None) => sleep(POLL_PERIOD).await,
            Err(error) => {
                tracing::debug!("a volume backup is due but cannot start: {error:#}");
                sleep(WRITE_RETRY_DELAY).await;
            }
        }
    }

    /// Warns about overdue backups, and removes the records of deleted claims.
    async fn review(&self) {
        loop {
            sleep(REVIEW_PERIOD).await;
            let Some(interval) = self.interval() else {
                continue;
            };
            self.remove_records_of_deleted_claims().await;
            for claim in LocalClaim::all(&self.consensus.store().snapshot()) {
                let record = Record::read_status(&self.consensus, &claim.record_name());
                let status = claim.status(record, interval, self.clock.unix_ms());
                if claim.is_scheduled() && status.is_overdue {
                    let message = "the volume has not been backed up for more than two intervals";
                    self.warn(&claim, "BackupOverdue", message).await;
                }
            }
        }
    }

    /// Deletes the records of claims that no longer exist. The backups of those claims stay at the
    /// destination.
    async fn remove_records_of_deleted_claims(&self) {
        let snapshot = self.consensus.store().snapshot();
        let claims = snapshot.list(PERSISTENT_VOLUME_CLAIMS, None, None);
        let uids: BTreeSet<_> = claims.map(|claim| claim.header.uid.clone()).collect();
        let records: Vec<_> = snapshot.list(CONFIGURATION, None, None).collect();
        for record in records {
            let uid = record.key.name.strip_prefix(RECORD_PREFIX);
            if uid.is_some_and(|uid| !uids.contains(uid)) {
                // The next review tries again.
                let _ = Record::remove(&self.consensus, &record.key.name, record.revision).await;
            }
        }
    }
}
