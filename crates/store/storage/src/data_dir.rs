//! The layout of a replica's data directory, and the replica that it belongs to.
//!
//! ```text
//! identity      cluster and replica, written once
//! format        the newest data format that the directory may contain; older versions refuse to open it
//! log/          RocksDB: entries and vote
//! watermark     the last acknowledged entry and the committed index; separate from the log, to detect a lost tail
//! reserve-*     space for deletions on a full disk
//! state/        generations of the state database and a pointer to the one in use
//! snapshots/    the newest snapshot; `incoming-*` while one is being built, received or deleted
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;

use kontiki_state::format::{self, Format};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::{Encryptor, Error, files};

/// The replica that a directory belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub cluster_id: String,
    pub replica_id: u64,
}

/// A replica's data directory.
#[derive(Debug, Clone)]
pub struct DataDir {
    root: PathBuf,
    encryptor: Encryptor,
    /// The content of the file `format`.
    format: Arc<Mutex<Format>>,
}

impl DataDir {
    fn new(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            encryptor: Encryptor::disabled(),
            format: Arc::new(Mutex::new(format::FIRST)),
        }
    }

    /// Opens or creates the directory of a replica. Fails if it belongs to another replica.
    pub fn open(root: &Path, identity: &Identity) -> Result<Self, Error> {
        let dir = Self::new(root);
        files::make_dir(root)?;
        match dir.identity()? {
            Some(found) if found == *identity => {}
            Some(found) => {
                return Err(Error::OtherOwner {
                    path: root.to_owned(),
                    found: format!("{} of cluster {}", found.replica_id, found.cluster_id),
                    expected: format!("{} of cluster {}", identity.replica_id, identity.cluster_id),
                });
            }
            None => dir.claim(identity)?,
        }
        if dir.read_format()?.is_none() {
            dir.write_format(format::FIRST)?;
        }
        files::make_dir(&dir.snapshots())?;
        Ok(dir)
    }

    /// Creates the directory, which must be empty if it exists.
    pub fn create(root: &Path, identity: &Identity) -> Result<Self, Error> {
        files::make_dir(root)?;
        if !files::names(root)?.is_empty() {
            return Err(Error::NotEmpty(root.to_owned()));
        }
        Self::open(root, identity)
    }

    /// Opens an existing directory, and returns which replica it belongs to.
    pub fn open_existing(root: &Path) -> Result<(Self, Identity), Error> {
        let dir = Self::new(root);
        dir.read_format()?;
        let identity = dir
            .identity()?
            .ok_or_else(|| Error::damaged(root, "not a replica's data directory"))?;
        Ok((dir, identity))
    }

    /// Uses this encryptor to encrypt and decrypt records.
    pub fn with_encryptor(self, encryptor: Encryptor) -> Self {
        Self { encryptor, ..self }
    }

    pub fn encryptor(&self) -> &Encryptor {
        &self.encryptor
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The directory of the log's database.
    pub fn log(&self) -> PathBuf {
        self.root.join("log")
    }

    pub fn watermark(&self) -> PathBuf {
        self.root.join("watermark")
    }

    /// The parent directory of the state's generations.
    pub fn state(&self) -> PathBuf {
        self.root.join("state")
    }

    pub fn snapshots(&self) -> PathBuf {
        self.root.join("snapshots")
    }

    /// The newest format that the directory may contain.
    pub fn format(&self) -> Format {
        *self.format.lock()
    }

    /// Allows data of a format in the directory, which permanently locks out versions that cannot
    /// read it. Fails if this version cannot read the format.
    pub fn raise_format(&self, to: Format) -> Result<(), Error> {
        self.check_readable(to)?;
        let mut format = self.format.lock();
        if to > *format {
            self.write_format(to)?;
            *format = to;
        }
        Ok(())
    }

    fn write_format(&self, format: Format) -> Result<(), Error> {
        files::replace(&self.root.join("format"), format!("{format}\n").as_bytes())
    }

    fn check_readable(&self, found: Format) -> Result<(), Error> {
        if found > format::NEWEST {
            return Err(Error::NewerFormat {
                path: self.root.clone(),
                found,
                known: format::NEWEST,
            });
        }
        Ok(())
    }

    /// Reads the format; `None` if the directory is new, or older than the first numbered format.
    fn read_format(&self) -> Result<Option<Format>, Error> {
        let path = self.root.join("format");
        let Some(content) = files::read(&path)? else {
            return Ok(None);
        };
        let text = String::from_utf8_lossy(&content);
        let found = text.trim().parse().map_err(Error::undecodable(&path, "not a number"))?;
        self.check_readable(found)?;
        *self.format.lock() = found;
        Ok(Some(found))
    }

    fn identity(&self) -> Result<Option<Identity>, Error> {
        let path = self.root.join("identity");
        let Some(content) = files::read(&path)? else {
            return Ok(None);
        };
        let text = String::from_utf8_lossy(&content);
        let parsed = text.trim().split_once(' ').and_then(|(replica, cluster)| {
            let replica_id = replica.parse().ok()?;
            Some(Identity { cluster_id: cluster.to_owned(), replica_id })
        });
        parsed.map(Some).ok_or_else(|| Error::damaged(&path, "expected `REPLICA CLUSTER`"))
    }

    /// Writes the identity file of a new directory. Fails if the directory contains a log, because
    /// that log belongs to an unknown replica.
    fn claim(&self, identity: &Identity) -> Result<(), Error> {
        if self.log().try_exists().map_err(Error::io(&self.log()))? {
            return Err(Error::damaged(
                &self.root,
                "the directory has a log, but no identity file",
            ));
        }
        let line = format!("{} {}\n", identity.replica_id, identity.cluster_id);
        files::replace(&self.root.join("identity"), line.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn newer_format_is_rejected() {
        let temp = tempfile::tempdir().unwrap();
        let one = Identity { cluster_id: "c".into(), replica_id: 1 };
        let dir = DataDir::open(temp.path(), &one).unwrap();
        let format = temp.path().join("format");
        assert_eq!(std::fs::read_to_string(&format).unwrap(), "1\n");
        dir.raise_format(2).unwrap();
        dir.raise_format(1).unwrap();
        assert!(dir.raise_format(4).is_err());
        assert_eq!(DataDir::open(temp.path(), &one).unwrap().format(), 2);
        std::fs::write(&format, "4\n").unwrap();
        let refused = DataDir::open(temp.path(), &one).unwrap_err().to_string();
        assert!(
            refused.contains("format 4, but this build only reads formats up to 3"),
            "{refused}"
        );
        assert!(DataDir::open_existing(temp.path()).is_err());
        std::fs::remove_file(&format).unwrap();
        DataDir::open(temp.path(), &one).unwrap();
    }

    #[test]
    fn directory_has_one_owner_and_private_permissions() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().join("data");
        let one = Identity { cluster_id: "c one".into(), replica_id: 1 };
        DataDir::open(&root, &one).unwrap();
        assert_eq!(DataDir::open_existing(&root).unwrap().1, one);
        DataDir::open(&root, &one).unwrap();
        let other = Identity { replica_id: 2, ..one.clone() };
        let error = DataDir::open(&root, &other).unwrap_err().to_string();
        assert!(error.contains("belongs to replica 1 of cluster c one"), "{error}");
        assert!(matches!(DataDir::create(&root, &one), Err(Error::NotEmpty(_))));
        let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&root), 0o700);
        assert_eq!(mode(&root.join("identity")), 0o600);
    }
}
