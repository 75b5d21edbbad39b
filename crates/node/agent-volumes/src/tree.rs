//! Measures and removes directory trees. Pods write these trees, so their content cannot be
//! trusted.
//!
//! Each step acts on one name in an open directory and follows no symbolic link. Removal does not
//! use `fs::remove_dir_all`, because that takes a stack frame and a file descriptor for each level,
//! and a pod can create any number of levels.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fmt, io};

use kontiki_agent_core::node_pressure::quantity;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat, renameat};
use nix::sys::stat::{Mode, fstatat};
use nix::unistd::{UnlinkatFlags, unlinkat};

/// How deeply a removal descends. Deeper directories are moved to the top of the tree, and removed
/// by the next pass.
const MAX_DEPTH: usize = 64;
/// How deeply a measurement descends. A backup has the same limit.
const MAX_MEASURED_DEPTH: usize = 256;
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// The disk usage of a directory tree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TreeUsage {
    pub bytes: u64,
    /// Includes directories and links.
    pub n_files: u64,
    /// The latest modification of a regular file, in Unix seconds; 0 if there is none.
    pub modified_s: i64,
    /// Whether the tree has more files or levels than were counted.
    pub is_truncated: bool,
}

impl fmt::Display for TreeUsage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_truncated {
            return f.write_str("too many files or nested directories to be measured");
        }
        write!(f, "{} (files: {})", quantity(self.bytes), self.n_files)
    }
}

/// Measures the files below a directory, without entering other file systems. A file with several
/// hard links counts once, and a file that is removed during the measurement is skipped.
pub fn usage(dir: &Path, max_files: u64) -> TreeUsage {
    let mut usage = TreeUsage::default();
    let (Ok(top), Ok(device)) = (File::open(dir), dir.metadata().map(|it| it.dev())) else {
        return usage;
    };
    let with_entries = |dir: File| entries(&dir).map(|entries| (entries, dir));
    let mut open = Vec::from_iter(with_entries(top));
    let mut linked = BTreeSet::new();
    let mut n_entries = 0;
    loop {
        let depth = open.len();
        let Some((entries, dir)) = open.last_mut() else {
            return usage;
        };
        let Some(Ok(entry)) = entries.next() else {
            open.pop();
            continue;
        };
        n_entries += 1;
        if n_entries > max_files {
            return TreeUsage { is_truncated: true, ..usage };
        }
        let Ok(found) = entry.metadata() else {
            continue;
        };
        let has_links = !found.is_dir() && found.nlink() > 1;
        if found.dev() != device || (has_links && !linked.insert(found.ino())) {
            continue;
        }
        usage.bytes += found.blocks() * BLOCK_BYTES;
        usage.n_files += 1;
        if found.is_file() {
            usage.modified_s = usage.modified_s.max(found.mtime());
        } else if found.is_dir() && depth > MAX_MEASURED_DEPTH {
            usage.is_truncated = true;
        } else if found.is_dir() {
            let child = open_dir(dir, &entry.file_name()).and_then(with_entries);
            open.extend(child);
        }
    }
}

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

/// Removes an entry unless it is a directory. Returns whether it is a directory.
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

fn entries(dir: &File) -> io::Result<fs::ReadDir> {
    fs::read_dir(format!("/proc/self/fd/{}", dir.as_raw_fd()))
}

pub fn names(dir: &File) -> io::Result<impl Iterator<Item = io::Result<OsString>> + use<>> {
    Ok(entries(dir)?.map(|entry| entry.map(|entry| entry.file_name())))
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

    #[test]
    fn long_paths_hide_no_files_and_exceeded_limits_are_reported() {
        let top = TempDir::new();
        let name = "d".repeat(200);
        let mut deepest = File::open(&*top).unwrap();
        for _ in 0..MAX_MEASURED_DEPTH {
            mkdirat(&deepest, name.as_str(), Mode::S_IRWXU).unwrap();
            deepest = open_dir(&deepest, OsStr::new(&name)).unwrap();
        }
        let found = usage(&top, 1000);
        assert_eq!((found.n_files, found.is_truncated), (MAX_MEASURED_DEPTH as u64, false));
        assert!(usage(&top, 10).is_truncated);
        mkdirat(&deepest, "d", Mode::S_IRWXU).unwrap();
        assert!(usage(&top, 1000).is_truncated);
    }
}
