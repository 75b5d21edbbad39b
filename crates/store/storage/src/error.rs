//! Storage errors, and `fatal` for those after which the process cannot continue.

use std::path::{Path, PathBuf};

use crate::KeyId;

/// A storage error.
///
/// Operators see the error as a single line, so the message includes the cause, and says what to do
/// where something can be done. To print a chain that contains this error, use
/// `kontiki_io::error_chain::ErrorChain`, which does not repeat the cause.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: std::io::Error },
    /// An error of RocksDB.
    #[error("{path}: {source}")]
    Database {
        path: PathBuf,
        source: rocksdb::Error,
        /// Whether one of its files is corrupt or missing.
        is_damage: bool,
    },
    /// Stored data is missing, or differs from what was written.
    #[error("{path}: damaged: {reason}{}", cause_suffix(.source))]
    Damaged {
        path: PathBuf,
        reason: String,
        /// The error of the decoder that rejected the data, if there is one.
        #[source]
        source: Option<Cause>,
    },
    /// A record is encrypted with a key that the keyring does not contain.
    #[error(
        "{path}: {what} is encrypted with key {key}, which {keyring} does not hold. Restore that \
         keyring from a copy, or from a snapshot of this replica."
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
        "{path}: the log ends at {found} but entries up to {acknowledged} were acknowledged. \
         Remove this member, empty its data directory, and add it again under a new id."
    )]
    LogLost { path: PathBuf, found: String, acknowledged: String },
    /// The directory belongs to another replica or cluster.
    #[error("{path} belongs to replica {found}, not to {expected}")]
    OtherOwner { path: PathBuf, found: String, expected: String },
    /// A newer version has used this directory, and may have written data that this version cannot
    /// read.
    #[error(
        "{path} is of format {found}, but this build only reads formats up to {known}. Run the \
         newer build, or restore a snapshot from before the upgrade."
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
    #[error("{0} is not empty. Choose an empty directory.")]
    NotEmpty(PathBuf),
}

type Cause = Box<dyn std::error::Error + Send + Sync>;

fn cause_suffix(cause: &Option<Cause>) -> String {
    cause.as_ref().map_or_else(String::new, |cause| format!(": {cause}"))
}

impl Error {
    pub fn io(path: &Path) -> impl FnOnce(std::io::Error) -> Error + '_ {
        move |source| Error::Io { path: path.to_owned(), source }
    }

    pub(crate) fn database(path: &Path) -> impl FnOnce(rocksdb::Error) -> Error + '_ {
        move |source| {
            // RocksDB has no kind for a missing file that its manifest lists.
            let is_damage = source.kind() == rocksdb::ErrorKind::Corruption
                || source.as_ref().contains("No such file");
            Error::Database { path: path.to_owned(), source, is_damage }
        }
    }

    pub fn damaged(path: &Path, reason: impl Into<String>) -> Error {
        Error::Damaged { path: path.to_owned(), reason: reason.into(), source: None }
    }

    /// For `map_err`: reports the data at `path` as damaged, and keeps the decoder's error.
    pub fn undecodable<E: Into<Cause>>(path: &Path, reason: &str) -> impl FnOnce(E) -> Error {
        move |source| Error::Damaged {
            path: path.to_owned(),
            reason: reason.to_owned(),
            source: Some(source.into()),
        }
    }
}

/// Aborts the process after a failed write or sync, which must not be retried.
pub(crate) fn fatal(what: &str, path: &Path, error: &dyn std::fmt::Display) -> ! {
    kontiki_base::task::abort(format_args!("{what} in {} failed: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::error::Error as _;
    use std::fs;

    use kontiki_io::error_chain::ErrorChain;

    use crate::state::tests::dir;
    use crate::{DataDir, LogStore};

    #[test]
    fn cause_is_the_source_and_is_printed_once() {
        let temp = tempfile::tempdir().unwrap();
        let dir = dir(temp.path());
        let _log = LogStore::open(&dir).unwrap();
        let locked = LogStore::open(&dir).err().unwrap();
        let not_a_directory = DataDir::open_existing(&dir.watermark()).unwrap_err();
        fs::write(dir.root().join("format"), "x").unwrap();
        let undecodable = DataDir::open_existing(dir.root()).unwrap_err();

        for (error, expected) in
            [(locked, "LOCK"), (not_a_directory, "Not a directory"), (undecodable, "invalid digit")]
        {
            let cause = error.source().unwrap().to_string();
            assert!(cause.contains(expected), "{cause}");
            assert!(error.to_string().ends_with(&cause), "{error}");
            assert_eq!(ErrorChain(&error).to_string(), error.to_string());
        }
    }
}
