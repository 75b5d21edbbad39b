//! Manages the binaries of a process: the one that is running, the one that is installed, and those
//! that an upgrade sends.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use kontiki_io::atomic_file::{self, Durability, Mode};
use kontiki_proto::cluster::ReceiveBinary;

use crate::binary::{Binary, Build, Digest};
use crate::error::{Error, cannot};
use crate::folder::{Folder, is_private};
use crate::launch::{RUNNING, downgrade_refused, own_path};
use crate::record::{Installed, Record};
use crate::{MAX_BINARY_BYTES, PART_BYTES, RESERVED_BYTES};

/// The directory tree that is managed by the administrator, not by a package manager.
const LOCAL_TREE: &str = "/usr/local";
/// Files by which Docker and Podman mark a container. There, replacing the installed binary would
/// not outlast the container.
const CONTAINER_MARKERS: [&str; 2] = ["/.dockerenv", "/run/.containerenv"];
/// The number of files whose hashes are cached.
const CACHED_DIGESTS: usize = 4;

/// Device, inode, length and time of the last change of a file.
type FileVersion = (u64, u64, u64, i64, i64);

pub(super) struct Files {
    pub folder: Folder,
    pub data_dir: PathBuf,
    /// The path from which the process was started, and a file with the running binary's content,
    /// which stays readable if that path is replaced.
    pub own_path: PathBuf,
    pub own_content: PathBuf,
    /// An installed binary is only replaced if it is below this directory.
    pub replaceable_tree: Option<PathBuf>,
    pub digests: Vec<(FileVersion, Digest)>,
}

impl Files {
    pub fn new(data_dir: &Path) -> Result<Self, Error> {
        let is_container = CONTAINER_MARKERS.iter().any(|it| Path::new(it).exists());
        Ok(Self {
            folder: Folder::of(data_dir),
            data_dir: data_dir.to_owned(),
            own_path: own_path()?,
            own_content: RUNNING.into(),
            replaceable_tree: (!is_container).then(|| LOCAL_TREE.into()),
            digests: Vec::new(),
        })
    }

    fn digest(&mut self, path: &Path) -> Result<Digest, Error> {
        let file = path.metadata().map_err(cannot("read", path))?;
        let version = (file.dev(), file.ino(), file.len(), file.ctime(), file.ctime_nsec());
        if let Some((_, digest)) = self.digests.iter().find(|(it, _)| *it == version) {
            return Ok(digest.clone());
        }
        let digest = Digest::of_file(path)?;
        self.digests.insert(0, (version, digest.clone()));
        self.digests.truncate(CACHED_DIGESTS);
        Ok(digest)
    }

    pub fn running(&mut self) -> Result<Digest, Error> {
        match self.folder.digest_of(&self.own_path) {
            Some(digest) => Ok(digest),
            None => self.digest(&self.own_content.clone()),
        }
    }

    /// The installed binary as it is now.
    pub fn installed(&mut self) -> Result<Installed, Error> {
        let mut path = self.own_path.clone();
        if self.folder.digest_of(&path).is_some() {
            path = self.folder.read()?.installed.map_or(path, |it| it.path);
        }
        Ok(Installed { sha256: self.digest(&path)?, path })
    }

    /// The path of the verified binary with this hash.
    pub fn find(&mut self, digest: &Digest) -> Result<Option<PathBuf>, Error> {
        let installed = self.installed()?;
        if installed.sha256 == *digest {
            return Ok(Some(installed.path));
        }
        Ok(Some(self.folder.binary(digest)).filter(|it| it.exists()))
    }

    /// Copies the running binary into the folder if its file has been replaced, so that an upgrade
    /// can be rolled back to it.
    pub fn preserve_running_binary(&mut self) -> Result<(), Error> {
        let running = self.running()?;
        if self.find(&running)?.is_some() {
            return Ok(());
        }
        self.folder.create()?;
        let path = self.folder.binary(&running);
        copy_atomically(&self.own_content, &path, 0o700).map_err(cannot("write", &path))
    }

    /// If an older binary has been installed after an upgrade, updates the record so that the older
    /// binary starts the running one, and returns a warning. The older version may not detect the
    /// downgrade itself. `seen` is the hash of the installed binary at the previous call.
    pub fn prevent_downgrade(
        &mut self,
        own: &Build,
        seen: &mut Option<Digest>,
    ) -> Result<Option<String>, Error> {
        let mut record = self.folder.read()?;
        if record.trial.is_some() {
            return Ok(None);
        }
        let Some(recorded) = record.installed.clone() else {
            return Ok(None);
        };
        let installed = self.installed()?;
        let is_replaced = installed.path == recorded.path && installed.sha256 != recorded.sha256;
        if !is_replaced || seen.as_ref() == Some(&installed.sha256) {
            return Ok(None);
        }
        let running = self.running()?;
        let is_upgraded = *record.current.as_ref().unwrap_or(&recorded.sha256) == running;
        let found = Binary::inspect(&installed.path)?.build;
        let mut warning = None;
        if is_upgraded && found.is_older_than(&own.version) {
            self.preserve_running_binary()?;
            record.current = Some(running);
            record.installed = Some(installed.clone());
            self.folder.write(&record)?;
            warning = Some(downgrade_refused(
                &installed.path,
                &found.version,
                &own.version,
                &self.folder,
            ));
        }
        *seen = Some(installed.sha256);
        Ok(warning)
    }

    pub fn free_bytes(&self) -> Result<u64, Error> {
        let space = nix::sys::statvfs::statvfs(&self.data_dir)
            .map_err(io::Error::from)
            .map_err(cannot("read", &self.data_dir))?;
        Ok(space.blocks_available().saturating_mul(space.fragment_size()))
    }

    pub fn file_system(&self) -> Result<String, Error> {
        let device = self.data_dir.metadata().map_err(cannot("read", &self.data_dir))?.dev();
        let boot_id = Path::new("/proc/sys/kernel/random/boot_id");
        let boot_id = fs::read_to_string(boot_id).map_err(cannot("read", boot_id))?;
        Ok(format!("{}/{device}", boot_id.trim()))
    }

    /// Stores a part of a binary, and returns how many bytes of the binary have arrived.
    pub fn receive(&mut self, record: &Record, part: ReceiveBinary) -> Result<u64, Error> {
        let digest = Digest::try_from(part.sha256)?;
        let end = part.offset.saturating_add(part.data.len() as u64);
        if part.size_bytes > MAX_BINARY_BYTES {
            return Err(Error::TooLarge);
        }
        if part.data.len() > PART_BYTES || end > part.size_bytes {
            return Err(Error::InvalidPart);
        }
        if self.find(&digest)?.is_some() {
            return Ok(part.size_bytes);
        }
        let path = self.folder.partial(&digest);
        if !path.exists() {
            // Remove other partial binaries, so that at most one is being received.
            let running = self.running()?;
            self.folder.remove_unused(record, &[&running]);
            self.folder.create()?;
            let sibling = Folder(part.link_from.into()).binary(&digest);
            let can_link = |file: fs::Metadata| is_private(&file) && file.len() == part.size_bytes;
            if sibling.is_absolute() && sibling.symlink_metadata().is_ok_and(can_link) {
                // If linking fails, the command sends the binary instead.
                let _ = fs::hard_link(sibling, &path);
            }
        }
        let stored = path.metadata().ok();
        let length = stored.as_ref().map_or(0, fs::Metadata::len);
        let is_linked = stored.is_some_and(|it| it.nlink() > 1);
        if part.data.is_empty() || part.offset != length || is_linked {
            return Ok(length);
        }
        let needed = part.size_bytes - length + RESERVED_BYTES;
        let free = self.free_bytes()?;
        if free < needed {
            return Err(Error::NoSpace { path: self.data_dir.clone(), needed, free });
        }
        let file = File::options().create(true).append(true).mode(0o700).open(&path);
        file.and_then(|mut file| file.write_all(&part.data)).map_err(cannot("write", &path))?;
        Ok(end)
    }

    /// Checks a binary against its hash and this machine, and returns its path. A damaged one is
    /// removed.
    pub fn verify(&mut self, digest: &Digest) -> Result<PathBuf, Error> {
        let found = self.find(digest)?;
        let partial = self.folder.partial(digest);
        let path = found.clone().unwrap_or_else(|| partial.clone());
        if !path.exists() {
            return Err(Error::Missing);
        }
        let binary = match Binary::inspect(&path) {
            Ok(binary) if binary.digest == *digest => binary,
            inspected => {
                let is_intact = Digest::of_file(&path)? == *digest;
                if path.starts_with(&self.folder.0) {
                    fs::remove_file(&path).map_err(cannot("remove", &path))?;
                }
                return Err(match inspected {
                    Err(error) if is_intact => error,
                    _ => Error::Checksum,
                });
            }
        };
        if binary.architecture != std::env::consts::ARCH {
            return Err(Error::Architecture(binary.architecture));
        }
        if found.is_some() {
            return Ok(path);
        }
        let path = self.folder.binary(digest);
        let synced = File::open(&partial).and_then(|file| file.sync_all());
        synced
            .and_then(|()| fs::rename(&partial, &path))
            .and_then(|()| atomic_file::sync_parent(&path))
            .map_err(cannot("write", &path))?;
        Ok(path)
    }

    /// Replaces the installed binary with the upgraded one, if that is allowed. Returns a note for
    /// the user.
    pub fn install(&mut self, record: &mut Record) -> Result<String, Error> {
        let (Some(current), Some(recorded)) = (record.current.clone(), record.installed.clone())
        else {
            return Ok(String::new());
        };
        let path = &recorded.path;
        let shown = recorded.path.display();
        let found = self.digest(path)?;
        // Another process of this machine may have replaced it already.
        if found != current {
            if found != recorded.sha256 {
                return Ok(format!(
                    "{shown} was replaced by another binary during the upgrade. That binary will \
                     run after the next restart."
                ));
            }
            if self.replaceable_tree.as_ref().is_none_or(|tree| !path.starts_with(tree)) {
                return Ok(format!(
                    "{shown} is unchanged. When it is run, it starts the new binary from the data \
                     directory."
                ));
            }
            replace(path, &self.folder.binary(&current)).map_err(cannot("replace", path))?;
        }
        record.installed = Some(Installed { path: path.clone(), sha256: current });
        record.current = None;
        self.folder.write(record)?;
        Ok(format!("{shown} is the new binary"))
    }
}

fn replace(installed: &Path, new: &Path) -> io::Result<()> {
    copy_atomically(new, installed, installed.metadata()?.mode() & 0o777)
}

fn copy_atomically(from: &Path, to: &Path, mode: u32) -> io::Result<()> {
    let temporary = to.with_added_extension(format!("upgrade-{}", std::process::id()));
    let mut source = File::open(from)?;
    let durability = Durability::SyncFileAndDirectory;
    atomic_file::replace(to, &temporary, Mode::Exact(mode), durability, |file| {
        io::copy(&mut source, file).map(drop)
    })
}
