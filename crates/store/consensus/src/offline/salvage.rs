//! Reads what is left of a damaged log.
//!
//! Storage refuses to open a log that ends before its watermark. So the log's files are copied to a
//! scratch directory with an empty watermark and opened there, which also keeps the original for a
//! later, better attempt.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use kontiki_storage::{DataDir, Error, Identity, LogStore};

/// The scratch directory of a salvaged log. It is removed when this is dropped.
pub(super) struct Salvaged {
    scratch: PathBuf,
    /// Why the original could not be opened.
    pub damage: String,
}

impl Drop for Salvaged {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.scratch);
    }
}

/// Whether stored data is damaged or missing, as opposed to locked, unreadable for this user, or
/// encrypted with a missing key.
pub fn is_damage(error: &Error) -> bool {
    matches!(
        error,
        Error::Damaged { .. } | Error::LogLost { .. } | Error::Database { is_damage: true, .. }
    )
}

/// Opens the readable beginning of the log in `dir`, or an empty log if nothing can be read.
pub(super) fn open(
    dir: &DataDir,
    identity: &Identity,
    error: &Error,
) -> Result<(LogStore, Salvaged), Error> {
    let damage = match error {
        // The error's own message advises replacing the replica, which is wrong here.
        Error::LogLost { found, acknowledged, .. } => {
            format!("the log ends at {found}, but this replica had acknowledged {acknowledged}")
        }
        other => other.to_string(),
    };
    let salvaged = Salvaged { scratch: dir.root().with_extension("salvage"), damage };
    // An interrupted attempt may have left one.
    remove(&salvaged.scratch)?;
    let scratch =
        DataDir::create(&salvaged.scratch, identity)?.with_encryptor(dir.encryptor().clone());
    // Creates the empty watermark.
    LogStore::open(&scratch)?.close();
    remove(&scratch.log())?;
    copy_files(&dir.log(), &scratch.log()).map_err(Error::io(&scratch.log()))?;
    let log = match LogStore::open(&scratch) {
        Err(error) if is_damage(&error) => {
            remove(&scratch.log())?;
            LogStore::open(&scratch)
        }
        opened => opened,
    };
    Ok((log?, salvaged))
}

fn copy_files(from: &Path, to: &Path) -> std::io::Result<()> {
    if !from.exists() {
        return Ok(());
    }
    fs::create_dir(to)?;
    for file in fs::read_dir(from)? {
        let file = file?;
        fs::copy(file.path(), to.join(file.file_name()))?;
    }
    Ok(())
}

fn remove(path: &Path) -> Result<(), Error> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::io(path)(error)),
        _ => Ok(()),
    }
}
