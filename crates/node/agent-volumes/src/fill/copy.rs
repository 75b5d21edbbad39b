//! Copies a private directory into a volume that pods may change meanwhile.
//!
//! Each step acts on one name in an open directory and follows no symbolic link, so nothing outside
//! of the volume is written. The files go into a hidden directory of the volume, which is renamed
//! once it is complete; then its entries move up. So after a failure or a crash, the next attempt
//! either starts over or finishes the move.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, open, openat, renameat};
use nix::sys::stat::{Mode, UtimensatFlags, futimens, mkdirat, utimensat};
use nix::sys::time::TimeSpec;
use nix::unistd::{Gid, Uid, fchownat, linkat, symlinkat};

use super::attributes;
use crate::sub_path::open_plain;
use crate::tree::{all_names, exists, names, open_dir, remove};

/// The name prefix of an incomplete copy. A volume on a file server can contain several such
/// copies.
const INCOMPLETE: &str = ".kontiki-fill-";
/// The name of a complete copy.
const COMPLETE: &str = ".kontiki-filled";
/// How deeply directories may be nested. Each level takes stack and a file descriptor.
const MAX_DEPTH: usize = 128;

pub struct EmptyVolume {
    root: File,
    /// The name of this fill's incomplete copy.
    own: OsString,
}

impl EmptyVolume {
    /// Opens a volume, and cleans up after an interrupted fill. `None` unless it is an empty
    /// directory that the agent may read.
    pub fn open(path: &Path, id: &str) -> io::Result<Option<Self>> {
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        let root = match open(path, flags, Mode::empty()) {
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::EACCES) => return Ok(None),
            root => File::from(root?),
        };
        let own = OsString::from(format!("{INCOMPLETE}{id}"));
        if exists(&root, &own) {
            remove(&root, &own)?;
        }
        let other = names(&root)?.find(|name| !name.as_ref().is_ok_and(|it| is_incomplete(it)));
        if other.transpose()?.is_none() {
            return Ok(Some(Self { root, own }));
        }
        if exists(&root, OsStr::new(COMPLETE)) {
            move_up(&root)?;
        }
        Ok(None)
    }

    /// Gives the private directory the volume's owner and mode, so that the volume keeps them if
    /// the image lacks the path.
    pub fn copy_owner_and_mode_to(&self, stage: &Path) -> io::Result<()> {
        set_access(&File::open(stage)?, &self.root.metadata()?)
    }

    /// Copies the private directory with its owners, modes, times, links and extended attributes.
    /// Devices, pipes and sockets are left out.
    pub fn fill(&self, stage: &Path) -> io::Result<()> {
        let found = fs::metadata(stage)?;
        if fs::read_dir(stage)?.next().is_none() {
            return set_access(&self.root, &found);
        }
        if let Err(error) = self.write(stage, &found) {
            // If the removal fails too, the next attempt repeats it.
            let _ = remove(&self.root, &self.own);
            return Err(error);
        }
        move_up(&self.root)?;
        set_times(&self.root, &found)
    }

    fn write(&self, stage: &Path, found: &Metadata) -> io::Result<()> {
        let top = create_dir(&self.root, &self.own)?;
        let mut copier = Copier { stage, top: &top, linked: BTreeMap::new() };
        copier.directory(Path::new("."), &top, 0)?;
        set_access(&self.root, found)?;
        Ok(renameat(&self.root, self.own.as_os_str(), &self.root, COMPLETE)?)
    }
}

struct Copier<'a> {
    stage: &'a Path,
    top: &'a File,
    /// The directory and name of the first copy of each inode that has hard links.
    linked: BTreeMap<u64, (PathBuf, OsString)>,
}

impl Copier<'_> {
    fn directory(&mut self, within: &Path, to: &File, depth: usize) -> io::Result<()> {
        for entry in fs::read_dir(self.stage.join(within))? {
            let entry = entry?;
            let name = entry.file_name();
            let found = entry.metadata()?;
            let name = name.as_os_str();
            if found.is_dir() {
                check_depth(depth + 1)?;
                let made = create_dir(to, name)?;
                self.directory(&within.join(name), &made, depth + 1)?;
                set_access(&made, &found)?;
                attributes::copy(&File::open(entry.path())?, &made)?;
                set_times(&made, &found)?;
            } else if found.is_symlink() {
                copy_link(&entry.path(), &found, to, name)?;
            } else if let Some((dir, first)) = self.linked.get(&found.ino()) {
                let dir = open_plain(self.top, dir, OFlag::O_RDONLY | OFlag::O_DIRECTORY)?;
                linkat(&dir, first.as_os_str(), to, name, AtFlags::empty())?;
            } else if found.is_file() {
                copy_file(&entry.path(), &found, to, name)?;
                if found.nlink() > 1 {
                    self.linked.insert(found.ino(), (within.to_owned(), name.to_owned()));
                }
            }
        }
        Ok(())
    }
}

fn copy_file(from: &Path, found: &Metadata, to: &File, name: &OsStr) -> io::Result<()> {
    let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW;
    let mode = Mode::S_IRUSR | Mode::S_IWUSR;
    let mut made = File::from(openat(to, name, flags | OFlag::O_CLOEXEC, mode)?);
    let mut from = File::open(from)?;
    io::copy(&mut from, &mut made)?;
    set_access(&made, found)?;
    // Attributes are copied after the content and the owner, because a change of either clears file
    // capabilities.
    attributes::copy(&from, &made)?;
    set_times(&made, found)
}

fn copy_link(from: &Path, found: &Metadata, to: &File, name: &OsStr) -> io::Result<()> {
    symlinkat(fs::read_link(from)?.as_path(), to, name)?;
    let user = Uid::from_raw(found.uid());
    let group = Gid::from_raw(found.gid());
    fchownat(to, name, Some(user), Some(group), AtFlags::AT_SYMLINK_NOFOLLOW)?;
    let (accessed, modified) = times(found);
    Ok(utimensat(to, name, &accessed, &modified, UtimensatFlags::NoFollowSymlink)?)
}

/// Sets the owner and the mode, but only where they differ, because a file server may refuse any
/// change.
fn set_access(file: &File, wanted: &Metadata) -> io::Result<()> {
    let found = file.metadata()?;
    // The owner is set first, because changing it clears the setuid bit.
    if (found.uid(), found.gid()) != (wanted.uid(), wanted.gid()) {
        fchown(file, Some(wanted.uid()), Some(wanted.gid()))?;
    }
    if found.mode() != wanted.mode() {
        file.set_permissions(wanted.permissions())?;
    }
    Ok(())
}

fn times(found: &Metadata) -> (TimeSpec, TimeSpec) {
    (
        TimeSpec::new(found.atime(), found.atime_nsec()),
        TimeSpec::new(found.mtime(), found.mtime_nsec()),
    )
}

fn set_times(file: &File, wanted: &Metadata) -> io::Result<()> {
    let (accessed, modified) = times(wanted);
    Ok(futimens(file, &accessed, &modified)?)
}

/// Moves the entries of the complete copy into the volume, and removes all copies. Entries that a
/// pod has created meanwhile are not replaced.
fn move_up(root: &File) -> io::Result<()> {
    let complete = open_dir(root, OsStr::new(COMPLETE))?;
    for name in all_names(&complete)? {
        if !exists(root, &name) {
            renameat(&complete, name.as_os_str(), root, name.as_os_str())?;
        }
    }
    for name in all_names(root)?.iter().filter(|name| is_incomplete(name)) {
        remove(root, name)?;
    }
    remove(root, OsStr::new(COMPLETE))
}

fn check_depth(depth: usize) -> io::Result<()> {
    if depth > MAX_DEPTH {
        let text = format!("directories are nested more than {MAX_DEPTH} deep");
        return Err(io::Error::new(ErrorKind::InvalidData, text));
    }
    Ok(())
}

fn is_incomplete(name: &OsStr) -> bool {
    name.as_encoded_bytes().starts_with(INCOMPLETE.as_bytes())
}

fn create_dir(dir: &File, name: &OsStr) -> io::Result<File> {
    mkdirat(dir, name, Mode::S_IRWXU)?;
    open_dir(dir, name)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;
    use crate::testing::TempDir;

    /// A private directory with the file `sub/file`, and an empty volume.
    fn directories(dir: &TempDir) -> (PathBuf, PathBuf) {
        let stage = dir.join("stage");
        let volume = dir.join("volume");
        fs::create_dir_all(stage.join("sub")).unwrap();
        fs::write(stage.join("sub/file"), "x").unwrap();
        fs::create_dir(&volume).unwrap();
        (stage, volume)
    }

    fn opened(volume: &Path) -> Option<EmptyVolume> {
        EmptyVolume::open(volume, "id").unwrap()
    }

    fn listed(dir: &Path) -> Vec<OsString> {
        let mut found = all_names(&File::open(dir).unwrap()).unwrap();
        found.sort();
        found
    }

    #[test]
    fn modes_times_and_links_are_kept() {
        let dir = TempDir::new();
        let (stage, volume) = directories(&dir);
        let file = File::open(stage.join("sub/file")).unwrap();
        file.set_permissions(fs::Permissions::from_mode(0o751)).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        fs::hard_link(stage.join("sub/file"), stage.join("same")).unwrap();
        symlink("../missing", stage.join("link")).unwrap();
        nix::unistd::mkfifo(&stage.join("pipe"), Mode::S_IRWXU).unwrap();
        fs::set_permissions(&stage, fs::Permissions::from_mode(0o710)).unwrap();
        opened(&volume).unwrap().fill(&stage).unwrap();
        assert_eq!(listed(&volume), ["link", "same", "sub"]);
        let found = fs::metadata(volume.join("sub/file")).unwrap();
        assert_eq!((found.mode() & 0o7777, found.mtime()), (0o751, 0));
        assert_eq!((found.nlink(), found.len()), (2, 1));
        assert_eq!(fs::read_link(volume.join("link")).unwrap(), Path::new("../missing"));
        assert_eq!(fs::metadata(&volume).unwrap().mode() & 0o777, 0o710);
        assert!(opened(&volume).is_none());
    }

    #[test]
    fn links_in_the_volume_are_not_followed() {
        for name in ["sub", ".kontiki-fill-id", COMPLETE] {
            let dir = TempDir::new();
            let (stage, volume) = directories(&dir);
            let outside = dir.join("outside");
            fs::create_dir(&outside).unwrap();
            fs::write(outside.join("kept"), "x").unwrap();
            let empty = opened(&volume).unwrap();
            symlink(&outside, volume.join(name)).unwrap();
            assert_eq!(empty.fill(&stage).is_ok(), name == "sub", "{name}");
            assert_eq!(EmptyVolume::open(&volume, "id").is_err(), name == COMPLETE);
            assert_eq!(listed(&outside), ["kept"], "{name}");
        }
    }

    #[test]
    fn a_failed_fill_leaves_the_volume_empty() {
        let dir = TempDir::new();
        let (stage, volume) = directories(&dir);
        fs::create_dir_all(stage.join("d/".repeat(MAX_DEPTH + 1))).unwrap();
        let error = opened(&volume).unwrap().fill(&stage).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData);
        assert!(listed(&volume).is_empty());
    }

    #[test]
    fn an_interrupted_fill_starts_over_or_is_finished() {
        let dir = TempDir::new();
        let (stage, volume) = directories(&dir);
        fs::create_dir_all(volume.join(".kontiki-fill-id/half")).unwrap();
        fs::create_dir_all(volume.join(".kontiki-fill-other/half")).unwrap();
        opened(&volume).unwrap().fill(&stage).unwrap();
        assert_eq!(listed(&volume), ["sub"]);
        fs::create_dir_all(volume.join(COMPLETE).join("rest")).unwrap();
        assert!(opened(&volume).is_none());
        assert_eq!(listed(&volume), ["rest", "sub"]);
    }
}
