//! Collects the state of cluster snapshots and volume backups, as input for the health checks.

use k8s_openapi::api::core::v1::Node;
use kontiki_base::resources::NODES;
use kontiki_health::facts::{self, BackupFailure, Backups, ClaimBackups, CompletedBackup};

use super::job::NODE_FAILURE;
use super::{LocalClaim, VolumeBackups};
use crate::record::{self, Record};

impl VolumeBackups {
    pub fn facts(&self) -> Backups {
        let Record { interval_s, last, failure, .. } =
            Record::read_status(&self.consensus, record::NAME);
        let problem = self.settings.backup_problem();
        let resume = self.settings.resume_command();
        Backups {
            destination: self.settings.backup_policy().map(|it| it.store.root()),
            resume_command: problem
                .as_ref()
                .is_some_and(|it| it.contains(&resume))
                .then_some(resume),
            problem,
            interval_s,
            last: last.map(|it| CompletedBackup {
                unix_ms: it.unix_ms,
                is_encrypted: it.location.ends_with(".age"),
            }),
            failure: failure.map(|it| BackupFailure {
                unix_ms: it.unix_ms,
                replica: it.replica,
                message: it.message,
            }),
            volumes: self.volume_facts(),
        }
    }

    fn volume_facts(&self) -> facts::VolumeBackups {
        let snapshot = self.consensus.store().snapshot();
        let mut claims = LocalClaim::all(&snapshot);
        claims.retain(LocalClaim::is_scheduled);
        if claims.is_empty() {
            return facts::VolumeBackups::Unneeded;
        }
        let interval = match self.cluster_interval(&snapshot) {
            Ok(Some(interval)) => interval,
            Ok(None) => {
                let names = claims.iter().map(|it| format!("{}/{}", it.namespace(), it.name()));
                return facts::VolumeBackups::Off(names.collect());
            }
            Err(error) => return facts::VolumeBackups::Unknown(format!("{error:#}")),
        };
        let describe = |claim: &LocalClaim| {
            let record = Record::read_status(&self.consensus, &claim.record_name());
            let is_running = record.holder.is_some();
            let is_interrupted = record.failure.as_ref().is_some_and(|failure| {
                let node =
                    snapshot.find(NODES, "", &claim.node).and_then(|it| it.typed::<Node>().ok());
                failure.message.starts_with(NODE_FAILURE)
                    || claim.was_disrupted_at(failure.unix_ms, node.as_deref())
            });
            let status = claim.status(record, interval, self.clock.unix_ms());
            ClaimBackups {
                claim: status.claim,
                node: status.node,
                age_seconds: status.age_seconds,
                is_overdue: status.is_overdue,
                is_running,
                is_interrupted,
                error: status.error,
                n_damaged: status.damaged_backups,
            }
        };
        facts::VolumeBackups::On(claims.iter().map(describe).collect())
    }
}
