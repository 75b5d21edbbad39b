//! Unstages a CSI volume once no pod on this machine uses it.
//!
//! As with a kubelet, a failure does not keep the pod from ending. Instead, the file that describes
//! the mounted volume (its record) is moved next to the staging directory. While that record
//! exists, the volume counts as in use and stays attached. The record is removed when a retry
//! succeeds or another pod uses the volume.

use std::fs;
use std::path::{Path, PathBuf};

use kontiki_agent_core::files::{self, with_path};
use kontiki_agent_core::node::NodeInfo;

use super::{CsiDrivers, Error, RECORD_FILE, VolumeRecord, owner, read_record, write_record};

impl CsiDrivers {
    /// Unstages a volume, or records that this has to be retried. The caller holds the volume's
    /// lock.
    pub(super) async fn unstage_or_defer(&self, record: &VolumeRecord) -> Result<(), Error> {
        let Some(dir) = record.staged.as_deref().and_then(Path::parent) else {
            return Ok(());
        };
        if let Err(error) = self.unstage(record).await {
            tracing::warn!(%error, volume = record.handle, "failed to unstage a volume; retrying");
            write_record(dir, record).map_err(with_path(dir))?;
        }
        Ok(())
    }

    /// Tries again to unstage this node's volumes that no pod uses any more.
    pub async fn retry_unstaging(&self, node: &NodeInfo) {
        for (dir, record) in self.left_staged(node) {
            let _guard = self.lock_volume(&record).await;
            // A pod may have used and unstaged the volume while we waited for the lock.
            if read_record(&dir).is_none() {
                continue;
            }
            if self.all_records().iter().any(|(_, other)| other.is_of_same_volume(&record)) {
                // Another pod now uses the volume and has its own record, so this record is no
                // longer needed. If the removal fails, the next retry repeats it.
                let _ = fs::remove_file(dir.join(RECORD_FILE));
                continue;
            }
            match self.unstage(&record).await {
                Ok(()) => self.changed.notify_one(),
                Err(error) => {
                    tracing::warn!(
                        %error,
                        volume = record.handle,
                        "failed to unstage a volume; retrying"
                    );
                }
            }
        }
    }

    /// This node's volumes that could not be unstaged, each with the directory of its record.
    pub(super) fn left_staged(&self, node: &NodeInfo) -> Vec<(PathBuf, VolumeRecord)> {
        let owner = owner(node);
        files::list(&self.staging_root())
            .flat_map(|driver| files::list(&driver))
            .filter_map(|dir| read_record(&dir).map(|record| (dir, record)))
            .filter(|(_, record)| record.owner == owner)
            .collect()
    }

    async fn unstage(&self, record: &VolumeRecord) -> Result<(), Error> {
        let Some(staged) = &record.staged else {
            return Ok(());
        };
        self.get(&record.driver)?.unstage(&record.handle, staged).await?;
        remove_staging_dir(staged);
        Ok(())
    }
}

/// Removes a staging directory and the record beside it. Errors are ignored, because the record may
/// not exist, and a directory that is not empty holds files of the driver.
pub(super) fn remove_staging_dir(staged: &Path) {
    let _ = fs::remove_dir(staged);
    if let Some(dir) = staged.parent() {
        let _ = fs::remove_file(dir.join(RECORD_FILE));
        let _ = fs::remove_dir(dir);
    }
}
