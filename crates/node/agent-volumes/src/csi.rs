//! CSI volumes: the node side of the kubelet's `pkg/volume/csi`.
//!
//! Drivers run as pods and register with a socket in `plugins_registry`. Their manifests hard-code
//! the paths of a kubelet's directories, so the agent uses the same paths. Every published volume
//! has a record beside its mount, so that a restarted agent can unpublish it.
//!
//! This file tracks registered drivers and published volumes; `publish` mounts the volumes of a
//! pod. When to provision, attach and expand a volume is decided by the driver's sidecars or by the
//! control plane (see `control`).

pub mod control;
mod messages;
mod publish;
mod registration;
mod request;
#[cfg(test)]
mod tests;
mod unstage;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, Volume};
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::files::{self, PathError, with_path};
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::{api_client, kubelet_plugin};
use kontiki_apimachinery::volumes::unique_volume_name;
use kontiki_io::atomic_file::{self, Durability, Mode};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::sync::{Notify, OwnedMutexGuard};

pub use self::messages::VolumeUsage;
use self::messages::{Capability, Driver};
pub use self::publish::publish;
use self::request::volume_request;
use self::unstage::remove_staging_dir;
use crate::dirs;

/// The kubelet's root directory, which the manifests of drivers hard-code.
pub const ROOT: &str = "/var/lib/kubelet";
/// The name of the file that records a published volume, beside its mount.
const RECORD_FILE: &str = "kontiki.json";
const NEW_RECORD_FILE: &str = "kontiki.json.new";

type VolumeLock = Arc<tokio::sync::Mutex<()>>;

/// The errors of CSI volumes.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("driver name {0} not found in the list of registered CSI drivers")]
    NotRegistered(String),
    #[error(transparent)]
    Plugin(#[from] kubelet_plugin::Error),
    #[error(
        "volume mode {mode:?} not supported by driver {driver}: the driver needs a CSIDriver \
         object that lists the mode in volumeLifecycleModes"
    )]
    UnsupportedMode { mode: &'static str, driver: String },
    #[error("AttachVolume.Attach failed: {0}")]
    AttachFailed(String),
    #[error("AttachVolume.Attach failed: {0}")]
    AttachLimitExceeded(String),
    #[error("volume attachment {0} is not attached yet")]
    NotAttached(String),
    #[error("secret \"{0}\" not found")]
    MissingSecret(String),
    #[error("failed to fetch token: {0}")]
    FetchToken(#[source] api_client::Error),
    #[error(transparent)]
    Api(#[from] api_client::Error),
    #[error(transparent)]
    Path(#[from] PathError),
}

impl Error {
    /// Whether the driver has definitely refused a call. After any other error, the driver may
    /// still be working on the call (upstream `isFinalError`).
    fn is_final(&self) -> bool {
        use tonic::Code::{Aborted, Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable};
        let Self::Plugin(kubelet_plugin::Error::Rpc(status)) = self else {
            return false;
        };
        // tonic only sets a source for errors that arise on the agent's side of the connection.
        let is_from_driver = std::error::Error::source(status).is_none();
        let transient = [Aborted, Cancelled, DeadlineExceeded, ResourceExhausted, Unavailable];
        is_from_driver && !transient.contains(&status.code())
    }
}

pub struct CsiDrivers {
    root: PathBuf,
    registered: Mutex<BTreeMap<String, Arc<Driver>>>,
    /// The drivers that have refused an attachment because the node has too many attachments.
    exhausted: Mutex<BTreeSet<String>>,
    /// One lock per driver and volume handle.
    volume_locks: Mutex<BTreeMap<(String, String), VolumeLock>>,
    /// Notified when a volume is mounted for the first pod, or unmounted for the last one.
    pub changed: Notify,
}

/// The on-disk record of a published volume, with everything that is needed to unpublish it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct VolumeRecord {
    /// The node that the volume belongs to, because several agents of a machine can share the
    /// directory.
    #[serde(default)]
    owner: String,
    driver: String,
    handle: String,
    staged: Option<PathBuf>,
    /// Whether the volume has a VolumeAttachment, which must stay while the volume is in use.
    #[serde(default)]
    is_attached: bool,
    /// Whether the pod's `fsGroup` applies to the volume.
    #[serde(default)]
    takes_group: bool,
    /// The driver's `requiresRepublish`.
    #[serde(default)]
    changes: bool,
    /// Whether `NodePublishVolume` has yet to succeed. The mount alone does not show success,
    /// because a driver may mount the volume and then fail before it has filled it or made it
    /// read-only.
    #[serde(default)]
    is_pending: bool,
    /// The CSI access mode in which the volume is published.
    #[serde(default)]
    access_mode: Option<i32>,
}

impl VolumeRecord {
    fn is_of_same_volume(&self, other: &Self) -> bool {
        self.driver == other.driver && self.handle == other.handle
    }

    /// Whether the volume can be used at its target path. The record alone is not enough, because a
    /// reboot removes the mount and keeps the record.
    fn is_ready(&self, target: &Path) -> bool {
        !self.is_pending && dirs::is_mounted(target).unwrap_or(false)
    }
}

impl CsiDrivers {
    /// Uses `root` as the kubelet's root directory.
    pub fn below(root: PathBuf) -> Self {
        Self {
            root,
            registered: Mutex::default(),
            exhausted: Mutex::default(),
            volume_locks: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// The kubelet's root directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Serializes mounting and unmounting a volume. Otherwise, one pod could start to use a volume
    /// while another one unmounts it.
    async fn lock_volume(&self, record: &VolumeRecord) -> OwnedMutexGuard<()> {
        let lock = {
            let mut volume_locks = self.volume_locks.lock();
            volume_locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            let volume = (record.driver.clone(), record.handle.clone());
            Arc::clone(volume_locks.entry(volume).or_default())
        };
        lock.lock_owned().await
    }

    fn get(&self, name: &str) -> Result<Arc<Driver>, Error> {
        let found = self.registered.lock().get(name).cloned();
        found.ok_or_else(|| Error::NotRegistered(name.to_owned()))
    }

    fn dir(&self, pod_uid: &str) -> PathBuf {
        let pod_dir = self.root.join("pods").join(pod_uid);
        pod_dir.join("volumes/kubernetes.io~csi")
    }

    /// The path at which a pod's volume is published.
    pub(crate) fn target_path(&self, pod_uid: &str, name: &str) -> PathBuf {
        self.dir(pod_uid).join(name).join("mount")
    }

    fn staging(&self, driver: &str, handle: &str) -> PathBuf {
        let handle = sha256_hex(handle);
        self.staging_root().join(driver).join(handle).join("globalmount")
    }

    fn staging_root(&self) -> PathBuf {
        self.root.join("plugins/kubernetes.io/csi")
    }

    fn records(&self, pod_uid: &str) -> Vec<(PathBuf, VolumeRecord)> {
        files::list(&self.dir(pod_uid))
            .filter_map(|dir| read_record(&dir).map(|record| (dir, record)))
            .collect()
    }

    fn all_records(&self) -> Vec<(PathBuf, VolumeRecord)> {
        files::list(&self.root.join("pods"))
            .flat_map(|pod| self.records(&pod.file_name().unwrap_or_default().to_string_lossy()))
            .collect()
    }

    /// Whether another pod on this machine uses a volume.
    fn is_used(&self, record: &VolumeRecord, except_pod: &str) -> bool {
        let own = self.dir(except_pod);
        let mut records = self.all_records().into_iter();
        records.any(|(dir, other)| other.is_of_same_volume(record) && !dir.starts_with(&own))
    }

    pub(crate) fn uses_fs_group(&self, pod_uid: &str, name: &str) -> bool {
        read_record(&self.dir(pod_uid).join(name)).is_some_and(|record| record.takes_group)
    }

    /// Asks the driver how many bytes and inodes a pod's volume uses. Returns `None` if the driver
    /// does not report them.
    pub async fn stats(
        &self,
        pod_uid: &str,
        name: &str,
    ) -> Option<Result<[VolumeUsage; 2], Error>> {
        let record = read_record(&self.dir(pod_uid).join(name))?;
        let driver =
            self.get(&record.driver).ok().filter(|it| it.has(Capability::GetVolumeStats))?;
        Some(
            driver
                .stats(&record.handle, &self.target_path(pod_uid, name))
                .await
                .map_err(Into::into),
        )
    }

    /// The node's `status.volumesInUse`.
    pub fn in_use(&self, node: &NodeInfo) -> BTreeSet<String> {
        let owner = owner(node);
        // Read the records of pods first. A record moves from a pod's directory to the staging
        // directory, so the other order could miss it.
        let records = self.all_records().into_iter().chain(self.left_staged(node));
        let records = records.filter(|(_, record)| record.is_attached && record.owner == owner);
        records.map(|(_, record)| unique_volume_name(&record.driver, &record.handle)).collect()
    }
}

/// Whether a CSI driver has published the volume in `dir`, or has been asked to. That is the case
/// if the directory has a record.
pub(crate) fn is_published(dir: &Path) -> bool {
    dir.join(RECORD_FILE).exists()
}

/// Reads the record in a volume's directory. `read_json` logs a record that cannot be read, as
/// happens after a power cut. Such a record may be replaced, because `publish` derives all of it
/// from the pod and its volume.
fn read_record(dir: &Path) -> Option<VolumeRecord> {
    files::read_json(&dir.join(RECORD_FILE)).ok()
}

fn write_record(dir: &Path, record: &VolumeRecord) -> std::io::Result<()> {
    fs::create_dir_all(dir)?;
    let path = dir.join(RECORD_FILE);
    let json = serde_json::to_vec(record)?;
    let mode = Mode::Masked(0o644);
    let durability = Durability::Unsynced;
    atomic_file::replace(&path, &dir.join(NEW_RECORD_FILE), mode, durability, |file| {
        file.write_all(&json)
    })
}

/// Removes the record of a pod's volume, and its directory.
fn remove_record(dir: &Path) -> Result<(), PathError> {
    // This file only exists after an interrupted write. If it stays, `remove_dir` fails.
    let _ = fs::remove_file(dir.join(NEW_RECORD_FILE));
    let removed = fs::remove_file(dir.join(RECORD_FILE)).and_then(|()| fs::remove_dir(dir));
    removed.map_err(with_path(dir))
}

fn owner(node: &NodeInfo) -> String {
    format!("{}/{}", node.cluster_id, node.name)
}

pub fn pods(node: &NodeInfo, csi: &CsiDrivers) -> BTreeSet<String> {
    let owner = owner(node);
    let records = csi.all_records().into_iter();
    let own = records.filter(|(_, record)| record.owner == owner);
    // pods/UID/volumes/kubernetes.io~csi/NAME
    let uid = |dir: &Path| Some(dir.ancestors().nth(3)?.file_name()?.to_owned());
    own.filter_map(|(dir, _)| uid(&dir)).map(|uid| uid.to_string_lossy().into_owned()).collect()
}

/// Unmounts all staged and published volumes of this node without calling their drivers, when the
/// node is removed for good.
pub fn forget_all(node: &NodeInfo, csi: &CsiDrivers) -> std::io::Result<()> {
    let forget_staged = |record: &VolumeRecord, pod_uid: &str| {
        // Another agent of this machine may use the volume too.
        if let Some(staged) = &record.staged
            && !csi.is_used(record, pod_uid)
        {
            dirs::remove(staged)?;
            remove_staging_dir(staged);
        }
        std::io::Result::Ok(())
    };
    for uid in pods(node, csi) {
        for (_, record) in csi.records(&uid) {
            forget_staged(&record, &uid)?;
        }
        // Remove the records last, so that the steps above can be retried after a failure.
        dirs::remove(&csi.root.join("pods").join(uid))?;
    }
    for (_, record) in csi.left_staged(node) {
        forget_staged(&record, "")?;
    }
    Ok(())
}

fn sha256_hex(text: &str) -> String {
    hex::encode(Sha256::digest(text.as_bytes()))
}

/// The directory name of a CSI volume within its pod, or `None` for other volume types.
pub fn name(cache: &ObjectCache, pod: &Pod, volume: &Volume) -> Option<String> {
    volume_request(cache, pod, volume).map(|request| request.name)
}

/// Unpublishes the volumes of a pod, and unstages those that no other pod of this machine uses.
pub async fn unpublish(drivers: &CsiDrivers, pod_uid: &str) -> Result<(), Error> {
    for (dir, record) in drivers.records(pod_uid) {
        let _guard = drivers.lock_volume(&record).await;
        let driver = drivers.get(&record.driver)?;
        let target = dir.join("mount");
        driver.unpublish(&record.handle, &target).await?;
        if !drivers.is_used(&record, pod_uid) {
            drivers.unstage_or_defer(&record).await?;
        }
        // The driver may have removed the mount point already. For a block volume, it is a file.
        let _ = fs::remove_dir(&target).or_else(|_| fs::remove_file(&target));
        remove_record(&dir)?;
        drivers.changed.notify_one();
    }
    // Remove the pod's empty directories, but keep their parent `pods`. Drivers have mounted that
    // directory, and would not see a new one.
    let pods = drivers.root.join("pods");
    let mut dir = drivers.dir(pod_uid);
    while dir != pods && fs::remove_dir(&dir).is_ok() {
        dir.pop();
    }
    Ok(())
}
