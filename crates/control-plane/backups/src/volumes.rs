//! The control-plane side of the backups of local volumes. The node's agent reads the volume, and
//! the replica writes the data to the destination.
//!
//! ```text
//! schedule ─┐
//!           ├─▶ locks the claim's record ─▶ job ─tunnel─▶ agent
//! endpoint ─┘                                └─▶ directory or S3
//! ```
//!
//! A backup is started by the schedule, or by a request to the HTTP endpoint. Each
//! PersistentVolumeClaim has a replicated record, which a replica locks so that no other replica
//! backs up the claim at the same time. The record also lets every replica report whether the
//! claim's backups succeed.

mod claims;
mod endpoint;
mod facts;
mod images;
mod job;
mod key;
mod maintenance;
mod schedule;

use std::sync::Arc;

use anyhow::{Context as _, Result};
use kontiki_apimachinery::volumes::claim_reference;
use kontiki_apiserver::{ApiServer, EventType};
use kontiki_base::clock::{SharedClock, SystemClock};
use kontiki_replication::SharedReplica;
use serde_json::json;

use self::claims::LocalClaim;
use crate::catalog::Checker;
use crate::policy::{Policy, VolumePolicy};
use crate::settings::Settings;

pub struct VolumeBackups {
    settings: Arc<dyn Settings>,
    /// The replica's name.
    replica: String,
    api: ApiServer,
    consensus: SharedReplica,
    clock: SharedClock,
}

impl VolumeBackups {
    pub fn new(
        settings: Arc<dyn Settings>,
        api: &ApiServer,
        consensus: &SharedReplica,
    ) -> Arc<Self> {
        Arc::new(Self {
            replica: settings.replica_name().to_owned(),
            settings,
            api: api.clone(),
            consensus: consensus.clone(),
            clock: SystemClock::shared(),
        })
    }

    /// The policy for volume backups. Fails if this replica does not back up volumes. Such a
    /// replica can still report the status of claims.
    fn policy(&self) -> Result<Arc<VolumePolicy>> {
        self.settings.backup_policy().and_then(|it| it.volumes.clone()).with_context(|| {
            format!(
                "the setting backup.volumes is not in effect, and the replica {} has no \
                 [backup.volumes] table. See `kontiki help operate/volume-backups`.",
                self.replica
            )
        })
    }

    fn snapshot_policy(&self) -> Result<Arc<Policy>> {
        self.settings.backup_policy().with_context(|| {
            format!(
                "the setting backup.to is not in effect, and the replica {} has no [backup] \
                 table. See `kontiki help operate/backups`.",
                self.replica
            )
        })
    }

    fn checker<'a>(&'a self, policy: &'a Policy) -> Checker<'a> {
        policy.checker(&self.consensus, &self.replica)
    }

    async fn warn(&self, local: &LocalClaim, reason: &str, message: &str) {
        let source = json!({"component": "volume-backup", "host": self.replica});
        let claim = claim_reference(&local.claim);
        self.api.record_own_event(&claim, source, EventType::Warning, reason, message).await;
    }
}
