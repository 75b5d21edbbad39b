//! Looks after containerd's store of images and containers in `root/`. Checks whether the store is
//! usable, replaces it when it is damaged, and reserves the disk space that containerd needs to
//! start.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use nix::sys::statfs::{NFS_SUPER_MAGIC, OVERLAYFS_SUPER_MAGIC, statfs};
use rustix::fs::{FallocateFlags, fallocate, statvfs};

use crate::error::{Error, cannot};
use crate::paths::{self, Paths};

const SNAPSHOTS: &str = "io.containerd.snapshotter.v1.overlayfs/snapshots";
const METADATA: &str = "io.containerd.metadata.v1.bolt/meta.db";
const DATABASES: [&str; 2] = [METADATA, "io.containerd.snapshotter.v1.overlayfs/metadata.db"];
/// The directory into which a damaged store is moved. Only the latest one is kept. It is inside
/// `root/`, because `root/` may be a separate disk.
const DAMAGED: &str = "damaged";
/// The name of `DAMAGED` while the store is being moved into it.
const INCOMPLETE: &str = "damaged.new";
/// A file that reserves disk space. It is deleted to let containerd start on a full disk.
const RESERVE: &str = "reserve";
const RESERVE_BYTES: u64 = 4 << 20;
const MAX_SEARCHED_BYTES: u64 = 256 << 20;
/// A bbolt database begins with two header pages, of one of these sizes.
const PAGE_SIZES: [u64; 3] = [4 << 10, 16 << 10, 64 << 10];

/// Fails if the store is on a file system that cannot hold the writable layer of an overlay mount.
pub(crate) fn check_file_system(paths: &Paths) -> Result<(), Error> {
    let kind = match statfs(&paths.root()).or_else(|_| statfs(&paths.directory)) {
        Ok(found) if found.filesystem_type() == OVERLAYFS_SUPER_MAGIC => "overlayfs",
        Ok(found) if found.filesystem_type() == NFS_SUPER_MAGIC => "NFS",
        _ => return Ok(()),
    };
    Err(Error::FileSystem { path: paths.root(), kind })
}

/// Checks the store's files for damage, and describes what it finds. containerd must not be
/// running. This check is needed because containerd starts despite some kinds of damage, and then
/// fails every container.
pub(crate) fn find_damage(paths: &Paths) -> Option<String> {
    let root = paths.root();
    if root.join(INCOMPLETE).exists() {
        return Some("an earlier repair was interrupted".to_owned());
    }
    let has_snapshots = !paths::list(&root.join(SNAPSHOTS)).is_empty();
    DATABASES.iter().find_map(|name| {
        let path = root.join(name);
        let problem = match path.metadata().map(|it| it.len()) {
            Err(error) if error.kind() == ErrorKind::NotFound && has_snapshots => "is missing",
            Ok(0) if has_snapshots => "is empty",
            // An I/O error does not count as damage. It may be temporary, and says nothing about
            // the file's contents.
            Ok(1..) if has_valid_header(&path).is_ok_and(|it| !it) => "has no valid header",
            _ => return None,
        };
        Some(format!("{} {problem}", path.display()))
    })
}

/// Whether a bbolt database has a valid header. A header has 56 bytes at offset 16 of its page,
/// followed by their FNV-1a hash.
fn has_valid_header(database: &Path) -> io::Result<bool> {
    let file = File::open(database)?;
    if file.metadata()?.len() < 2 * PAGE_SIZES[0] {
        return Ok(false);
    }
    for page in [0].into_iter().chain(PAGE_SIZES) {
        let mut header = [0; 64];
        match file.read_exact_at(&mut header, page + 16) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => break,
            read => read?,
        }
        let (fields, checksum) = header.split_at(56);
        let hash = fields.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
        });
        if checksum == hash.to_ne_bytes() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the network `namespaces` that belong to sandboxes of this store. The database may be
/// damaged, so this searches its raw bytes for each path. The paths are random, so they do not
/// match by accident.
pub(crate) fn own_network_namespaces(paths: &Paths, mut namespaces: Vec<PathBuf>) -> Vec<PathBuf> {
    let mut bytes = Vec::new();
    if let Ok(file) = File::open(paths.root().join(METADATA)) {
        // After an error, the part that could be read is searched.
        let _ = file.take(MAX_SEARCHED_BYTES).read_to_end(&mut bytes);
    }
    namespaces.retain(|path| {
        let field = format!(r#"}},"NetNSPath":"{}""#, path.display());
        memchr::memmem::find(&bytes, field.as_bytes()).is_some()
    });
    namespaces
}

/// Moves the store aside, and returns the directory that now contains it. No container may be
/// running.
///
/// The old store keeps the blobs of images, which may exist nowhere else. The unpacked layers are
/// deleted, so that the disk has room for the same images again.
pub(crate) fn set_aside(paths: &Paths) -> Result<PathBuf, Error> {
    let root = paths.root();
    let incomplete = root.join(INCOMPLETE);
    let damaged = root.join(DAMAGED);
    paths::remove(&damaged)?;
    fs::create_dir_all(&incomplete).map_err(cannot("create", &incomplete))?;
    paths::remove(&root.join(SNAPSHOTS))?;
    for path in paths::list(&root) {
        let name = path.file_name().unwrap_or_default();
        if name.as_encoded_bytes().starts_with(b"io.containerd.") {
            fs::rename(&path, incomplete.join(name)).map_err(cannot("move", &path))?;
        }
    }
    fs::rename(&incomplete, &damaged).map_err(cannot("move", &incomplete))?;
    Ok(damaged)
}

fn has_less_than(paths: &Paths, bytes: u64) -> bool {
    statvfs(paths.root()).is_ok_and(|it| {
        it.f_bfree.saturating_mul(it.f_frsize) < bytes || it.f_files > 0 && it.f_ffree == 0
    })
}

pub(crate) fn is_full(paths: &Paths) -> bool {
    has_less_than(paths, RESERVE_BYTES)
}

/// Frees the reserved disk space, so that containerd can start safely on a full disk. At startup,
/// containerd rewrites the status file of each container, and forgets the container if that write
/// fails.
pub(crate) fn release_reserve(paths: &Paths) -> Result<(), Error> {
    paths::remove(&paths.root().join(RESERVE))
}

/// Reserves disk space again if the disk has enough room. Returns whether there was enough room.
pub(crate) fn restore_reserve(paths: &Paths) -> bool {
    if has_less_than(paths, 4 * RESERVE_BYTES) {
        return false;
    }
    if let Ok(file) = File::create_new(paths.root().join(RESERVE))
        && let Err(error) = fallocate(file, FallocateFlags::empty(), 0, RESERVE_BYTES)
    {
        tracing::debug!(%error, "failed to reserve disk space for containerd");
    }
    true
}
