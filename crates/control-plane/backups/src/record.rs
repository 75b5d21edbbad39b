//! The replicated record of backups: which replica is taking a backup now, the last successful
//! backup, and the last failure.
//!
//! Backups stop while their record cannot be decoded. Without the record, the cluster could not
//! tell its own snapshots from those of other clusters. Nor could it tell a destination that has
//! lost its files from a new destination. Only `kontiki backup reset` replaces such a record.

use std::sync::Arc;

use anyhow::{Context as _, Result};
use kontiki_base::clock::SystemClock;
use kontiki_proto::cluster as proto;
use kontiki_replication::{IfUndecodable, SharedReplica, Undecodable};
use kontiki_state::Revision;
use serde::{Deserialize, Serialize};

use crate::store::Checksum;

/// The name of the record for the snapshots of the cluster. Each PersistentVolumeClaim with a local
/// volume has a separate record of the same type.
pub(crate) const NAME: &str = "backup";
const MAX_ANCESTORS: usize = 16;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Record {
    /// The name under which the record is stored.
    #[serde(skip)]
    pub(crate) name: String,
    /// The revision at which this record was read, if one is stored.
    #[serde(skip)]
    pub(crate) revision: Option<Revision>,
    /// The cluster that owns the record. A restored cluster has another ID, so it does not take
    /// over the record that it finds in the snapshot.
    pub(crate) cluster_id: String,
    /// The clusters that this one was restored from, the latest first.
    pub(crate) ancestors: Vec<String>,
    /// A random ID in the file names of this cluster's backups. It is empty before the first
    /// attempt.
    pub(crate) series: String,
    /// The number of the last attempt.
    pub(crate) number: u64,
    pub(crate) interval_s: u64,
    /// The process that is taking a backup now.
    pub(crate) holder: Option<String>,
    /// Increased by the holder, to show that it is alive.
    pub(crate) heartbeat: u64,
    pub(crate) last: Option<Completed>,
    pub(crate) failure: Option<Failure>,
    /// Makes the next backup due at once, for example because the last backup is lost or damaged.
    pub(crate) is_due_now: bool,
    /// In a claim's record, the ids of the backups that the last check found to be damaged.
    pub(crate) damaged: Vec<String>,
    /// The list of stored snapshots. Only the record named `backup-catalog` uses this field.
    pub(crate) catalog: Catalog,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Completed {
    pub(crate) unix_ms: u64,
    pub(crate) replica: String,
    pub(crate) location: String,
    pub(crate) size_bytes: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Failure {
    pub(crate) unix_ms: u64,
    pub(crate) replica: String,
    pub(crate) message: String,
}

/// The snapshots that the destination should have.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Catalog {
    /// From the oldest to the newest.
    pub(crate) entries: Vec<Entry>,
    /// The destination directory, if it is known to be shared by the replicas. That is known once a
    /// replica has seen another replica's snapshot in the directory. Until then, each replica may
    /// have a local directory with that path.
    pub(crate) shared_folder: Option<String>,
}

/// One snapshot in the catalog.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Entry {
    pub(crate) location: String,
    pub(crate) replica: String,
    /// `None` if the replica's release recorded no checksums.
    pub(crate) checksum: Option<Checksum>,
    /// When the file's checksum was last verified, given as the number of the newest backup at that
    /// time.
    pub(crate) read_at: u64,
    /// Set once damage is found, so that the schedule reports a damaged file only once.
    pub(crate) is_damaged: bool,
}

impl Record {
    fn stored(name: &str) -> kontiki_replication::Record<Self> {
        kontiki_replication::Record::named(name, IfUndecodable::Refuse)
    }

    /// The record of snapshots.
    pub(crate) fn read(consensus: &SharedReplica) -> Result<Self> {
        Self::read_named(consensus, NAME)
    }

    /// Reads a record from this replica's local state, which may be out of date. Returns an empty
    /// record if none is stored.
    pub(crate) fn read_named(consensus: &SharedReplica, name: &str) -> Result<Self> {
        let snapshot = consensus.store().snapshot();
        let stored = Self::stored(name);
        let record = stored.read(&snapshot).map_err(with_remedy)?.map(Arc::unwrap_or_clone);
        let revision = stored.revision(&snapshot);
        Ok(Self { name: name.to_owned(), revision, ..Self::own(record, consensus) })
    }

    /// Reads a record for a status report. If the record cannot be decoded, the error is shown as
    /// the last failure.
    pub(crate) fn read_status(consensus: &SharedReplica, name: &str) -> Self {
        Self::read_named(consensus, name).unwrap_or_else(|error| {
            let own = consensus.members().into_iter().find(|it| it.id == consensus.id());
            let failure = Failure {
                unix_ms: SystemClock::shared().unix_ms(),
                replica: own.map(|member| member.name).unwrap_or_default(),
                message: format!("{error:#}"),
            };
            Self { name: name.to_owned(), failure: Some(failure), ..Self::default() }
        })
    }

    /// The record that applies to this cluster, given the stored record. It is empty if none is
    /// stored.
    fn own(stored: Option<Self>, consensus: &SharedReplica) -> Self {
        let cluster_id = consensus.cluster_id();
        let record = stored.map(|record| record.for_cluster(cluster_id)).unwrap_or_default();
        Self { cluster_id: cluster_id.to_owned(), ..record }
    }

    /// Resets a record that belongs to another cluster. A restored cluster keeps only the IDs of
    /// the clusters that it descends from.
    fn for_cluster(self, cluster_id: &str) -> Self {
        if self.cluster_id == cluster_id {
            return self;
        }
        let ancestors = std::iter::once(self.cluster_id).chain(self.ancestors);
        Self { ancestors: ancestors.take(MAX_ANCESTORS).collect(), ..Self::default() }
    }

    /// Changes a record, and tries again after a conflict or an election.
    pub(crate) async fn update(
        consensus: &SharedReplica,
        name: &str,
        change: impl Fn(&mut Self),
    ) -> Result<()> {
        let apply = |_: &_, stored: Option<Self>| {
            let before = Self::own(stored.clone(), consensus);
            let mut after = before.clone();
            change(&mut after);
            if after == before { stored } else { Some(after) }
        };
        let updated = Self::stored(name).update(consensus, apply).await;
        updated.context("cannot update the record of backups")
    }

    /// Stores the record, unless it has changed since it was read. Returns whether it was stored.
    pub(crate) async fn write(&self, consensus: &SharedReplica) -> Result<bool> {
        Ok(Self::stored(&self.name).write(consensus, self.revision, self).await?)
    }

    /// Deletes a record, unless it has changed since the revision `read_at`.
    pub(crate) async fn remove(
        consensus: &SharedReplica,
        name: &str,
        read_at: Revision,
    ) -> Result<bool> {
        Ok(Self::stored(name).remove(consensus, read_at).await?)
    }

    /// Starts a new record if the stored one cannot be decoded, and keeps a copy of the old bytes.
    /// Returns whether it did.
    pub(crate) async fn set_aside_if_undecodable(
        consensus: &SharedReplica,
        name: &str,
    ) -> Result<bool> {
        if Self::read_named(consensus, name).is_ok() {
            return Ok(false);
        }
        let stored = kontiki_replication::Record::named(name, IfUndecodable::SetAside);
        stored.update(consensus, |_, record| Some(Self::own(record, consensus))).await?;
        Ok(true)
    }
}

fn with_remedy(error: Undecodable) -> anyhow::Error {
    let cause = anyhow::Error::from(error);
    anyhow::anyhow!(
        "{cause:#}. If a newer release wrote the record, run that release again. Otherwise, start \
         a new record with `kontiki backup reset`."
    )
}

/// The response of `GetBackupStatus`.
pub fn status_of(consensus: &SharedReplica) -> proto::GetBackupStatusResponse {
    let record = Record::read_status(consensus, NAME);
    proto::GetBackupStatusResponse {
        interval_s: record.interval_s,
        last: record.last.map(|last| proto::CompletedBackup {
            unix_ms: last.unix_ms,
            replica: last.replica,
            location: last.location,
            size_bytes: last.size_bytes,
        }),
        failure: record.failure.map(|failure| proto::BackupFailure {
            unix_ms: failure.unix_ms,
            replica: failure.replica,
            message: failure.message,
        }),
        now_unix_ms: SystemClock::shared().unix_ms(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restored_cluster_inherits_only_its_ancestors() {
        let ancestors = vec!["a".to_owned()];
        let record = Record { cluster_id: "b".into(), ancestors, number: 7, ..Record::default() };
        assert_eq!(record.clone().for_cluster("b"), record);
        let ancestors = vec!["b".to_owned(), "a".to_owned()];
        assert_eq!(record.for_cluster("c"), Record { ancestors, ..Record::default() });
    }
}
