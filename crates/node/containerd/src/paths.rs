//! The paths of a node's containerd, and file operations that the whole crate uses.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_io::atomic_file::{self, Durability, Mode};

use crate::error::{Error, cannot};

const DIRECTORY: &str = "containerd";
pub(crate) const ID: &str = "id";
/// containerd keeps everything that belongs to CRI in this namespace.
pub(crate) const CRI_NAMESPACE: &str = "k8s.io";
const TASKS: &str = "io.containerd.runtime.v2.task";
const ID_DIGITS: usize = 16;
/// The directory below `/run` that has a subdirectory for each node.
const NODES: &str = "kontiki/containerd";
/// The mode that lets all users traverse a directory. Root in a user namespace is an ordinary user
/// on the host, and must reach the container's root file system below `state/`.
const SEARCHABLE: u32 = 0o711;

#[derive(Debug, Clone)]
pub(crate) struct Paths {
    /// The real path of containerd's directory in the data directory.
    pub directory: PathBuf,
    /// The node's directory in `/run`.
    pub run: PathBuf,
}

impl Paths {
    pub fn create(data_dir: &Path, run_dir: &Path) -> Result<Self, Error> {
        if let Some(paths) = Self::find(data_dir, run_dir)? {
            return Ok(paths);
        }
        let directory = data_dir.join(DIRECTORY);
        // Refuse a directory with unknown files, because a purge deletes all of it. The exceptions
        // allow for a disk that an administrator has mounted there.
        let is_expected =
            |path: &PathBuf| ["root", "lost+found", "id.new"].iter().any(|it| path.ends_with(it));
        if !list(&directory).iter().all(is_expected) {
            let reason = "the directory contains other files. Move them away, or choose another \
                          data directory.";
            return Err(cannot("use", &directory)(io::Error::other(reason)));
        }
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&directory);
        created.map_err(cannot("create", &directory))?;
        let id = format!("{:0ID_DIGITS$x}", SystemRandom.bits());
        write(&directory.join(ID), &id)?;
        Self::with_id(&directory, run_dir, &id)
    }

    pub fn find(data_dir: &Path, run_dir: &Path) -> Result<Option<Self>, Error> {
        let directory = data_dir.join(DIRECTORY);
        let path = directory.join(ID);
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.map_err(cannot("read", &path))?,
        };
        // Validate the id, because it becomes part of a path that a cleanup deletes.
        let id = text.trim();
        if id.len() != ID_DIGITS || hex::decode(id).is_err() {
            let reason = format!("expected {ID_DIGITS} hexadecimal digits");
            return Err(cannot("use", &path)(io::Error::other(reason)));
        }
        Self::with_id(&directory, run_dir, id).map(Some)
    }

    fn with_id(directory: &Path, run_dir: &Path, id: &str) -> Result<Self, Error> {
        let directory = directory.canonicalize().map_err(cannot("read", directory))?;
        Ok(Self { directory, run: run_dir.join(NODES).join(id) })
    }

    pub fn create_run(&self) -> Result<(), Error> {
        let create = || {
            DirBuilder::new().recursive(true).mode(SEARCHABLE).create(&self.run)?;
            for dir in self.run_and_parents() {
                // The umask may have removed bits.
                let mode = dir.metadata()?.permissions().mode();
                fs::set_permissions(dir, Permissions::from_mode(mode | SEARCHABLE))?;
            }
            Ok(())
        };
        create().map_err(cannot("create", &self.run))
    }

    /// The node's directory in `/run`, followed by its parents below `/run`.
    pub fn run_and_parents(&self) -> impl Iterator<Item = &Path> {
        self.run.ancestors().take(Path::new(NODES).components().count() + 1)
    }

    pub fn programs(&self) -> PathBuf {
        self.directory.join("programs")
    }

    pub fn current(&self) -> PathBuf {
        self.directory.join("current")
    }

    pub fn root(&self) -> PathBuf {
        self.directory.join("root")
    }

    pub fn log(&self) -> PathBuf {
        self.directory.join("containerd.log")
    }

    /// A symbolic link to the socket, for users of `ctr`.
    pub fn socket_link(&self) -> PathBuf {
        self.directory.join("containerd.sock")
    }

    pub fn socket(&self) -> PathBuf {
        self.run.join("containerd.sock")
    }

    pub fn config(&self) -> PathBuf {
        self.run.join("config.toml")
    }

    pub fn base_spec(&self) -> PathBuf {
        self.run.join("base-spec.json")
    }

    pub fn pid(&self) -> PathBuf {
        self.run.join("containerd.pid")
    }

    /// The file with a hash of the config, environment and CAs of the running containerd.
    pub fn fingerprint(&self) -> PathBuf {
        self.run.join("fingerprint")
    }

    /// The merged drop-in files with which containerd last worked.
    pub fn accepted_drop_ins(&self) -> PathBuf {
        self.directory.join("accepted.toml")
    }

    /// The file that says why the drop-in files, or some of their keys, are not in effect. It is
    /// absent if there is no problem.
    pub fn config_problem(&self) -> PathBuf {
        self.run.join("config-problem")
    }

    /// The file that lists the config keys that the running containerd does not know.
    pub fn ignored_keys(&self) -> PathBuf {
        self.run.join("ignored-keys")
    }

    /// Exists if the running containerd was started on a full disk.
    pub fn full_disk_marker(&self) -> PathBuf {
        self.run.join("started-on-full-disk")
    }

    pub fn state(&self) -> PathBuf {
        self.run.join("state")
    }

    /// The directory in which the OCI runtime of a handler keeps its state.
    pub fn handler_root(&self, handler: &str) -> PathBuf {
        self.run.join(handler)
    }

    /// The directory with the bundles of pods' containers.
    pub fn cri_bundles(&self) -> PathBuf {
        self.state().join(TASKS).join(CRI_NAMESPACE)
    }

    /// The bundles of the containers that have a shim, `state/…/NAMESPACE/ID`.
    pub fn bundles(&self) -> Vec<PathBuf> {
        let namespaces = list(&self.state().join(TASKS));
        namespaces.iter().flat_map(|namespace| list(namespace)).collect()
    }
}

/// The entries of a directory; none if it does not exist.
pub(crate) fn list(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// Replaces a file atomically.
pub(crate) fn write(path: &Path, text: &str) -> Result<(), Error> {
    let temporary = path.with_added_extension("new");
    atomic_file::replace(path, &temporary, Mode::Exact(0o600), Durability::SyncFile, |file| {
        file.write_all(text.as_bytes())
    })
    .map_err(cannot("write", path))
}

/// Replaces a symbolic link atomically.
pub(crate) fn link(path: &Path, target: &Path) -> Result<(), Error> {
    // Leave a correct link alone, so that a node with a full disk can still start.
    if fs::read_link(path).is_ok_and(|it| it == target) {
        return Ok(());
    }
    let temporary = path.with_added_extension("new");
    remove(&temporary)?;
    std::os::unix::fs::symlink(target, &temporary)
        .and_then(|()| fs::rename(&temporary, path))
        .map_err(cannot("write", path))
}

/// Removes a file, a link or a directory, if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), Error> {
    let removed = match path.symlink_metadata() {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        _ => fs::remove_file(path),
    };
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(cannot("remove", path)),
    }
}
