//! Replaces a file atomically: writes a temporary file, and renames it over the old one.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

/// Determines what the file contains after a power failure. While the machine keeps running,
/// readers see either the old or the new content with every variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// Nothing is synced, so the file may be empty or incomplete.
    Unsynced,
    /// The file is synced, so it has either the old or the new content.
    SyncFile,
    /// The file and its directory are synced, so it has the new content.
    SyncFileAndDirectory,
}

/// The permission bits of the new file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The given bits, minus the bits in the process's umask.
    Masked(u32),
    /// Exactly the given bits, regardless of the umask.
    Exact(u32),
}

impl Mode {
    /// The mode of [`File::create`].
    pub const DEFAULT: Self = Self::Masked(0o666);
    /// Only the owner may read and write the file.
    pub const PRIVATE: Self = Self::Masked(0o600);
}

/// Replaces `path` with the file that `write` fills. A symbolic link at `path` is replaced, not
/// followed.
///
/// The caller chooses the path `temporary`, because other code often has to recognize a temporary
/// file that a crash left behind. `temporary` must be on the same file system as `path`, and no
/// other writer may use it at the same time. It is overwritten if it exists, and removed after a
/// failure.
pub fn replace<T>(
    path: &Path,
    temporary: &Path,
    mode: Mode,
    durability: Durability,
    write: impl FnOnce(&mut File) -> io::Result<T>,
) -> io::Result<T> {
    let (Mode::Masked(bits) | Mode::Exact(bits)) = mode;
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(bits).open(temporary)?;
    let write_and_rename = move || -> io::Result<T> {
        if matches!(mode, Mode::Exact(_)) {
            file.set_permissions(Permissions::from_mode(bits))?;
        }
        let written = write(&mut file)?;
        if durability != Durability::Unsynced {
            file.sync_all()?;
        }
        // Close the file first, because an executable cannot be run while it is open for writing.
        drop(file);
        fs::rename(temporary, path)?;
        Ok(written)
    };
    let written = write_and_rename().inspect_err(|_| drop(fs::remove_file(temporary)))?;
    if durability == Durability::SyncFileAndDirectory {
        sync_parent(path)?;
    }
    Ok(written)
}

/// Syncs the directory that contains `path`, so that a new name in it survives a loss of power.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn failed_write_keeps_the_old_file_and_leaves_no_other() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a");
        let temporary = dir.path().join("a.new");
        fs::write(&path, "old").unwrap();
        let failed = replace(&path, &temporary, Mode::DEFAULT, Durability::Unsynced, |file| {
            file.write_all(b"half")?;
            Err::<(), _>(io::Error::other("the disk is full"))
        });
        assert_eq!(failed.unwrap_err().to_string(), "the disk is full");
        assert_eq!(fs::read_to_string(&path).unwrap(), "old");
        assert!(!temporary.exists());
    }

    #[test]
    fn link_and_leftover_are_replaced_by_a_file_with_the_exact_mode() {
        let dir = tempfile::tempdir().unwrap();
        let [path, temporary, target] = ["a", "a.new", "b"].map(|name| dir.path().join(name));
        fs::write(&target, "target").unwrap();
        fs::write(&temporary, "left by a crash").unwrap();
        std::os::unix::fs::symlink(&target, &path).unwrap();
        let mode = Mode::Exact(0o766);
        let durability = Durability::SyncFileAndDirectory;
        replace(&path, &temporary, mode, durability, |file| file.write_all(b"new")).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(fs::read_to_string(&target).unwrap(), "target");
        assert_eq!(path.symlink_metadata().unwrap().permissions().mode() & 0o777, 0o766);
    }
}
