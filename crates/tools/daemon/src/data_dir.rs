//! Makes sure that a replica, agent or gateway runs on its real data directory.
//!
//! While the disk of a data directory is not mounted, the directory looks new, or shows an outdated
//! copy that lies below the mount point. The checks therefore rely on two files outside the
//! directory: `/etc/fstab`, and a record that an installed service keeps beside its config file.

#[cfg(test)]
mod tests;
mod watch;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail};
use kontiki_base::retry::{Policy, retry};
use kontiki_config::identity::IDENTITY;
use kontiki_io::files;
use serde::{Deserialize, Serialize};

use crate::mounts;

/// If this file exists in a node's data directory, the node has joined a cluster.
pub const NODE_CERTIFICATE: &str = "pki/node.crt";
/// If this file exists in a gateway's data directory, the gateway has joined a cluster.
pub const GATEWAY_CERTIFICATE: &str = "pki/gateway.crt";

/// How long a process waits for its disk to be mounted. After that the process exits, and its
/// service manager starts it again.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(90);
const MOUNT_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The directory of the configs of installed services, relative to the machine's root.
const CONFIG_DIR: &str = "etc/kontiki";
const RECORD_HEADER: &str =
    "# Written by Kontiki: this service belongs to a cluster, and its data is here.\n";

/// Records where an installed service kept its data when it last ran as a member of a cluster.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Record {
    data_dir: PathBuf,
    /// The mount point that held the data directory. It is recorded because some mounts are not in
    /// `/etc/fstab`, such as ZFS datasets and systemd mount units.
    mount_point: PathBuf,
}

/// The file in which the service with this config records that it belongs to a cluster.
pub fn record_file(config_file: &Path) -> PathBuf {
    config_file.with_extension("installed")
}

/// A service's data directory, and the files that say what to expect there.
#[derive(Debug, Clone)]
pub struct DataDir {
    path: PathBuf,
    fstab: PathBuf,
    /// `None` unless the service's config is in `/etc/kontiki`.
    record_file: Option<PathBuf>,
}

impl DataDir {
    pub fn new(path: &Path, config_file: Option<&Path>) -> Self {
        let installed = config_file
            .and_then(|file| std::path::absolute(file).ok())
            .filter(|file| file.parent().is_some_and(|dir| dir.ends_with(CONFIG_DIR)));
        let etc = installed.as_deref().and_then(|file| file.ancestors().nth(2));
        Self {
            path: path.to_owned(),
            fstab: etc.unwrap_or(Path::new("/etc")).join("fstab"),
            record_file: installed.as_deref().map(record_file),
        }
    }

    /// Fails if a file system that holds the directory, or a part of it, is not mounted.
    pub fn check_mounts(&self) -> Result<()> {
        self.check_against(&mounts::current()?)
    }

    fn check_against(&self, mounted: &[PathBuf]) -> Result<()> {
        let real = mounts::real_path(&self.path);
        let dir = self.path.display();
        // `/` never counts as missing. It is always mounted, but the mount table of a chroot does
        // not list it.
        let is_missing = |point: &PathBuf| point.parent().is_some() && !mounted.contains(point);
        let overlaps = |point: &PathBuf| real.starts_with(point) || point.starts_with(&real);
        let expected = mounts::at_boot(&self.fstab)?;
        if let Some(point) = expected.into_iter().filter(overlaps).find(is_missing) {
            bail!(
                "the data directory {dir} needs {}, which is not mounted. Mount that file system. \
                 If it is no longer used, remove its entry from {}.",
                point.display(),
                self.fstab.display()
            );
        }
        if let Some((file, record)) = self.read_record()?
            && overlaps(&record.mount_point)
            && is_missing(&record.mount_point)
        {
            bail!(
                "the data directory {dir} needs {}, which is not mounted. Mount that file system. \
                 If the data has moved, delete {} instead.",
                record.mount_point.display(),
                file.display()
            );
        }
        Ok(())
    }

    /// Repeats `check_mounts` until it passes or `MOUNT_TIMEOUT` is over. Call this before anything
    /// uses the directory.
    pub async fn wait_for_mounts(&self) -> Result<()> {
        let Err(error) = self.check_mounts() else { return Ok(()) };
        // Print directly, because logging is not set up yet. This process may still hand over to
        // another Kontiki binary that the data directory names, and only the final binary sets up
        // logging.
        kontiki_io::output::warn(&format!("waiting: {error:#}"));
        let policy = Policy::within(MOUNT_TIMEOUT, MOUNT_POLL_INTERVAL);
        retry(policy, |_| true, || async { self.check_mounts() }).await
    }

    /// Fails if this replica has belonged to a cluster, but its data directory is now empty.
    /// Without `[join]`, the replica would otherwise found a second cluster.
    pub fn check_no_second_cluster(&self) -> Result<()> {
        if let Some((file, record)) = self.read_record()?
            && !self.path.join(IDENTITY).exists()
        {
            bail!(
                "refusing to found a second cluster: {} has no data, but this machine has run a \
                 replica in {}. Bring that data back, restore a snapshot (`kontiki snapshot \
                 restore`), or join the remaining replicas (`kontiki token create --role server` \
                 prints the command). To found a new cluster anyway, delete {}.",
                self.path.display(),
                record.data_dir.display(),
                file.display()
            );
        }
        Ok(())
    }

    fn read_record(&self) -> Result<Option<(&Path, Record)>> {
        let file = self.record_file.as_deref().filter(|file| file.exists());
        file.map(|file| Ok((file, kontiki_config::load(file)?))).transpose()
    }

    fn write_record(&self, mounted: &[PathBuf]) -> Result<()> {
        let Some(file) = &self.record_file else { return Ok(()) };
        let real = mounts::real_path(&self.path);
        let holder = real.ancestors().find(|dir| mounted.iter().any(|point| point == dir));
        let mount_point = holder.unwrap_or(Path::new("/")).to_owned();
        let record = Record { data_dir: self.path.clone(), mount_point };
        if self.read_record()?.is_some_and(|(_, saved)| saved == record) {
            return Ok(());
        }
        let text = toml::to_string(&record)?;
        files::write_private(file, format!("{RECORD_HEADER}{text}").as_bytes())
    }
}
