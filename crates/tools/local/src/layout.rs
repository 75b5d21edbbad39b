//! The paths of a local cluster's files below its data directory.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use kontiki_io::files;

/// Paths of a local cluster.
#[derive(Debug, Clone)]
pub struct Layout {
    dir: PathBuf,
}

impl Layout {
    /// Makes `dir` absolute, so that it means the same to every process.
    pub fn new(dir: &Path) -> Self {
        Self { dir: std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned()) }
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn has_cluster(&self) -> Result<bool> {
        self.settings().try_exists().with_context(|| self.access_error())
    }

    fn access_error(&self) -> String {
        let dir = self.dir.display();
        format!("cannot access {dir}. Run this command as the user who started the cluster. Cause")
    }

    /// Creates the directory, and locks it until the returned file is dropped. Without the lock, a
    /// second `kontiki start` would mistake the files of the first for the leftovers of an
    /// interrupted start. If the file system does not support locks, nothing is locked.
    pub fn lock(&self) -> Result<File> {
        // Try twice, because the deletion of another cluster may remove the empty parent directory
        // at the same moment.
        files::create_private_dir(&self.dir).or_else(|_| files::create_private_dir(&self.dir))?;
        let dir = File::open(&self.dir).with_context(|| self.access_error())?;
        if let Err(TryLockError::WouldBlock) = dir.try_lock() {
            bail!(
                "another `kontiki start` is starting the cluster in {}. Wait until it has \
                 finished, or choose another --data-dir.",
                self.dir.display()
            );
        }
        Ok(dir)
    }

    /// Returns whether the directory contains the keys of a local cluster, complete or not, and no
    /// unrelated files. The second condition excludes the data directory of a replica or a node
    /// that was set up by hand, which also contains keys.
    pub fn has_cluster_files(&self) -> bool {
        let all = [
            self.admin_token(),
            self.config_file(),
            self.configs(),
            self.data(""),
            self.kubeconfig(),
            self.logs(),
            self.pki(),
            self.run(),
            self.settings(),
        ];
        let names: Vec<&str> = all.iter().filter_map(|path| path.file_name()?.to_str()).collect();
        let mut entries = std::fs::read_dir(&self.dir)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.file_name().to_string_lossy().into_owned());
        // A file that is still being written has the suffix `.new`.
        self.pki().exists()
            && entries.all(|entry| names.contains(&entry.strip_suffix(".new").unwrap_or(&entry)))
    }

    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.join("kubeconfig")
    }

    /// A bearer token with the administrator's rights, for scripts.
    pub fn admin_token(&self) -> PathBuf {
        self.dir.join("admin-token")
    }

    /// The settings that the cluster was created with.
    pub fn settings(&self) -> PathBuf {
        self.dir.join("cluster.toml")
    }

    /// The user's changes to the configs of the processes.
    pub fn config_file(&self) -> PathBuf {
        self.dir.join("config.toml")
    }

    /// The directory with the CAs and the administrator's certificate.
    pub fn pki(&self) -> PathBuf {
        self.dir.join("pki")
    }

    /// The directory of pid files.
    pub fn run(&self) -> PathBuf {
        self.dir.join("run")
    }

    /// The directory of logs, one per process.
    pub fn logs(&self) -> PathBuf {
        self.dir.join("logs")
    }

    /// Data of a process (`server-1`, `node-1`).
    pub fn data(&self, name: &str) -> PathBuf {
        self.dir.join("data").join(name)
    }

    /// The directory of config files, one per process.
    pub fn configs(&self) -> PathBuf {
        self.dir.join("config")
    }

    pub fn config(&self, name: &str) -> PathBuf {
        self.configs().join(format!("{name}.toml"))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn lock_excludes_concurrent_starts() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(&dir.path().join("new"));
        let first = layout.lock().unwrap();
        let error = layout.lock().unwrap_err().to_string();
        assert!(error.contains("another `kontiki start`"), "{error}");
        assert!(!layout.has_cluster_files(), "no file of a cluster");
        drop(first);
        layout.lock().unwrap();
    }

    #[test]
    fn replica_data_dir_is_not_a_local_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        assert!(!layout.has_cluster_files());
        fs::create_dir(layout.pki()).unwrap();
        fs::write(dir.path().join("cluster.toml.new"), "").unwrap();
        assert!(layout.has_cluster_files() && !layout.has_cluster().unwrap());
        fs::create_dir(dir.path().join("store")).unwrap();
        assert!(!layout.has_cluster_files());
    }
}
