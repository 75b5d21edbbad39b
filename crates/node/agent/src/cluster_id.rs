//! Stores the id of the cluster to which the node belongs.

use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::error::Error;

const FILE: &str = "cluster-id";

pub enum ClusterIdStore {
    /// A file in this directory holds the id.
    Directory(PathBuf),
    /// For hollow (simulated) nodes: the id is held in memory, if it is known, and is never
    /// written.
    Fixed(Option<String>),
}

impl ClusterIdStore {
    pub fn read(&self) -> Result<Option<String>, Error> {
        let path = match self {
            Self::Directory(dir) => dir.join(FILE),
            Self::Fixed(id) => return Ok(id.clone()),
        };
        match fs::read_to_string(&path) {
            Ok(text) => Ok(Some(text.trim().to_owned()).filter(|id| !id.is_empty())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(reason) => Err(data_dir_error(&path, reason)),
        }
    }

    pub fn write(&self, cluster_id: &str) -> Result<(), Error> {
        let Self::Directory(dir) = self else {
            return Ok(());
        };
        fs::create_dir_all(dir).map_err(|reason| data_dir_error(dir, reason))?;
        let path = dir.join(FILE);
        fs::write(&path, cluster_id).map_err(|reason| data_dir_error(&path, reason))
    }
}

fn data_dir_error(path: &Path, reason: io::Error) -> Error {
    Error::DataDir { path: path.display().to_string(), reason }
}
