//! Copies a directory of an image, with owners, modes, times, extended attributes and links.
//!
//! Nobody can change the image or the destination during the copy, so paths are safe to use once
//! the source has been resolved within the image.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, umount2};
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, Timespec, Timestamps, XattrFlags,
};
use rustix::io::Errno;

use crate::images::layers;

/// The kernel's limit for the value of an extended attribute, and for the list of their names.
const XATTR_BYTES: usize = 64 << 10;

/// Copies `path` into the empty directory `target`. A path that the image lacks copies nothing.
pub(super) fn from_layers(layers: &[PathBuf], path: &Path, target: &Path) -> io::Result<()> {
    // The open directory keeps the layers mounted, so not even a crash later leaves a mount behind.
    layers::mount(layers, target)?;
    let root = File::open(target);
    umount2(target, MntFlags::MNT_DETACH)?;
    let root = root?;
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let source = match rustix::fs::openat2(&root, path, flags, Mode::empty(), resolve) {
        Err(Errno::NOENT) => return Ok(()),
        opened => opened?,
    };
    copy_tree(Path::new(&format!("/proc/self/fd/{}/.", source.as_raw_fd())), target)
}

fn copy_tree(source: &Path, target: &Path) -> io::Result<()> {
    let mut directories = vec![(source.to_owned(), target.to_owned())];
    let mut linked: BTreeMap<(u64, u64), PathBuf> = BTreeMap::new();
    let mut buffer = vec![0; 2 * XATTR_BYTES];
    while let Some((source, target)) = directories.pop() {
        for entry in fs::read_dir(&source)? {
            let entry = entry?;
            let from = entry.path();
            let to = target.join(entry.file_name());
            let metadata = entry.metadata()?;
            let inode = (metadata.dev(), metadata.ino());
            if metadata.is_dir() {
                fs::create_dir(&to)?;
                directories.push((from, to));
            } else if let Some(first) = linked.get(&inode) {
                fs::hard_link(first, &to)?;
            } else {
                copy_file(&from, &to, &metadata)?;
                copy_attributes(&from, &to, &metadata, &mut buffer)?;
                if metadata.nlink() > 1 {
                    linked.insert(inode, to);
                }
            }
        }
        // After the entries, whose creation changes the directory's time.
        copy_attributes(&source, &target, &fs::symlink_metadata(&source)?, &mut buffer)?;
    }
    Ok(())
}

fn copy_file(from: &Path, to: &Path, metadata: &Metadata) -> io::Result<()> {
    if metadata.is_symlink() {
        symlink(fs::read_link(from)?, to)
    } else if metadata.is_file() {
        io::copy(&mut File::open(from)?, &mut File::create_new(to)?).map(drop)
    } else {
        let kind = FileType::from_raw_mode(metadata.mode());
        Ok(rustix::fs::mknodat(CWD, to, kind, Mode::empty(), metadata.rdev())?)
    }
}

fn copy_attributes(from: &Path, to: &Path, of: &Metadata, buffer: &mut [u8]) -> io::Result<()> {
    // The owner comes first, because changing it clears setuid bits and capabilities.
    lchown(to, Some(of.uid()), Some(of.gid()))?;
    if !of.is_symlink() {
        fs::set_permissions(to, fs::Permissions::from_mode(of.mode()))?;
    }
    let (names, value) = buffer.split_at_mut(XATTR_BYTES);
    let n_bytes = match rustix::fs::llistxattr(from, &mut *names) {
        Err(Errno::NOTSUP) => 0,
        listed => listed?,
    };
    for name in names[..n_bytes].split(|byte| *byte == 0) {
        // The others belong to the machine, such as SELinux labels and overlayfs' own marks.
        if name == b"security.capability" || name.starts_with(b"user.") {
            let n_bytes = rustix::fs::lgetxattr(from, name, &mut *value)?;
            match rustix::fs::lsetxattr(to, name, &value[..n_bytes], XattrFlags::empty()) {
                Err(Errno::NOTSUP) => {}
                set => set?,
            }
        }
    }
    let modified = Timespec { tv_sec: of.mtime(), tv_nsec: of.mtime_nsec() };
    let times = Timestamps { last_access: modified, last_modification: modified };
    Ok(rustix::fs::utimensat(CWD, to, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}
