//! Validates the settings of backups, which come from the cluster settings or from a replica's
//! config file.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kontiki_backup_store::{is_not_found, s3_url};
use kontiki_config::{BackupConfig, parse_duration};
use kontiki_replication::SharedReplica;

use crate::catalog::Checker;
use crate::encryption::Recipients;
use crate::record::{self, Completed, Record};
use crate::store::Store;

/// A validated [`BackupConfig`].
pub struct Policy {
    pub(crate) store: Store,
    pub interval: Duration,
    pub(crate) keep: usize,
    pub(crate) recipients: Recipients,
    pub(crate) volumes: Option<Arc<VolumePolicy>>,
    /// Whether the policy comes from the cluster settings, so that all replicas have the same
    /// policy.
    pub(crate) is_cluster_wide: bool,
}

/// The validated settings for the backups of local volumes.
pub(crate) struct VolumePolicy {
    pub(crate) store: Arc<kontiki_backup_store::Store>,
    pub(crate) interval: Duration,
    pub(crate) keep: usize,
    pub(crate) recipients: Recipients,
}

/// Validates a `[backup]` table and the files that it names.
pub fn validate(config: &BackupConfig) -> Result<()> {
    Policy::new(config).map(drop)
}

impl Policy {
    /// Validates the table and the files that it names. It does not contact the destination, which
    /// may be down.
    pub fn new(config: &BackupConfig) -> Result<Self> {
        let is_s3 = s3_url(Path::new(&config.to)).is_some();
        ensure!(
            is_s3 || Path::new(&config.to).is_absolute(),
            "backup.to: expected the absolute path of a directory, or s3://BUCKET/PREFIX"
        );
        ensure!(
            is_s3 || config.s3.is_none(),
            "backup.s3: has no effect, because backup.to is a directory"
        );
        let s3 = config.s3.clone().unwrap_or_default();
        let mut policy = Self {
            interval: parse_duration(&config.interval).context("backup.interval")?,
            keep: config.keep,
            recipients: Recipients::parse(&config.recipients).context("backup.recipients")?,
            store: Store::open(Path::new(&config.to), &s3).context("backup.s3")?,
            volumes: None,
            is_cluster_wide: false,
        };
        if let Some((table, interval)) = config.volumes.as_ref().zip(config.volume_interval()) {
            ensure!(
                !policy.recipients.is_empty(),
                "backup.volumes: needs backup.recipients, because the key of the volume backups \
                 is stored at the destination and must be encrypted"
            );
            policy.volumes = Some(Arc::new(VolumePolicy {
                store: policy.store.files.clone(),
                interval: parse_duration(interval).context("backup.volumes.interval")?,
                keep: table.keep.unwrap_or(config.keep),
                recipients: policy.recipients.clone(),
            }));
        }
        Ok(policy)
    }

    /// Like `new`, but for a config that comes from the cluster settings.
    pub fn cluster_wide(config: &BackupConfig) -> Result<Self> {
        Ok(Self { is_cluster_wide: true, ..Self::new(config)? })
    }

    /// Whether the destination has changed since the last backup. This only applies to the cluster
    /// settings, because the config files of two replicas may permanently name different
    /// destinations.
    pub(crate) fn has_moved(&self, record: &Record) -> bool {
        let is_elsewhere = |last: &Completed| self.store.name_at(&last.location).is_none();
        self.is_cluster_wide && record.last.as_ref().is_some_and(is_elsewhere)
    }

    /// Whether the destination is a directory, and this replica finds neither the cluster's last
    /// backup nor a later backup in it. If so, the directory is probably not shared, but on each
    /// replica's local disk.
    pub async fn misses_last_backup(&self, consensus: &SharedReplica) -> bool {
        if self.store.is_bucket {
            return false;
        }
        let last = Record::read_status(consensus, record::NAME).last;
        let Some(last) = last.and_then(|last| self.store.name_at(&last.location)) else {
            return false;
        };
        match self.store.list().await {
            Ok(names) => !names.iter().any(|it| it.series == last.series && *it >= last),
            Err(error) => is_not_found(&error),
        }
    }

    pub(crate) fn checker<'a>(
        &'a self,
        consensus: &'a SharedReplica,
        replica: &'a str,
    ) -> Checker<'a> {
        Checker { store: &self.store, consensus, replica, expires_externally: self.keep == 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_settings_are_refused_by_key() {
        let policy = |text: &str| Policy::new(&toml::from_str(text).unwrap());
        let valid = policy("to = '/backups'\ninterval = '1d1h30m'").unwrap();
        assert_eq!(valid.interval.as_secs(), 91_800);
        for (text, named) in [
            ("", "backup.to"),
            ("to = 'gs://bucket'", "backup.to"),
            ("to = '/b'\ninterval = '60'", "backup.interval"),
            ("to = '/b'\ninterval = '0s'", "backup.interval"),
            ("to = '/b'\ninterval = '1ü'", "backup.interval"),
            ("to = '/b'\nrecipients = ['canary']", "backup.recipients"),
            ("to = '/b'\n[s3]", "backup.s3"),
            ("to = 's3://'", "bucket"),
            ("to = 's3://b/../c'", "`..`"),
            ("to = 's3://b'\n[s3]\nendpoint = 'host:9000'", "endpoint"),
            ("to = 's3://b'\n[s3]\ncredentials-file = '/none'", "/none"),
        ] {
            let error = format!("{:#}", policy(text).err().unwrap());
            assert!(error.contains(named), "{text}: {error}");
            assert!(!error.contains("canary"), "{error}");
        }
    }
}
