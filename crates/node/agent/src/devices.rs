//! Devices that a pod gets through ResourceClaims. Their drivers prepare them before the first container starts, and release
//! them before the pod is reported as finished (upstream `pkg/kubelet/cm/dra`).
//!
//! What was prepared is noted in the pod's folder, where an agent that restarts finds it. Containers get their devices by
//! the names of the Container Device Interface.
//!
//! Deliberately absent: devices' health, and removing the ResourceSlices of a driver that went away.

mod drivers;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

pub use drivers::Drivers;
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::api::resource::v1::ResourceClaim;
use kontiki_kinds::resource::devices::{Behind, CLAIMS, behind, entries, is_reserved_for};
use serde::{Deserialize, Serialize};

use crate::node::Node;
use crate::pod::PodExt as _;

/// What was prepared, in a pod's folder.
const NOTE: &str = "devices.json";

/// A claim of a pod at one driver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Share {
    /// The pod's name for the claim.
    entry: String,
    driver: String,
    namespace: String,
    name: String,
    uid: String,
    /// Empty until the driver has said.
    devices: Vec<Prepared>,
}

/// A device that is ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Prepared {
    /// Requests of the claim that it is for; none for all.
    requests: Vec<String>,
    /// What a container gets of it.
    ids: Vec<String>,
}

/// Has a pod's devices prepared; an error in words.
pub async fn prepare(node: &Node, pod: &Pod) -> Result<(), String> {
    if entries(pod).is_empty() || !node.writes_files {
        return Ok(());
    }
    let mut shares = Vec::new();
    for entry in entries(pod) {
        let name = match behind(pod, entry) {
            Behind::Claim(name) => name,
            Behind::Nothing => continue,
            Behind::Waiting => {
                return Err(format!("resource claim {:?} not created yet", entry.name));
            }
        };
        let claim: Option<ResourceClaim> = node.mirror.get(CLAIMS, pod.namespace(), name);
        let claim = claim.ok_or_else(|| format!("resourceclaim {name:?} not found"))?;
        shares.extend(shares_of(pod, &entry.name, &claim)?);
    }
    let _turn = node.devices.turn().await;
    // Recorded before the drivers are called, so that a preparation that was interrupted is reverted too.
    write(node, pod.uid(), &shares)?;
    for share in &mut shares {
        share.devices = node.devices.prepare(share).await?;
    }
    write(node, pod.uid(), &shares)
}

/// A claim by the drivers that have devices for it.
fn shares_of(pod: &Pod, entry: &str, claim: &ResourceClaim) -> Result<Vec<Share>, String> {
    let metadata = &claim.metadata;
    let name = metadata.name.clone().unwrap_or_default();
    if !is_reserved_for(claim, pod.uid()) {
        let (pod, uid) = (pod.name(), pod.uid());
        return Err(format!(
            "pod {pod} ({uid}) is not allowed to use resource claim {name}"
        ));
    }
    let status = claim.status.as_ref();
    let allocation = status.and_then(|status| status.allocation.as_ref());
    let allocation = allocation.ok_or_else(|| format!("resource claim {name} is not allocated"))?;
    let devices = allocation.devices.iter();
    let results = devices.flat_map(|devices| devices.results.iter().flatten());
    let drivers: BTreeSet<&String> = results.map(|result| &result.driver).collect();
    let share = |driver: &String| Share {
        entry: entry.to_owned(),
        driver: driver.clone(),
        namespace: metadata.namespace.clone().unwrap_or_default(),
        name: name.clone(),
        uid: metadata.uid.clone().unwrap_or_default(),
        devices: Vec::new(),
    };
    Ok(drivers.into_iter().map(share).collect())
}

/// What a container gets of its pod's devices.
pub fn ids(node: &Node, pod: &Pod, container: &Container) -> Vec<String> {
    let resources = container.resources.as_ref();
    let claims = resources.and_then(|resources| resources.claims.as_deref());
    let Some(claims) = claims.filter(|_| node.writes_files) else {
        return Vec::new();
    };
    let shares = read(node, pod.uid());
    let mut ids = BTreeSet::new();
    for claim in claims {
        let own = shares.iter().filter(|share| share.entry == claim.name);
        let devices = own.flat_map(|share| &share.devices);
        let fits = |device: &&Prepared| match &claim.request {
            Some(request) => device.is_for(request),
            None => true,
        };
        ids.extend(devices.filter(fits).flat_map(|device| device.ids.clone()));
    }
    ids.into_iter().collect()
}

impl Prepared {
    fn is_for(&self, request: &str) -> bool {
        // One of several alternatives is called `REQUEST/ALTERNATIVE`.
        let base = |named: &String| named.split('/').next() == Some(request);
        self.requests.is_empty() || self.requests.iter().any(base)
    }
}

/// Takes back what was prepared for a pod.
pub async fn take_back(node: &Node, pod_uid: &str) -> Result<(), String> {
    let note = note(node, pod_uid);
    if !node.writes_files || !note.exists() {
        return Ok(());
    }
    let _turn = node.devices.turn().await;
    let others = others(node, pod_uid);
    for share in read(node, pod_uid) {
        let is_same = |other: &Share| (&other.uid, &other.driver) == (&share.uid, &share.driver);
        if !others.iter().any(is_same) {
            node.devices.take_back(&share).await?;
        }
    }
    fs::remove_file(&note).map_err(|error| format!("{}: {error}", note.display()))
}

/// Uids of the pods that have devices.
pub fn pods(node: &Node) -> BTreeSet<String> {
    let pods = fs::read_dir(node.data_dir.join("pods"));
    let pods = pods.into_iter().flatten().flatten();
    let uids = pods.map(|entry| entry.file_name().to_string_lossy().into_owned());
    uids.filter(|uid| note(node, uid).exists()).collect()
}

/// What the other pods of this machine have.
fn others(node: &Node, but_pod: &str) -> Vec<Share> {
    let others = pods(node).into_iter().filter(|uid| uid != but_pod);
    others.flat_map(|uid| read(node, &uid)).collect()
}

fn note(node: &Node, pod_uid: &str) -> PathBuf {
    node.pod_dir(pod_uid).join(NOTE)
}

fn read(node: &Node, pod_uid: &str) -> Vec<Share> {
    let text = fs::read(note(node, pod_uid)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

fn write(node: &Node, pod_uid: &str, shares: &[Share]) -> Result<(), String> {
    let note = note(node, pod_uid);
    let text = serde_json::to_vec(shares).unwrap_or_default();
    let written = fs::create_dir_all(node.pod_dir(pod_uid)).and_then(|()| fs::write(&note, text));
    written.map_err(|error| format!("{}: {error}", note.display()))
}
