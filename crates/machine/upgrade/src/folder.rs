//! The directory `upgrade` in a data directory. It holds the binaries that upgrades have delivered,
//! and the record of which binary to run.

use std::fs::{self, File, Metadata};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use kontiki_io::atomic_file::{self, Durability, Mode};

use crate::binary::Digest;
use crate::error::{Error, cannot};
use crate::record::{Record, Trial, VERSION};

/// The prefix of the binaries' file names. It also makes the process recognizable by its name.
const PREFIX: &str = "kontiki-";

pub(crate) struct Folder(pub PathBuf);

impl Folder {
    pub fn of(data_dir: &Path) -> Self {
        Self(data_dir.join("upgrade"))
    }

    pub fn create(&self) -> Result<(), Error> {
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.0);
        created.map_err(cannot("create", &self.0))
    }

    /// The path of a verified binary.
    pub fn binary(&self, digest: &Digest) -> PathBuf {
        self.0.join(format!("{PREFIX}{digest}"))
    }

    /// The path of a binary that is still being received.
    pub fn partial(&self, digest: &Digest) -> PathBuf {
        self.binary(digest).with_extension("partial")
    }

    pub fn binary_on_trial(&self, trial: &Trial) -> PathBuf {
        if trial.to == trial.installed.sha256 {
            trial.installed.path.clone()
        } else {
            self.binary(&trial.to)
        }
    }

    /// The hash in a binary's file name, if the binary is in this folder.
    pub fn digest_of(&self, path: &Path) -> Option<Digest> {
        let name = path.file_name()?.to_str()?.strip_prefix(PREFIX)?;
        let digest = Digest::try_from(name.to_owned()).ok()?;
        is_same_file(path.parent()?, &self.0).then_some(digest)
    }

    pub fn read(&self) -> Result<Record, Error> {
        let path = self.record();
        let json = match fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Record::default()),
            read => read.map_err(cannot("read", &path))?,
        };
        let reason = match serde_json::from_slice::<Record>(&json) {
            Ok(record) if record.version == VERSION => return Ok(record),
            Ok(_) => "a newer version has written it".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(Error::UnusableRecord { path, reason })
    }

    pub fn record(&self) -> PathBuf {
        self.0.join("record.json")
    }

    /// Replaces the record atomically and durably.
    pub fn write(&self, record: &Record) -> Result<(), Error> {
        self.create()?;
        let path = self.record();
        let temporary = path.with_extension("new");
        let durability = Durability::SyncFileAndDirectory;
        atomic_file::replace(&path, &temporary, Mode::DEFAULT, durability, |file| {
            file.write_all(&serde_json::to_vec_pretty(record)?)
        })
        .map_err(cannot("write", &path))
    }

    /// Locks the folder for a trial, until the file is closed.
    pub fn lock(&self) -> Result<File, Error> {
        let folder = File::open(&self.0).map_err(cannot("read", &self.0))?;
        match folder.try_lock() {
            Err(fs::TryLockError::WouldBlock) => Err(Error::InUse(self.0.clone())),
            // The lock only guards against a second start by mistake, so a file system without
            // locks is accepted.
            _ => Ok(folder),
        }
    }

    /// The binaries, complete or not, that neither the record nor `also` names.
    pub fn unused(&self, record: &Record, also: &[&Digest]) -> Vec<PathBuf> {
        let trial = record.trial.iter().map(|trial| &trial.to);
        let named = record.current.iter().chain(&record.previous).chain(trial);
        let used: Vec<String> =
            named.chain(also.iter().copied()).map(|it| format!("{PREFIX}{it}")).collect();
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let is_unused = |entry: &fs::DirEntry| {
            let name = entry.file_name().to_string_lossy().into_owned();
            name.starts_with(PREFIX) && !used.iter().any(|used| name.starts_with(used))
        };
        entries.filter(is_unused).map(|entry| entry.path()).collect()
    }

    pub fn remove_unused(&self, record: &Record, also: &[&Digest]) {
        for path in self.unused(record, also) {
            // The next upgrade tries again.
            let _ = fs::remove_file(path);
        }
    }
}

pub(crate) fn is_same_file(one: &Path, other: &Path) -> bool {
    let identity = |path| fs::metadata(path).ok().map(|it| (it.dev(), it.ino()));
    identity(one).is_some() && identity(one) == identity(other)
}

/// Whether only this process's user can change the file. A binary in the folder is only run if so.
pub(crate) fn is_private(file: &Metadata) -> bool {
    file.is_file() && file.uid() == nix::unistd::geteuid().as_raw() && file.mode() & 0o022 == 0
}
