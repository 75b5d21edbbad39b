//! Volumes of CSI drivers: the node's half of what a kubelet does for them (upstream `pkg/volume/csi`).
//!
//! Drivers run as pods and register with a socket in `plugins_registry`. Their manifests contain the paths of a kubelet's
//! directories, so the same ones are used here. Every published volume is recorded beside its mount, so that a restarted agent
//! can unpublish it.
//!
//! Here is what the node knows about drivers and published volumes; `publish` mounts the volumes of a pod. Deliberately absent:
//! when to make, attach and grow volumes. The sidecars that come with drivers know that, or the control plane (`control`).

pub mod control;
pub(crate) mod messages;
mod publish;
mod register;
#[cfg(test)]
mod tests;
mod wanted;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Pod, Volume};
use kontiki_apimachinery::volumes::used_volume_name;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::sync::{Notify, OwnedMutexGuard};

use self::messages::Driver;
pub use self::publish::publish;
pub use self::register::watch;
use self::wanted::wanted;
use crate::node::Node;
use crate::pod::folder;

/// A kubelet's folder, which drivers' manifests name.
const ROOT: &str = "/var/lib/kubelet";
/// The name of the file that records a published volume, beside its mount.
const NOTE: &str = "kontiki.json";

/// Its holder may mount or unmount a volume.
type Turn = Arc<tokio::sync::Mutex<()>>;

/// The drivers that have registered.
pub struct Drivers {
    root: PathBuf,
    known: Mutex<BTreeMap<String, Arc<Driver>>>,
    /// By driver and handle: a volume is got and given back by one pod at a time.
    turns: Mutex<BTreeMap<(String, String), Turn>>,
    /// Notified when a volume is mounted for the first pod, or unmounted for the last one.
    pub changed: Notify,
}

impl Default for Drivers {
    fn default() -> Self {
        Self::below(PathBuf::from(ROOT))
    }
}

/// What is needed to take a volume back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Note {
    /// The node that the volume belongs to, because several agents of a machine can share the directory.
    #[serde(default)]
    owner: String,
    driver: String,
    handle: String,
    /// Where it is staged, if it is.
    staged: Option<PathBuf>,
    /// Whether it is attached to the node, and stays so while it is used.
    #[serde(default)]
    is_attached: bool,
    /// Whether the pod's group gets it.
    #[serde(default)]
    takes_group: bool,
    /// Whether the driver is asked again now and then.
    #[serde(default)]
    changes: bool,
}

impl Drivers {
    /// Drivers that find a kubelet's folders below this one.
    pub(crate) fn below(root: PathBuf) -> Self {
        Self {
            root,
            known: Mutex::default(),
            turns: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Serializes mounting and unmounting a volume. Otherwise, one pod could start to use a volume while another one unmounts
    /// it.
    async fn turn(&self, note: &Note) -> OwnedMutexGuard<()> {
        let turn = {
            let mut turns = self.turns.lock();
            turns.retain(|_, turn| Arc::strong_count(turn) > 1);
            let volume = (note.driver.clone(), note.handle.clone());
            Arc::clone(turns.entry(volume).or_default())
        };
        turn.lock_owned().await
    }

    fn get(&self, name: &str) -> Result<Arc<Driver>, String> {
        let found = self.known.lock().get(name).cloned();
        found.ok_or_else(|| {
            format!("driver name {name} not found in the list of registered CSI drivers")
        })
    }

    fn folder(&self, pod_uid: &str) -> PathBuf {
        self.root
            .join("pods")
            .join(pod_uid)
            .join("volumes/kubernetes.io~csi")
    }

    /// Where a pod's volume is published.
    pub fn place(&self, pod_uid: &str, name: &str) -> PathBuf {
        self.folder(pod_uid).join(name).join("mount")
    }

    fn staging(&self, driver: &str, handle: &str) -> PathBuf {
        let handle = hex(handle);
        let folder = self.root.join("plugins/kubernetes.io/csi").join(driver);
        folder.join(handle).join("globalmount")
    }

    fn notes(&self, pod_uid: &str) -> Vec<(PathBuf, Note)> {
        let entries = fs::read_dir(self.folder(pod_uid))
            .into_iter()
            .flatten()
            .flatten();
        let folders = entries.map(|entry| entry.path());
        let notes = folders.filter_map(|folder| Some((read_note(&folder)?, folder)));
        notes.map(|(note, folder)| (folder, note)).collect()
    }

    /// Those of all pods of this machine.
    fn all_notes(&self) -> Vec<(PathBuf, Note)> {
        let pods = fs::read_dir(self.root.join("pods"));
        let pods = pods.into_iter().flatten().flatten();
        let notes = pods.flat_map(|entry| self.notes(&entry.file_name().to_string_lossy()));
        notes.collect()
    }

    /// Whether another pod of this machine has a volume.
    fn is_used(&self, note: &Note, but_pod: &str) -> bool {
        let own = self.folder(but_pod);
        let mut others = self.all_notes().into_iter();
        others.any(|(folder, other)| {
            let is_same = other.driver == note.driver && other.handle == note.handle;
            is_same && !folder.starts_with(&own)
        })
    }

    /// Whether the pod's group is to get a volume.
    pub fn takes_group(&self, pod_uid: &str, name: &str) -> bool {
        let folder = self.folder(pod_uid).join(name);
        let mut notes = self.notes(pod_uid).into_iter();
        notes.any(|(of, note)| of == folder && note.takes_group)
    }

    /// The attached volumes that are mounted for a node, as its status names them.
    pub fn in_use(&self, node: &Node) -> BTreeSet<String> {
        let (owner, notes) = (owner(node), self.all_notes().into_iter());
        let notes = notes.filter(|(_, note)| note.is_attached && note.owner == owner);
        let names = notes.map(|(_, note)| used_volume_name(&note.driver, &note.handle));
        names.collect()
    }
}

fn read_note(folder: &Path) -> Option<Note> {
    serde_json::from_slice(&fs::read(folder.join(NOTE)).ok()?).ok()
}

fn write_note(folder: &Path, note: &Note) -> std::io::Result<()> {
    fs::create_dir_all(folder)?;
    fs::write(folder.join(NOTE), serde_json::to_vec(note)?)
}

fn owner(node: &Node) -> String {
    format!("{}/{}", node.cluster_id, node.name)
}

/// Uids of the pods that have volumes of this node.
pub fn pods(node: &Node) -> BTreeSet<String> {
    let owner = owner(node);
    let notes = node.csi.all_notes().into_iter();
    let own = notes.filter(|(_, note)| note.owner == owner);
    // pods/UID/volumes/kubernetes.io~csi/NAME
    let uid = |folder: &Path| Some(folder.ancestors().nth(3)?.file_name()?.to_owned());
    let uids = own.filter_map(|(folder, _)| uid(&folder));
    uids.map(|uid| uid.to_string_lossy().into_owned()).collect()
}

/// Unmounts what drivers staged and published for this node's pods, for a node that is taken down for good: no driver is
/// asked.
pub fn forget_all(node: &Node) -> std::io::Result<()> {
    for uid in pods(node) {
        for (_, note) in node.csi.notes(&uid) {
            // Another agent of this machine may use the volume too.
            let is_used = node.csi.is_used(&note, &uid);
            if let Some(staged) = note.staged.filter(|_| !is_used) {
                folder::remove(&staged)?;
                let _ = staged.parent().map(fs::remove_dir);
            }
        }
        // With the notes: until here it can be tried again.
        folder::remove(&node.csi.root.join("pods").join(uid))?;
    }
    Ok(())
}

fn hex(text: &str) -> String {
    let digest = Sha256::digest(text.as_bytes());
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The name that a pod's folder has for a volume of a driver; `None` for volumes of other kinds.
pub fn name(node: &Node, pod: &Pod, volume: &Volume) -> Option<String> {
    wanted(node, pod, volume).map(|wanted| wanted.name)
}

/// Unpublishes the volumes of a pod, and unstages those that no other pod of this machine uses.
pub async fn unpublish(node: &Node, pod_uid: &str) -> Result<(), String> {
    let drivers = &node.csi;
    for (folder, note) in drivers.notes(pod_uid) {
        let _turn = drivers.turn(&note).await;
        let driver = drivers.get(&note.driver)?;
        let place = folder.join("mount");
        driver.unpublish(&note.handle, &place).await?;
        if let Some(staged) = &note.staged
            && !drivers.is_used(&note, pod_uid)
        {
            driver.unstage(&note.handle, staged).await?;
            // Only when they are empty: what is in them is not ours.
            let _ = fs::remove_dir(staged);
            let _ = staged.parent().map(fs::remove_dir);
        }
        // Drivers remove the mount point, or not; that of a device is a file.
        let _ = fs::remove_dir(&place).or_else(|_| fs::remove_file(&place));
        let removed = fs::remove_file(folder.join(NOTE)).and_then(|()| fs::remove_dir(&folder));
        removed.map_err(|error| format!("{}: {error}", folder.display()))?;
        drivers.changed.notify_one();
    }
    // The parent directory of all pods is kept: drivers have mounted it, and would not see a new one.
    let (pods, mut folder) = (drivers.root.join("pods"), drivers.folder(pod_uid));
    while folder != pods && fs::remove_dir(&folder).is_ok() {
        folder.pop();
    }
    Ok(())
}
