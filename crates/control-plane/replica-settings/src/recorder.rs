//! Keeps the cluster-wide keys of the replicas' configs in the replicated state, so that
//! every snapshot contains them, and reads them back for a restore:
//!
//! ```text
//! config ──record──▶ state ──▶ snapshot ──restore──▶ inherited.toml ──inherit──▶ config
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kontiki_config::{BackupConfig, INHERITED, InheritedSettings, ServerConfig, parse_duration};
use kontiki_replication::SharedReplica;
use kontiki_replication::{IfUndecodable, ReplicaId};
use kontiki_state::Snapshot;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::sleep;

use crate::{assumed, stored_destination};

/// This record can be rebuilt, because each replica writes it from its config at startup.
const RECORD: kontiki_replication::Record<Record> =
    kontiki_replication::Record::new("config", IfUndecodable::SetAside);
/// How often a replica checks whether the recorded backup schedule still belongs to a member.
pub(crate) const CHECK_PERIOD: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(250);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Record {
    /// The full cluster id. After a restore it differs, which shows that the recorded schedule
    /// belongs to no replica of the new cluster.
    cluster_id: String,
    /// See [`ServerConfig::shared`].
    shared: BTreeMap<String, String>,
    backup: Option<RecordedSchedule>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct RecordedSchedule {
    replica: ReplicaId,
    /// The replica's `[backup]` table. It is untyped, because a later version may add keys.
    table: Value,
}

impl Record {
    fn read(snapshot: &Snapshot) -> Result<Option<Self>> {
        let record =
            RECORD.read(snapshot).context("cannot read the recorded config of the cluster")?;
        Ok(record.map(Arc::unwrap_or_clone))
    }

    /// The recorded backup schedule, if its replica has been removed. Such a schedule stays in the
    /// record until backups are configured again, because nobody has asked to turn them off.
    fn abandoned_schedule(&self, consensus: &SharedReplica) -> Option<&RecordedSchedule> {
        if self.cluster_id != consensus.cluster_id() {
            return None;
        }
        let schedule = self.backup.as_ref()?;
        consensus.members().iter().all(|it| it.id != schedule.replica).then_some(schedule)
    }
}

/// Records one replica's config. If the configs of replicas differ, the replica that started last
/// wins. That config is probably the newest, because changing a config requires a restart.
pub struct Recorder {
    id: ReplicaId,
    own: Record,
}

impl Recorder {
    pub fn new(config: &ServerConfig, consensus: &SharedReplica) -> Result<Self> {
        let replica = consensus.id();
        let table = config.backup.as_ref().map(serde_json::to_value);
        let own = Record {
            cluster_id: consensus.cluster_id().to_owned(),
            shared: config.shared(),
            backup: table.transpose()?.map(|table| RecordedSchedule { replica, table }),
        };
        Ok(Self { id: replica, own })
    }

    async fn record(&self, consensus: &SharedReplica) {
        while let Err(error) = self.update(consensus, true).await {
            tracing::debug!("failed to record the cluster-wide keys of the config: {error:#}");
            sleep(RETRY_DELAY).await;
        }
    }

    /// Records the config, and then runs `backups` until it is aborted. The order ensures that even
    /// the first backup contains the record.
    pub async fn run(self, consensus: SharedReplica, backups: impl Future<Output = ()>) {
        self.record(&consensus).await;
        tokio::join!(self.keep_schedule_current(&consensus), backups);
    }

    async fn keep_schedule_current(&self, consensus: &SharedReplica) {
        loop {
            sleep(CHECK_PERIOD).await;
            if let Err(error) = self.update(consensus, false).await {
                tracing::debug!("failed to record the backup schedule: {error:#}");
            }
        }
    }

    async fn update(&self, consensus: &SharedReplica, is_start: bool) -> Result<()> {
        if is_start {
            ensure!(consensus.read_barrier().await.is_ok(), "no leader");
        }
        let snapshot = consensus.store().snapshot();
        let stored = RECORD.read_or_log(&snapshot).unwrap_or_default();
        let members: Vec<ReplicaId> = consensus.members().iter().map(|it| it.id).collect();
        let mut next = self.next(&stored, &members, is_start);
        if next.backup.is_none() && stored_destination(&snapshot).is_none() {
            next.backup = stored.abandoned_schedule(consensus).cloned();
        }
        if next == *stored {
            return Ok(());
        }
        let is_stored = RECORD.write(consensus, RECORD.revision(&snapshot), &next).await?;
        ensure!(is_stored, "another replica has changed the record meanwhile");
        Ok(())
    }

    fn next(&self, stored: &Record, members: &[ReplicaId], is_start: bool) -> Record {
        if stored.cluster_id != self.own.cluster_id {
            return self.own.clone();
        }
        let own = self.own.backup.clone();
        let others = stored.backup.clone().filter(|other| {
            let is_outdated = is_start && own.as_ref().is_some_and(|it| it.table != other.table);
            other.replica != self.id && members.contains(&other.replica) && !is_outdated
        });
        let source = if is_start { &self.own } else { stored };
        Record { backup: others.or(own), ..source.clone() }
    }
}

/// The interval of the backup schedule, if backups have stopped because the replica that took them
/// was removed.
pub(crate) fn abandoned_interval(consensus: &SharedReplica) -> Option<Duration> {
    let record = Record::read(&consensus.store().snapshot()).ok()??;
    let table = record.abandoned_schedule(consensus)?.table.clone();
    parse_duration(&serde_json::from_value::<BackupConfig>(table).ok()?.interval).ok()
}

/// The value of a shared key in the config of the replica that started last.
pub(crate) fn recorded_value(snapshot: &Snapshot, key: &str) -> Option<String> {
    RECORD.read_or_log(snapshot)?.shared.get(key).cloned()
}

/// The cluster-wide config that a snapshot has recorded, and warnings about the parts that are
/// unusable.
pub fn from_snapshot(snapshot: &Snapshot) -> Result<(InheritedSettings, Vec<String>)> {
    let Some(record) = Record::read(snapshot)? else {
        return Ok((assumed::from_objects(snapshot), Vec::new()));
    };
    // Ignore a schedule that the cluster settings override. It must not come back into effect after
    // a restore.
    let schedule = if stored_destination(snapshot).is_none() { record.backup } else { None };
    let table = schedule.map(|it| serde_json::from_value(it.table));
    let (backup, warnings) = match table.transpose() {
        Ok(backup) => (backup, Vec::new()),
        Err(error) => {
            let warning = format!("this version cannot read the backup schedule: {error}");
            (None, vec![warning])
        }
    };
    let settings = InheritedSettings { assumed: false, shared: record.shared, backup };
    Ok((settings, warnings))
}

/// Completes a config with the inherited values in its data directory. Returns warnings for the
/// caller to log.
pub fn inherit(config: &mut ServerConfig) -> Result<Vec<String>> {
    let inherited = InheritedSettings::load(&config.data_dir)?;
    let mut warnings = inherited.apply(config)?;
    let Some(backup) = inherited.backup else {
        return Ok(warnings);
    };
    let path = config.data_dir.join(INHERITED);
    if let Some(own) = &config.backup {
        if serde_json::to_value(own)? != serde_json::to_value(&backup)? {
            warnings.push(format!(
                "the config's [backup] overrides the [backup] table in {}",
                path.display()
            ));
        }
    } else if let Err(error) = kontiki_backups::validate(&backup) {
        // A file that was lost with the old machines must not keep the cluster from starting.
        warnings.push(format!(
            "this replica takes no backups, because the [backup] table in {} is unusable: \
             {error:#}. Fix the problem and restart the replica.",
            path.display()
        ));
    } else {
        config.backup = Some(backup);
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recorder(id: ReplicaId, port: &str, destination: Option<&str>) -> Recorder {
        let own = Record {
            cluster_id: "c".into(),
            shared: [("node-port-last".into(), port.into())].into(),
            backup: destination.map(|it| RecordedSchedule { replica: id, table: it.into() }),
        };
        Recorder { id, own }
    }

    #[test]
    fn replica_that_starts_last_wins_and_the_others_leave_its_settings() {
        let old = recorder(1, "1", Some("/a"));
        let new = recorder(2, "2", Some("/b"));
        let stored = new.next(&old.own, &[1, 2], true);
        assert_eq!(stored, new.own);
        assert_eq!(old.next(&stored, &[1, 2], false), stored);
        let twin = recorder(1, "2", Some("/b"));
        assert_eq!(twin.next(&stored, &[1, 2], true), stored);
    }

    #[test]
    fn schedule_is_recorded_as_long_as_a_member_has_it() {
        let with = recorder(1, "1", Some("/a"));
        let without = recorder(2, "1", None);
        assert_eq!(without.next(&with.own, &[1, 2], true), with.own);
        assert_eq!(without.next(&with.own, &[2], false).backup, None);
        let dropped = recorder(1, "1", None).next(&with.own, &[1, 2], true);
        assert_eq!(dropped.backup, None);
        let third = recorder(3, "1", Some("/a"));
        assert_eq!(third.next(&dropped, &[1, 2, 3], false), third.own);
    }

    #[test]
    fn inherited_schedule_yields_to_the_config_and_never_prevents_a_start() {
        let dir = tempfile::tempdir().unwrap();
        let table = |to: &str| BackupConfig { to: to.into(), ..BackupConfig::default() };
        for (inherited, configured, used, n_warnings) in [
            ("/a", None, Some("/a"), 0),
            ("/a", Some("/b"), Some("/b"), 1),
            ("/a", Some("/a"), Some("/a"), 0),
            ("unusable", None, None, 1),
        ] {
            let settings = InheritedSettings {
                backup: Some(table(inherited)),
                ..InheritedSettings::default()
            };
            settings.save(dir.path()).unwrap();
            let mut config = ServerConfig {
                data_dir: dir.path().to_owned(),
                backup: configured.map(table),
                ..ServerConfig::default()
            };
            assert_eq!(inherit(&mut config).unwrap().len(), n_warnings);
            assert_eq!(config.backup.map(|it| it.to).as_deref(), used);
        }
    }
}
