//! Operations on directory trees whose content pods control.
//!
//! Each step acts on one name in an open directory and follows no symbolic link. Removal does not
//! use `fs::remove_dir_all`, which takes stack and a file descriptor for each level, of which a pod
//! can create any number.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat, renameat};
use nix::sys::stat::{Mode, fstatat};
use nix::unistd::{UnlinkatFlags, unlinkat};

/// How deeply a removal descends. Deeper directories are moved to the top of the tree, and removed
/// by the next pass.
const MAX_DEPTH: usize = 64;

/// Removes an entry of `dir` and everything below it, if it exists.
pub fn remove(dir: &File, name: &OsStr) -> io::Result<()> {
    if !unlink_unless_dir(dir, name)? {
        return Ok(());
    }
    let top = open_dir(dir, name)?;
    let mut n_moved = 0;
    loop {
        let n_before = n_moved;
        remove_entries(&top, &top, 0, &mut n_moved)?;
        if n_moved == n_before {
            return remove_empty(dir, name);
        }
    }
}

fn remove_entries(top: &File, dir: &File, depth: usize, n_moved: &mut u64) -> io::Result<()> {
    for name in all_names(dir)? {
        if !unlink_unless_dir(dir, &name)? {
            continue;
        }
        if depth < MAX_DEPTH {
            remove_entries(top, &open_dir(dir, &name)?, depth + 1, n_moved)?;
            remove_empty(dir, &name)?;
            continue;
        }
        let unused = loop {
            *n_moved += 1;
            let candidate = OsString::from(format!(".kontiki-removing-{n_moved}"));
            if !exists(top, &candidate) {
                break candidate;
            }
        };
        renameat(dir, name.as_os_str(), top, unused.as_os_str())?;
    }
    Ok(())
}

/// Returns whether the entry is a directory, which stays.
fn unlink_unless_dir(dir: &File, name: &OsStr) -> io::Result<bool> {
    match unlinkat(dir, name, UnlinkatFlags::NoRemoveDir) {
        Ok(()) | Err(Errno::ENOENT) => Ok(false),
        Err(Errno::EISDIR) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

fn remove_empty(dir: &File, name: &OsStr) -> io::Result<()> {
    match unlinkat(dir, name, UnlinkatFlags::RemoveDir) {
        Ok(()) | Err(Errno::ENOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

pub fn exists(dir: &File, name: &OsStr) -> bool {
    fstatat(dir, name, AtFlags::AT_SYMLINK_NOFOLLOW).is_ok()
}

pub fn open_dir(dir: &File, name: &OsStr) -> io::Result<File> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    Ok(File::from(openat(dir, name, flags, Mode::empty())?))
}

pub fn names(dir: &File) -> io::Result<impl Iterator<Item = io::Result<OsString>> + use<>> {
    let entries = fs::read_dir(format!("/proc/self/fd/{}", dir.as_raw_fd()))?;
    Ok(entries.map(|entry| entry.map(|entry| entry.file_name())))
}

pub fn all_names(dir: &File) -> io::Result<Vec<OsString>> {
    names(dir)?.collect()
}

#[cfg(test)]
mod tests {
    use nix::sys::stat::mkdirat;

    use super::*;
    use crate::testing::TempDir;

    #[test]
    fn tree_of_any_depth_is_removed_without_following_links() {
        let parent = TempDir::new();
        fs::create_dir_all(parent.join("tree/.kontiki-removing-1/taken")).unwrap();
        fs::create_dir(parent.join("outside")).unwrap();
        fs::write(parent.join("outside/file"), "kept").unwrap();
        std::os::unix::fs::symlink(parent.join("outside"), parent.join("tree/link")).unwrap();
        let mut deepest = File::open(parent.join("tree")).unwrap();
        for _ in 0..40 * MAX_DEPTH {
            mkdirat(&deepest, "d", Mode::S_IRWXU).unwrap();
            deepest = open_dir(&deepest, OsStr::new("d")).unwrap();
        }
        drop(deepest);

        let opened = File::open(&*parent).unwrap();
        remove(&opened, OsStr::new("tree")).unwrap();
        assert_eq!(all_names(&opened).unwrap(), ["outside"]);
        assert!(parent.join("outside/file").exists());
    }
}
