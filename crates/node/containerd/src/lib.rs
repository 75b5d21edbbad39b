//! The built-in container runtime: the containerd and runc that a release carries. This crate
//! unpacks them, writes containerd's config, keeps it running, repairs it, and removes it.
//!
//! ```text
//!  DATA/containerd/                          /run/kontiki/containerd/ID/
//!  ├─ id              names the directory in /run   ├─ containerd.sock
//!  ├─ programs/HASH/  an unpacked archive        ├─ config.toml, base-spec.json, containerd.pid
//!  ├─ current         the programs in use        ├─ state/   the bundles of running containers
//!  ├─ root/           images and snapshots       └─ runc/    runc's state
//!  ├─ accepted.toml   the last drop-ins that worked
//!  └─ containerd.log
//! ```
//!
//! The id keeps the nodes of one machine apart, and sockets short whatever the data directory is.
//! containerd outlives the agent, and the shims of pods outlive containerd, so either can be
//! replaced without ending a container.
//!
//! Not here: talking to containerd (`kontiki-runtime`).

mod archive;
mod authorities;
mod cleanup;
mod config;
mod daemon;
mod error;
mod host;
mod leaks;
mod log;
mod paths;
mod process;
mod programs;
mod shims;
mod spawn;
mod standard_socket;
mod store;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

pub use self::archive::{ARCHIVE_VARIABLE, Archive, Component, Manifest};
pub use self::config::Settings;
pub use self::daemon::{Client, Daemon, Warnings};
pub use self::error::Error;
use self::host::Host;
use self::paths::Paths;

/// The containerd of one node.
#[derive(Debug, Clone)]
pub struct Containerd {
    paths: Paths,
    host: Host,
}

impl Containerd {
    /// Creates containerd's directory in `data_dir`, unless it exists.
    pub fn create(data_dir: &Path) -> Result<Self, Error> {
        let host = Host::detect();
        Ok(Self { paths: Paths::create(data_dir, &host.run_dir)?, host })
    }

    /// Like [`Self::create`], but changes nothing, and returns `None` if the directory does not
    /// exist.
    pub fn find(data_dir: &Path) -> Result<Option<Self>, Error> {
        let host = Host::detect();
        Ok(Paths::find(data_dir, &host.run_dir)?.map(|paths| Self { paths, host }))
    }

    pub fn socket(&self) -> PathBuf {
        self.paths.socket()
    }

    pub fn log(&self) -> PathBuf {
        self.paths.log()
    }

    /// Why the drop-in files, or some of their keys, are not in effect.
    pub fn config_problem(&self) -> Option<String> {
        std::fs::read_to_string(self.paths.config_problem()).ok()
    }

    /// The manifest of the programs that were last started or selected.
    pub fn current_manifest(&self) -> Result<Manifest, Error> {
        programs::manifest(&self.paths.current())
    }

    /// Unpacks the archive and checks its programs and the config, without touching a running
    /// containerd. Without an archive, the current programs stay in use, so that a build that
    /// carries none does not leave the node without a runtime. Blocks for up to some seconds.
    pub fn prepare(&self, archive: Option<&Archive>, settings: &Settings) -> Result<Daemon, Error> {
        let programs = match archive {
            Some(archive) => programs::unpack(&self.paths, archive)?,
            None => self.paths.current().canonicalize().map_err(|_| Error::NoArchive)?,
        };
        Daemon::new(self.clone(), programs, settings)
    }

    /// Unpacks an archive and makes its programs the current ones. This is for a Kontiki binary
    /// that has no built-in archive.
    pub fn select(&self, archive: &Archive) -> Result<(), Error> {
        programs::select(&self.paths, &programs::unpack(&self.paths, archive)?)
    }

    /// Ends containerd. Containers keep running.
    pub async fn stop(&self) -> Result<(), Error> {
        daemon::stop(&self.paths).await
    }

    /// Ends containerd, kills the containers and shims that remain, and removes their mounts and
    /// all files in `/run`. Images stay. This needs no running containerd.
    pub async fn clean_up(&self) -> Result<(), Error> {
        cleanup::run(self).await
    }

    /// Like [`Self::clean_up`], and deletes the images and programs too.
    pub async fn purge(&self) -> Result<(), Error> {
        self.clean_up().await?;
        cleanup::remove_directory(&self.paths)
    }
}
