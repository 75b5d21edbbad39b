//! Locks a kubeconfig while it is changed, as kubectl does: by creating `FILE.lock`.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use kontiki_io::files;

/// How long to wait for another program's lock. A change takes milliseconds.
pub const TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Removes the lock file when it is dropped.
#[derive(Debug)]
pub struct Lock(PathBuf);

impl Lock {
    /// Waits for the lock of a file. Returns `None` if the file's directory is read-only. That is
    /// not an error: no other program can take the lock either, and the file may still be editable
    /// if it is a symlink into another directory.
    pub fn acquire(file: &Path, timeout: Duration) -> Result<Option<Self>> {
        let mut path = file.as_os_str().to_owned();
        path.push(".lock");
        let path = PathBuf::from(path);
        let mut waited = Duration::ZERO;
        loop {
            let Err(error) = File::create_new(&path) else {
                return Ok(Some(Self(path)));
            };
            let has_time = waited < timeout;
            match (error.kind(), path.parent()) {
                (ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem, _) => {
                    return Ok(None);
                }
                // The directory does not exist yet, or the deletion of another cluster has just
                // removed it.
                (ErrorKind::NotFound, Some(dir)) if has_time => files::create_private_dir(dir)?,
                (ErrorKind::AlreadyExists, _) if has_time => {}
                (ErrorKind::AlreadyExists, _) => bail!(
                    "another program has locked the file. If no such program is running, delete {}.",
                    path.display()
                ),
                _ => {
                    return Err(error).with_context(|| format!("cannot create {}", path.display()));
                }
            }
            std::thread::sleep(POLL_INTERVAL);
            waited += POLL_INTERVAL;
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.0) {
            tracing::warn!(path = %self.0.display(), %error, "failed to remove a lock file");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_of_kubectl_is_respected_and_left_in_place() {
        let dir = tempfile::tempdir().unwrap();
        let [file, lock] = ["new/config", "new/config.lock"].map(|it| dir.path().join(it));
        let held = Lock::acquire(&file, TIMEOUT).unwrap();
        let error = Lock::acquire(&file, Duration::ZERO).unwrap_err().to_string();
        assert!(error.contains("config.lock") && lock.exists(), "{error}");
        drop(held);
        assert!(!lock.exists());
    }
}
