//! Dynamic resource allocation (DRA): drivers prepare the devices of a pod's ResourceClaims before
//! its first container starts, and unprepare them before the pod is reported as terminated
//! (upstream `pkg/kubelet/cm/dra`).
//!
//! Prepared devices are recorded in the pod's directory, so that they survive a restart of the
//! agent. Containers get them by their Container Device Interface (CDI) names.
//!
//! Device plugins, the older way to provide devices, are in `plugins`. `pod_resources` tells
//! other programs about the devices of both kinds. [`PluginWatcher`] registers their drivers, and
//! also CSI drivers, because all of them share one directory.
//!
//! Not supported: device health.

mod drivers;
pub mod fake_driver;
mod grpc_socket;
mod list_file;
mod plugin_watcher;
pub mod plugins;
pub mod pod_resources;
mod stale_slices;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::api::resource::v1::ResourceClaim;
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::files::{self, PathError, with_path};
use kontiki_agent_core::kubelet_plugin;
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_apimachinery::devices::{
    CLAIMS, ResolvedClaim, extended, is_reserved_for, pod_claims, resolve_claim,
};
use serde::{Deserialize, Serialize};

pub use self::drivers::DraDrivers;
pub use self::plugin_watcher::PluginWatcher;

/// The file in a pod's directory that records its prepared claims.
const RECORD_FILE: &str = "devices.json";
/// The name under which the claim for a pod's extended resources is recorded. No entry in the pod's
/// `resourceClaims` can have this name.
const EXTENDED_ENTRY: &str = "(extended resources)";

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("resource claim {0:?} not created yet")]
    NotCreated(String),
    #[error("resourceclaim {0:?} not found")]
    NotFound(String),
    #[error("pod {pod} is not allowed to use resource claim {claim}")]
    NotReserved { pod: String, claim: String },
    #[error("resource claim {0} is not allocated")]
    NotAllocated(String),
    #[error(
        "old ResourceClaim with same name {name} and different UID {uid} still exists (previous pod force-deleted?!)"
    )]
    OldClaim { name: String, uid: String },
    #[error("DRA driver {0} is not registered")]
    NotRegistered(String),
    #[error("{driver} could not {action} resource claim {claim}: {source}")]
    Driver {
        driver: String,
        action: &'static str,
        claim: String,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error(transparent)]
    Connect(#[from] kubelet_plugin::Error),
    #[error(transparent)]
    Path(#[from] PathError),
}

/// The part of a pod's ResourceClaim that one driver serves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PreparedClaim {
    /// The name of the claim's entry in the pod's `resourceClaims`.
    entry: String,
    driver: String,
    namespace: String,
    name: String,
    uid: String,
    /// Empty until the driver has prepared them.
    devices: Vec<PreparedDevice>,
}

impl PreparedClaim {
    /// Whether this claim has the name of a deleted claim `old`.
    fn replaces(&self, old: &Self) -> bool {
        self.namespace == old.namespace && self.name == old.name && self.uid != old.uid
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PreparedDevice {
    /// The requests of the claim that the device satisfies; empty means all.
    requests: Vec<String>,
    ids: Vec<String>,
    /// The device's pool. Records of earlier releases have neither the pool nor the device's name.
    #[serde(default)]
    pool: String,
    #[serde(default)]
    name: String,
    #[serde(default)]
    share_id: Option<String>,
}

pub async fn prepare(
    node: &NodeInfo,
    cache: &ObjectCache,
    devices: &DraDrivers,
    pod: &Pod,
) -> Result<(), Error> {
    let extended = extended::claim_name(pod);
    if pod_claims(pod).is_empty() && extended.is_none() {
        return Ok(());
    }
    let mut names: Vec<_> = extended.map(|name| (EXTENDED_ENTRY, name)).into_iter().collect();
    for entry in pod_claims(pod) {
        let name = match resolve_claim(pod, entry) {
            ResolvedClaim::Claim(name) => name,
            ResolvedClaim::NotNeeded => continue,
            ResolvedClaim::Pending => return Err(Error::NotCreated(entry.name.clone())),
        };
        names.push((&entry.name, name));
    }
    let mut prepared = Vec::new();
    for (entry, name) in names {
        let claim: Option<ResourceClaim> = cache.get(CLAIMS, pod.namespace(), name);
        let claim = claim.ok_or_else(|| Error::NotFound(name.to_owned()))?;
        prepared.extend(split_by_driver(pod, entry, &claim)?);
    }
    let _guard = devices.lock().await;
    // Check the drivers before recording anything. A claim that is recorded for a missing driver
    // could not be unprepared, so the pod could never be removed.
    for part in &prepared {
        devices.require(&part.driver)?;
    }
    // Drivers may know claims by their names, so the old one must be unprepared first.
    for old in others(node, pod.uid()) {
        if prepared.iter().any(|new| new.replaces(&old)) {
            return Err(Error::OldClaim { name: old.name, uid: old.uid });
        }
    }
    // Record the claims before calling the drivers, so that an interrupted preparation is also
    // reverted later.
    write(node, pod.uid(), &prepared)?;
    for part in &mut prepared {
        part.devices = devices.prepare(part).await?;
    }
    write(node, pod.uid(), &prepared)
}

fn split_by_driver(
    pod: &Pod,
    entry: &str,
    claim: &ResourceClaim,
) -> Result<Vec<PreparedClaim>, Error> {
    let metadata = &claim.metadata;
    let name = metadata.name.clone().unwrap_or_default();
    if !is_reserved_for(claim, pod.uid()) {
        let pod = format!("{} ({})", pod.name(), pod.uid());
        return Err(Error::NotReserved { pod, claim: name });
    }
    let status = claim.status.as_ref();
    let allocation = status
        .and_then(|status| status.allocation.as_ref())
        .ok_or_else(|| Error::NotAllocated(name.clone()))?;
    let devices = allocation.devices.iter();
    let results = devices.flat_map(|devices| devices.results.iter().flatten());
    let drivers: BTreeSet<&String> = results.map(|result| &result.driver).collect();
    let part = |driver: &String| PreparedClaim {
        entry: entry.to_owned(),
        driver: driver.clone(),
        namespace: metadata.namespace.clone().unwrap_or_default(),
        name: name.clone(),
        uid: metadata.uid.clone().unwrap_or_default(),
        devices: Vec::new(),
    };
    Ok(drivers.into_iter().map(part).collect())
}

/// The claims that a container uses, as pairs of the pod's name for the claim and the selected
/// request, if any.
fn container_claims<'a>(
    pod: &'a Pod,
    container: &'a Container,
) -> Vec<(&'a str, Option<&'a String>)> {
    let resources = container.resources.as_ref();
    let named = resources.into_iter().flat_map(|it| it.claims.iter().flatten());
    let mut claims: Vec<_> =
        named.map(|claim| (claim.name.as_str(), claim.request.as_ref())).collect();
    let mappings = extended::claim_status(pod).into_iter().flat_map(|it| &it.request_mappings);
    let own = mappings.filter(|mapping| mapping.container_name == container.name);
    claims.extend(own.map(|mapping| (EXTENDED_ENTRY, Some(&mapping.request_name))));
    claims
}

pub fn ids(node: &NodeInfo, pod: &Pod, container: &Container) -> Vec<String> {
    let claims = container_claims(pod, container);
    if claims.is_empty() {
        return Vec::new();
    }
    let prepared = read(node, pod.uid());
    let mut ids = BTreeSet::new();
    for (entry, request) in claims {
        let parts = prepared.iter().filter(|part| part.entry == entry);
        let devices = parts.flat_map(|part| &part.devices);
        let requested = devices.filter(|device| request.is_none_or(|name| device.is_for(name)));
        ids.extend(requested.flat_map(|device| device.ids.clone()));
    }
    ids.into_iter().collect()
}

impl PreparedDevice {
    fn is_for(&self, request: &str) -> bool {
        // A subrequest is named `REQUEST/SUBREQUEST`.
        let base = |named: &String| named.split('/').next() == Some(request);
        self.requests.is_empty() || self.requests.iter().any(base)
    }
}

/// Frees the devices that a pod got from device plugins, and unprepares the pod's claims that no
/// other pod uses.
pub async fn unprepare(node: &NodeInfo, devices: &DraDrivers, pod_uid: &str) -> Result<(), Error> {
    plugins::release(node, pod_uid)?;
    let path = record_path(node, pod_uid);
    if !path.exists() {
        return Ok(());
    }
    let _guard = devices.lock().await;
    let others = others(node, pod_uid);
    for part in read(node, pod_uid) {
        let is_same =
            |other: &PreparedClaim| (&other.uid, &other.driver) == (&part.uid, &part.driver);
        if !others.iter().any(is_same) {
            devices.unprepare(&part).await?;
        }
    }
    Ok(fs::remove_file(&path).map_err(with_path(&path))?)
}

pub fn pods(node: &NodeInfo) -> BTreeSet<String> {
    files::list(&node.data_dir.join("pods"))
        .filter(|dir| dir.join(RECORD_FILE).exists())
        .filter_map(|dir| Some(dir.file_name()?.to_string_lossy().into_owned()))
        .collect()
}

/// The prepared claims of all other pods on this machine.
fn others(node: &NodeInfo, except_pod: &str) -> Vec<PreparedClaim> {
    let others = pods(node).into_iter().filter(|uid| uid != except_pod);
    others.flat_map(|uid| read(node, &uid)).collect()
}

fn record_path(node: &NodeInfo, pod_uid: &str) -> PathBuf {
    node.pod_dir(pod_uid).join(RECORD_FILE)
}

fn read(node: &NodeInfo, pod_uid: &str) -> Vec<PreparedClaim> {
    files::read_json(&record_path(node, pod_uid)).unwrap_or_default()
}

fn write(node: &NodeInfo, pod_uid: &str, prepared: &[PreparedClaim]) -> Result<(), Error> {
    let path = record_path(node, pod_uid);
    let text = serde_json::to_vec(prepared).expect("strings and lists can be serialized");
    let written = fs::create_dir_all(node.pod_dir(pod_uid)).and_then(|()| fs::write(&path, text));
    Ok(written.map_err(with_path(&path))?)
}
