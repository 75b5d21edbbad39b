//! Reads a volume that pods may change meanwhile.
//!
//! Each step opens one name in an open directory and follows no symbolic link, so a pod cannot make
//! the agent read a file outside of the volume. `rustic_core`'s own reader works with paths, and
//! gives no such guarantee.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, Read};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustic_core::jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType};
use rustic_core::{ReadSource, ReadSourceEntry, RusticResult};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use serde_json::json;

use crate::backend::Failure;

/// The name of the volume's directory in a snapshot.
pub(crate) const ROOT: &str = "volume";
/// Each directory level takes a file descriptor in a backup, and a stack frame in a restore.
pub(crate) const MAX_DEPTH: usize = 256;
pub(crate) const MAX_FILES: u64 = 10_000_000;
/// The holes of sparse files count too, because they are read like data.
pub(crate) const MAX_VOLUME_BYTES: u64 = 4 << 40;
/// Leaves room below `PATH_MAX` for the directory that a restore writes to.
const MAX_PATH_BYTES: usize = 3500;
/// The kernel's limit for the value of an extended attribute, and for the list of their names.
const MAX_ATTRIBUTE_BYTES: usize = 64 << 10;
/// The extended attributes that are kept. Others, such as SELinux labels, describe where a file is
/// stored.
const KEPT_ATTRIBUTES: [&str; 3] = ["user.", "security.capability", "system.posix_acl_"];
/// A file that has changed this recently can change again and keep its times: within one tick of
/// the clock, or through a memory mapping whose pages have not been written back yet.
const UNSETTLED_S: i64 = 60;
/// The last second of the year 9998. Later times do not fit into restic's format.
const MAX_UNIX_S: i64 = 253_370_764_799;

/// The setuid, setgid and sticky bits of a mode, and the same bits in Go's `FileMode`, which restic
/// stores.
pub(crate) const SPECIAL_BITS: [(u32, u32); 3] =
    [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
const GO_DIRECTORY: u32 = 1 << 31;
const GO_SYMLINK: u32 = 1 << 27;
const GO_PIPE: u32 = 1 << 25;

pub(crate) fn is_kept_attribute(name: &str) -> bool {
    KEPT_ATTRIBUTES.iter().any(|start| name.starts_with(start))
}

/// A directory that is being backed up.
pub(crate) struct Source {
    root: Arc<File>,
    now: Timestamp,
    failure: Failure,
}

/// A summary of a directory's metadata. Two summaries are equal if nothing has changed between
/// them.
#[derive(PartialEq, Eq)]
pub(crate) struct Survey {
    pub(crate) size_bytes: u64,
    fingerprint: u64,
}

impl Source {
    /// Opens the directory `within` of a volume; the empty path is the volume itself.
    pub(crate) fn open(
        volume: &Path,
        within: &Path,
        now: Timestamp,
        failure: Failure,
    ) -> Result<Self> {
        let mut root =
            File::open(volume).with_context(|| format!("cannot open {}", volume.display()))?;
        for component in within.components().filter(|it| *it != Component::CurDir) {
            let Component::Normal(name) = component else {
                bail!("{within:?} must be a relative path without `..`");
            };
            root = open_at(&root, name, OFlags::DIRECTORY)
                .with_context(|| format!("{within:?} is not a directory of the volume"))?;
        }
        let root = Arc::new(root);
        Ok(Self { root, now, failure })
    }

    pub(crate) fn survey(&self) -> Result<Survey> {
        let mut walk = self.walk();
        let mut hasher = DefaultHasher::new();
        while let Some(Found { path, metadata, .. }) = walk.advance()? {
            let changed = (metadata.ctime(), metadata.ctime_nsec());
            (path, metadata.ino(), metadata.len(), changed).hash(&mut hasher);
        }
        Ok(Survey { size_bytes: walk.size_bytes, fingerprint: hasher.finish() })
    }

    fn walk(&self) -> Walk {
        Walk {
            root: Some(self.root.clone()),
            levels: Vec::new(),
            n_files: 0,
            size_bytes: 0,
            now: self.now,
            failure: self.failure.clone(),
        }
    }
}

impl ReadSource for Source {
    type Open = Content;
    type Iter = std::iter::Fuse<Walk>;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Self::Iter {
        self.walk().fuse()
    }
}

/// Visits a directory depth first and in the order of names, as restic's trees require.
pub(crate) struct Walk {
    /// `None` once the root has been visited.
    root: Option<Arc<File>>,
    levels: Vec<Level>,
    n_files: u64,
    size_bytes: u64,
    now: Timestamp,
    failure: Failure,
}

struct Level {
    dir: Arc<File>,
    path: PathBuf,
    names: std::vec::IntoIter<OsString>,
}

struct Found {
    /// The path in the snapshot.
    path: PathBuf,
    handle: Arc<File>,
    metadata: fs::Metadata,
}

impl Walk {
    fn advance(&mut self) -> Result<Option<Found>> {
        if let Some(root) = self.root.take() {
            return self.visit(Path::new("/").join(ROOT), root).map(Some);
        }
        while let Some(level) = self.levels.last_mut() {
            self.failure.check()?;
            let Some(name) = level.names.next() else {
                self.levels.pop();
                continue;
            };
            let path = level.path.join(&name);
            match open_at(&level.dir, &name, OFlags::empty()) {
                Ok(handle) => return self.visit(path, Arc::new(handle)).map(Some),
                // A pod has removed the entry since the directory was read.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error).with_context(|| unreadable(&path)),
            }
        }
        Ok(None)
    }

    fn visit(&mut self, path: PathBuf, handle: Arc<File>) -> Result<Found> {
        let metadata = handle.metadata().with_context(|| unreadable(&path))?;
        self.n_files += 1;
        if metadata.is_file() {
            self.size_bytes += metadata.len();
        }
        ensure!(
            self.n_files <= MAX_FILES && self.size_bytes <= MAX_VOLUME_BYTES,
            "the volume has more than {MAX_FILES} files or {} TiB",
            MAX_VOLUME_BYTES >> 40
        );
        ensure!(
            self.levels.len() <= MAX_DEPTH && path.as_os_str().len() <= MAX_PATH_BYTES,
            "a path has more than {MAX_DEPTH} levels or {MAX_PATH_BYTES} bytes: {path:?}"
        );
        if metadata.is_dir() {
            let names = sorted_names(&handle).with_context(|| unreadable(&path))?;
            self.levels.push(Level {
                dir: handle.clone(),
                path: path.clone(),
                names: names.into_iter(),
            });
        }
        Ok(Found { path, handle, metadata })
    }

    fn next_entry(&mut self) -> Result<Option<ReadSourceEntry<Content>>> {
        while let Some(found) = self.advance()? {
            let node = found.node(self.now);
            if let Some(node) = node.with_context(|| unreadable(&found.path))? {
                let path = found.path.clone();
                let open = node.is_file().then(|| Content {
                    found,
                    opened: None,
                    failure: self.failure.clone(),
                });
                return Ok(Some(ReadSourceEntry { path, node, open }));
            }
        }
        Ok(None)
    }
}

impl Iterator for Walk {
    type Item = RusticResult<ReadSourceEntry<Content>>;

    fn next(&mut self) -> Option<Self::Item> {
        let entry = self.next_entry();
        entry.inspect_err(|error| self.failure.set(error)).ok()?.map(Ok)
    }
}

impl Found {
    /// `None` for devices and sockets, which are left out.
    fn node(&self, now: Timestamp) -> Result<Option<Node>> {
        let found = &self.metadata;
        let kind = self.metadata.file_type();
        let (node_type, mut mode) = if kind.is_file() {
            (NodeType::File, 0)
        } else if kind.is_dir() {
            (NodeType::Dir, GO_DIRECTORY)
        } else if kind.is_symlink() {
            let target = rustix::fs::readlinkat(&*self.handle, "", Vec::new())?;
            let target = Path::new(OsStr::from_bytes(target.as_bytes()));
            (NodeType::from_link(target), GO_SYMLINK)
        } else if kind.is_fifo() {
            (NodeType::Fifo, GO_PIPE)
        } else {
            return Ok(None);
        };
        mode |= found.mode() & 0o777;
        for (bit, go_bit) in SPECIAL_BITS {
            if found.mode() & bit != 0 {
                mode |= go_bit;
            }
        }
        let modified = timestamp(found.mtime(), found.mtime_nsec())?;
        // The next backup skips a file whose times have not changed. So a recently changed file is
        // recorded with a wrong ctime, which makes the next backup read it again.
        let changed = if found.ctime() > now.as_second() - UNSETTLED_S {
            now
        } else {
            timestamp(found.ctime(), found.ctime_nsec())?
        };
        let has_links = kind.is_file() && found.nlink() > 1;
        let mut metadata = Metadata {
            mode: Some(mode),
            mtime: Some(modified),
            atime: Some(modified),
            ctime: Some(changed),
            uid: Some(found.uid()),
            gid: Some(found.gid()),
            inode: found.ino(),
            device_id: if has_links { found.dev() } else { 0 },
            size: if kind.is_file() { found.len() } else { 0 },
            links: if kind.is_dir() { 0 } else { found.nlink() },
            ..Metadata::default()
        };
        if kind.is_file() || kind.is_dir() {
            // `rustic_core` does not export the type of an attribute.
            metadata.extended_attributes =
                serde_json::from_value(attributes(&self.handle)?.into())?;
        }
        let name = self.path.file_name().context("the path has no name")?;
        Ok(Some(Node::new_node(name, node_type, metadata)))
    }
}

/// The bytes of a regular file, up to the size at which it was found. The file is only opened if it
/// is read.
pub(crate) struct Content {
    found: Found,
    opened: Option<io::Take<File>>,
    failure: Failure,
}

impl Content {
    fn try_read(&mut self, buffer: &mut [u8]) -> Result<usize> {
        self.failure.check()?;
        let file = match &mut self.opened {
            Some(file) => file,
            unopened => {
                let file = File::open(path_of(&self.found.handle))?;
                unopened.insert(file.take(self.found.metadata.len()))
            }
        };
        Ok(file.read(buffer)?)
    }
}

impl Read for Content {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.try_read(buffer).map_err(|error| {
            self.failure.set(&error.context(unreadable(&self.found.path)));
            io::ErrorKind::Other.into()
        })
    }
}

fn unreadable(path: &Path) -> String {
    format!("cannot read {path:?}")
}

/// Returns an `O_PATH` handle, because really opening a device or a pipe would have side effects.
fn open_at(dir: &File, name: &OsStr, flags: OFlags) -> io::Result<File> {
    let flags = flags | OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(dir, name, flags, Mode::empty())?.into())
}

/// A path that leads to the handle's file, even if the file has been moved.
fn path_of(handle: &File) -> String {
    format!("/proc/self/fd/{}", handle.as_raw_fd())
}

fn sorted_names(dir: &File) -> io::Result<Vec<OsString>> {
    let mut names = fs::read_dir(path_of(dir))?
        .take(MAX_FILES as usize)
        .map(|entry| Ok(entry?.file_name()))
        .collect::<io::Result<Vec<_>>>()?;
    names.sort();
    // A name that is removed and created again meanwhile can be listed twice.
    names.dedup();
    Ok(names)
}

fn attributes(handle: &File) -> io::Result<Vec<serde_json::Value>> {
    let path = path_of(handle);
    let mut attributes = Vec::new();
    if let Ok(0) | Err(Errno::NOTSUP) = rustix::fs::listxattr_query(&path) {
        return Ok(attributes);
    }
    let mut names = vec![0; MAX_ATTRIBUTE_BYTES];
    let mut value = vec![0; MAX_ATTRIBUTE_BYTES];
    let length = rustix::fs::listxattr(&path, &mut names[..])?;
    let kept = names[..length]
        .split(|byte| *byte == 0)
        .filter_map(|name| str::from_utf8(name).ok())
        .filter(|name| is_kept_attribute(name));
    for name in kept {
        let length = match rustix::fs::getxattr(&path, name, &mut value[..]) {
            Err(Errno::NODATA) => continue,
            length => length?,
        };
        attributes.push(json!({"name": name, "value": STANDARD.encode(&value[..length])}));
    }
    Ok(attributes)
}

fn timestamp(unix_s: i64, nanoseconds: i64) -> Result<Timestamp> {
    let unix_s = unix_s.clamp(i32::MIN.into(), MAX_UNIX_S);
    Ok(Timestamp::new(unix_s, nanoseconds.try_into()?)?)
}
