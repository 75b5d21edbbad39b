//! Storage errors, and `fatal` for those after which the process cannot continue.

use std::path::{Path, PathBuf};

use crate::KeyId;

/// A storage error. Operators see it as a single line, so it says what to do where something can be
/// done.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{path}: {error}")]
    Io { path: PathBuf, error: std::io::Error },
    /// An error of RocksDB.
    #[error("{path}: {reason}")]
    Database {
        path: PathBuf,
        reason: String,
        /// Whether one of its files is corrupt or missing.
        is_damage: bool,
    },
    /// Stored data is missing, or differs from what was written.
    #[error("{path}: damaged: {reason}")]
    Damaged { path: PathBuf, reason: String },
    /// A record is encrypted with a key that the keyring does not contain.
    #[error(
        "{path}: {what} is encrypted with key {key}, which {keyring} does not hold; \
         restore that keyring from a copy or from a snapshot of this replica"
    )]
    KeyMissing {
        path: PathBuf,
        /// A description of the record.
        what: String,
        key: KeyId,
        keyring: PathBuf,
    },
    /// Acknowledged entries are missing. If this replica took part, acknowledged writes could be
    /// lost.
    #[error(
        "{path}: the log ends at {found} but entries up to {acknowledged} were acknowledged; \
         remove this member, empty its data directory and add it again under a new id"
    )]
    LogLost { path: PathBuf, found: String, acknowledged: String },
    /// The directory belongs to another replica or cluster.
    #[error("{path} belongs to replica {found}, not to {expected}")]
    OtherOwner { path: PathBuf, found: String, expected: String },
    /// A newer version has used this directory, and may have written data that this version cannot
    /// read.
    #[error(
        "{path} is of format {found}, this build knows up to {known}: \
         run the newer build, or restore a snapshot from before the upgrade"
    )]
    NewerFormat {
        path: PathBuf,
        found: u32,
        /// The newest format that this version can read.
        known: u32,
    },
    #[error("{0} is closed")]
    Closed(PathBuf),
    /// The directory contains files that would be overwritten.
    #[error("{0} is not empty; choose an empty directory")]
    NotEmpty(PathBuf),
}

impl Error {
    pub fn io(path: &Path) -> impl FnOnce(std::io::Error) -> Error + '_ {
        move |error| Error::Io { path: path.to_owned(), error }
    }

    pub(crate) fn database(path: &Path) -> impl FnOnce(rocksdb::Error) -> Error + '_ {
        move |error| {
            let reason = error.to_string();
            // RocksDB has no kind for a missing file that its manifest lists.
            let is_damage =
                error.kind() == rocksdb::ErrorKind::Corruption || reason.contains("No such file");
            Error::Database { path: path.to_owned(), reason, is_damage }
        }
    }

    pub(crate) fn damaged(path: &Path, reason: impl Into<String>) -> Error {
        Error::Damaged { path: path.to_owned(), reason: reason.into() }
    }
}

/// Aborts the process after a failed write or sync, which must not be retried.
pub(crate) fn fatal(what: &str, path: &Path, error: &dyn std::fmt::Display) -> ! {
    kontiki_base::task::abort(format_args!("{what} in {} failed: {error}", path.display()))
}
