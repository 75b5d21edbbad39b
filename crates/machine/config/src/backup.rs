//! The `[backup]` table of a replica's config file.

pub use kontiki_backup_store::S3Config;
use serde::{Deserialize, Serialize};

/// Where and how often the cluster saves snapshots.
#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct BackupConfig {
    /// The absolute path of a directory, or `s3://BUCKET/PREFIX`.
    pub to: String,
    /// Time between backups, such as `30m`, `1h` or `1d`.
    pub interval: String,
    /// How many backups of this cluster are kept; 0 for all.
    pub keep: usize,
    /// Public age keys that backups are encrypted to. Without any, they are not encrypted.
    pub recipients: Vec<String>,
    /// How to reach the bucket.
    pub s3: Option<S3Config>,
    /// With this table, local volumes are backed up too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volumes: Option<VolumeBackupConfig>,
}

/// The `[backup.volumes]` table. A missing key defaults to the same key of `[backup]`.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
pub struct VolumeBackupConfig {
    /// Time between the backups of a claim.
    pub interval: Option<String>,
    /// How many backups of each claim are kept; 0 for all.
    pub keep: Option<usize>,
}

impl BackupConfig {
    /// The time between the backups of a claim; `None` if volumes are not backed up.
    pub fn volume_interval(&self) -> Option<&str> {
        let own = self.volumes.as_ref()?.interval.as_ref();
        Some(own.unwrap_or(&self.interval))
    }
}

impl Default for BackupConfig {
    fn default() -> Self {
        let declared = kontiki_settings::ReplicaSettings::default();
        Self {
            to: String::new(),
            interval: declared.backup_interval,
            keep: declared.backup_keep,
            recipients: Vec::new(),
            s3: None,
            volumes: None,
        }
    }
}
