//! The REST API for volume backups, which `kontiki volume` calls on replicas.
//!
//! | request | body | result |
//! |---|---|---|
//! | `GET /volumebackups` | | [`ClaimStatus`] of all claims that the schedule covers |
//! | `GET /volumebackups/NAMESPACE/NAME` | | [`Listing`] |
//! | `POST /volumebackups/NAMESPACE/NAME/backup` | [`BackupRequest`] | [`Backup`] |
//! | `POST /volumebackups/NAMESPACE/NAME/restore` | [`RestoreRequest`] | [`Backup`] |
//! | `POST /volumebackups/NAMESPACE/NAME/password` | | [`Password`](crate::Password) |
//!
//! A job can take hours. So the response begins at once, has a line feed every few seconds, and
//! ends with a [`Reply`].

use serde::{Deserialize, Serialize};

use crate::Backup;

pub const PATH: &str = "/volumebackups";
/// The prefix of the annotations with which pods and claims configure their backups.
pub const ANNOTATION_PREFIX: &str = "backup.kontiki.io/";
/// The annotation of a PersistentVolume that is being moved. No pod starts with such a volume.
pub const MOVING_TO: &str = "storage.kontiki.io/moving-to";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Reply<T> {
    Result(T),
    Error(String),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClaimStatus {
    /// As `namespace/name`.
    pub claim: String,
    pub node: String,
    /// The age of the last backup that this cluster has taken.
    pub age_seconds: Option<u64>,
    pub is_overdue: bool,
    /// Why the last attempt failed.
    pub error: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Listing {
    /// The repository's path or URL.
    pub repository: String,
    /// From the oldest to the newest.
    pub backups: Vec<Backup>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupRequest {
    /// The backup is the last one before a move, and fails if the volume is in use.
    pub is_final: bool,
}

/// A request to restore a backup into a new directory on a node. It fails if the directory exists.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreRequest {
    /// The backup's full id.
    pub id: String,
    pub node: String,
    pub handle: String,
}
