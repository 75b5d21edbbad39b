//! The paths of a local cluster's files below its data directory.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};

use crate::files;

/// Paths of a local cluster.
#[derive(Debug, Clone)]
pub struct Layout {
    dir: PathBuf,
}

impl Layout {
    /// The layout below `dir`, made absolute so that it means the same to every process.
    pub fn new(dir: &Path) -> Self {
        Self {
            dir: std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned()),
        }
    }

    /// The data directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Whether a cluster is kept here.
    pub fn has_cluster(&self) -> Result<bool> {
        let found = self.settings().try_exists();
        found.with_context(|| self.no_entry())
    }

    fn no_entry(&self) -> String {
        let dir = self.dir.display();
        format!("cannot look into {dir}: run this as who started the cluster")
    }

    /// Makes the directory and keeps other starts out of it for as long as the answer lives: each would take the files of the
    /// other for what a cut-off start has left. Where the file system has no locks, nobody is kept out.
    pub fn lock(&self) -> Result<File> {
        files::create_private_dir(&self.dir)?;
        let dir = File::open(&self.dir).with_context(|| self.no_entry())?;
        if let Err(TryLockError::WouldBlock) = dir.try_lock() {
            bail!(
                "another `kontiki up` is starting the cluster in {}: wait until it is done, or name another --data-dir",
                self.dir.display()
            );
        }
        Ok(dir)
    }

    /// Whether the directory contains the (possibly incomplete) keys of a local cluster and no other files. The directory of a
    /// replica or a node that was set up manually contains keys too, but also other files.
    pub fn is_begun(&self) -> bool {
        let all = [
            self.admin_token(),
            self.configs(),
            self.data(""),
            self.kubeconfig(),
            self.logs(),
            self.pki(),
            self.run(),
            self.settings(),
        ];
        let names = all.iter().filter_map(|path| path.file_name()?.to_str());
        let names: Vec<&str> = names.collect();
        let entries = std::fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let mut entries = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        // What is being written has another ending until it is whole.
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

    /// What this cluster was made with.
    pub fn settings(&self) -> PathBuf {
        self.dir.join("cluster.toml")
    }

    /// Authorities and the administrator's certificate.
    pub fn pki(&self) -> PathBuf {
        self.dir.join("pki")
    }

    /// Process ids, one file each.
    pub fn run(&self) -> PathBuf {
        self.dir.join("run")
    }

    /// Logs, one file a process.
    pub fn logs(&self) -> PathBuf {
        self.dir.join("logs")
    }

    /// Data of a process (`server-1`, `node-1`).
    pub fn data(&self, name: &str) -> PathBuf {
        self.dir.join("data").join(name)
    }

    /// Config files, one a process.
    pub fn configs(&self) -> PathBuf {
        self.dir.join("config")
    }

    /// Config file of a process.
    pub fn config(&self, name: &str) -> PathBuf {
        self.configs().join(format!("{name}.toml"))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn one_start_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(&dir.path().join("new"));
        let first = layout.lock().unwrap();
        let error = layout.lock().unwrap_err().to_string();
        assert!(error.contains("another `kontiki up`"), "{error}");
        assert!(!layout.is_begun(), "no file of a cluster");
        drop(first);
        layout.lock().unwrap();
    }

    #[test]
    fn a_replicas_own_directory_is_no_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        assert!(!layout.is_begun());
        fs::create_dir(layout.pki()).unwrap();
        fs::write(dir.path().join("cluster.toml.new"), "").unwrap();
        assert!(layout.is_begun() && !layout.has_cluster().unwrap());
        fs::create_dir(dir.path().join("store")).unwrap();
        assert!(!layout.is_begun());
    }
}
