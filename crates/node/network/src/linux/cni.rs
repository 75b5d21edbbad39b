//! Plugins of the Container Network Interface (specification 1.1), which can connect pods instead
//! of our own links and routes.
//!
//! The result of each ADD is recorded together with its configuration, so that DEL gets the same
//! input even after a restart of the agent or a change of the configuration. The pod's network
//! namespace is kept until then, because plugins need it to clean up the host. Plugins implement
//! host ports; Services and NetworkPolicies remain in this crate.

mod netns;
mod request;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::sync::OwnedMutexGuard;

use self::request::address;
use crate::{Error, PodAttachment, Result};

const TIMEOUT: Duration = Duration::from_secs(60);
/// The name of the interface inside a pod.
const LINK: &str = "eth0";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cni {
    /// The first configuration file in this directory is used.
    pub config_dir: PathBuf,
    pub bin_dir: PathBuf,
    /// The directory of the recorded results.
    pub state_dir: PathBuf,
}

pub struct Plugins {
    paths: Cni,
    /// One lock per pod uid, so that plugins never run concurrently for a pod.
    pod_locks: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
}

fn failed(reason: impl std::fmt::Display) -> Error {
    Error::Program { program: "CNI plugin", reason: reason.to_string() }
}

impl Plugins {
    pub fn new(paths: Cni) -> Self {
        Self { paths, pod_locks: Mutex::default() }
    }

    async fn lock_pod(&self, pod_uid: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut pod_locks = self.pod_locks.lock();
            pod_locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            Arc::clone(pod_locks.entry(pod_uid.to_owned()).or_default())
        };
        lock.lock_owned().await
    }

    /// Checks that a configuration exists, and that plugins which support `STATUS` are ready.
    pub async fn ready(&self) -> Result<()> {
        let network = request::network(&self.paths.config_dir)?;
        if !request::has_status(&network) {
            return Ok(());
        }
        let record = json!({"network": network});
        for plugin in network["plugins"].as_array().into_iter().flatten() {
            self.run("STATUS", plugin, &record, Path::new("")).await?;
        }
        Ok(())
    }

    /// The record files of a pod, one per sandbox.
    pub fn records(&self, pod_uid: &str) -> Vec<PathBuf> {
        let all =
            fs::read_dir(&self.paths.state_dir).into_iter().flatten().flatten().map(|it| it.path());
        let is_own = |record_path: &PathBuf| {
            record_path.extension().is_some_and(|extension| extension == "json")
                && pod_of(record_path).is_some_and(|uid| uid.starts_with(pod_uid))
        };
        all.filter(is_own).collect()
    }

    pub fn pods(&self) -> BTreeSet<String> {
        let records = self.records("");
        records.iter().filter_map(|record_path| pod_of(record_path)).collect()
    }

    fn record_path(&self, attachment: &PodAttachment) -> PathBuf {
        let name = format!("{}_{}.json", attachment.pod_uid, attachment.sandbox);
        self.paths.state_dir.join(name)
    }

    /// Whether the plugins were given a pod's host ports. If its record has no `ports`, nftables
    /// rules open them instead.
    pub fn handles_ports(&self, attachment: &PodAttachment) -> bool {
        read(&self.record_path(attachment)).is_some_and(|record| record["ports"].is_array())
    }

    /// Connects a pod, unless it is connected already, and returns its address.
    pub async fn add(&self, attachment: &PodAttachment) -> Result<Ipv4Addr> {
        let PodAttachment { pod_uid, sandbox, .. } = attachment;
        let _guard = self.lock_pod(pod_uid).await;
        let record_path = self.record_path(attachment);
        if let Some(address) = read(&record_path).and_then(|record| address(&record["result"])) {
            return Ok(address);
        }
        // Undo an incomplete ADD, or that of a previous sandbox.
        for record_path in self.records(pod_uid) {
            self.remove(&record_path).await?;
        }
        if !attachment.disables_ipv6 {
            super::namespace::add_ipv6_loopback(attachment.pid).await?;
        }
        let network = request::network(&self.paths.config_dir)?;
        let mut record = json!({
            "sandbox": sandbox, "network": network, "ports": request::ports(&attachment.host_ports),
            "args": format!(
                "IgnoreUnknown=1;K8S_POD_NAMESPACE={};K8S_POD_NAME={};K8S_POD_INFRA_CONTAINER_ID={sandbox};\
                 K8S_POD_UID={pod_uid}",
                attachment.pod_namespace, attachment.pod_name
            ),
        });
        // Write the record first, so that an interrupted ADD is undone too.
        fs::create_dir_all(&self.paths.state_dir).map_err(failed)?;
        write_record(&record_path, &record)?;
        let namespace = netns::hold(&record_path, attachment.pid).map_err(|error| {
            failed(format!("failed to bind-mount the pod's network namespace: {error}"))
        })?;
        for plugin in network["plugins"].as_array().into_iter().flatten() {
            record["result"] = self.run("ADD", plugin, &record, &namespace).await?;
        }
        write_record(&record_path, &record)?;
        address(&record["result"]).ok_or_else(|| failed("the result contains no IPv4 address"))
    }

    async fn remove(&self, record_path: &Path) -> Result<()> {
        let record = match fs::read(record_path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            text => text.map_err(failed)?,
        };
        // A corrupt record contains nothing to revert.
        let record = parse(record_path, &record).unwrap_or_default();
        let namespace = netns::find(record_path).unwrap_or_default();
        for plugin in record["network"]["plugins"].as_array().into_iter().flatten().rev() {
            self.run("DEL", plugin, &record, &namespace).await?;
        }
        netns::release(record_path).map_err(failed)?;
        fs::remove_file(record_path).map_err(failed)
    }

    /// Runs DEL for records. If a plugin fails, its record is kept for another attempt.
    pub async fn undo(&self, records: Vec<PathBuf>) {
        for record_path in records {
            let _guard = self.lock_pod(&pod_of(&record_path).unwrap_or_default()).await;
            if let Err(error) = self.remove(&record_path).await {
                tracing::warn!(%error, record_path = %record_path.display(), "CNI plugins failed to disconnect a pod");
            }
        }
    }

    /// Disconnects all pods. Their namespaces are released even if plugins fail.
    pub async fn clean_up(&self) {
        self.undo(self.records("")).await;
        for record_path in self.records("") {
            if let Err(error) = netns::release(&record_path) {
                tracing::warn!(%error, record_path = %record_path.display(), "failed to release the network namespace of a pod");
            }
        }
    }

    async fn run(
        &self,
        command: &str,
        plugin: &Value,
        record: &Value,
        namespace: &Path,
    ) -> Result<Value> {
        let kind = plugin["type"].as_str().unwrap_or_default();
        let is_name = !kind.is_empty() && Path::new(kind).components().count() == 1;
        if !is_name || kind.starts_with('.') {
            return Err(failed(format!("invalid plugin type {kind:?}: expected a file name")));
        }
        let request = request::request(plugin, record).to_string();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let child = Command::new(self.paths.bin_dir.join(kind))
            .env("CNI_COMMAND", command)
            .env("CNI_CONTAINERID", text(&record["sandbox"]))
            .env("CNI_NETNS", namespace)
            .env("CNI_IFNAME", LINK)
            .env("CNI_ARGS", text(&record["args"]))
            .env("CNI_PATH", &self.paths.bin_dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| failed(format!("{kind}: {error}")))?;
        let output = super::programs::communicate(child, request.as_bytes(), TIMEOUT)
            .await
            .map_err(|error| failed(format!("{kind}: {error}")))?;
        let output_json: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        if output.status.success() {
            return Ok(output_json);
        }
        let message = output_json["msg"].as_str().unwrap_or("failed without an error message");
        let details = output_json["details"].as_str().unwrap_or_default();
        Err(failed(format!("{kind}: {message} {details}").trim_end()))
    }
}

/// Writes a record atomically, because the agent may stop at any moment.
fn write_record(record_path: &Path, record: &Value) -> Result<()> {
    let new = record_path.with_extension("new");
    let written = fs::write(&new, record.to_string());
    written.and_then(|()| fs::rename(&new, record_path)).map_err(failed)
}

fn read(record_path: &Path) -> Option<Value> {
    match fs::read(record_path) {
        Ok(json) => parse(record_path, &json),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => {
            tracing::warn!(%error, path = %record_path.display(), "failed to read a CNI record");
            None
        }
    }
}

fn parse(record_path: &Path, json: &[u8]) -> Option<Value> {
    let log = |error: &serde_json::Error| tracing::warn!(%error, path = %record_path.display(), "ignoring a corrupt CNI record");
    serde_json::from_slice(json).inspect_err(log).ok()
}

fn pod_of(record_path: &Path) -> Option<String> {
    let name = record_path.file_name()?.to_str()?;
    Some(name.split_once('_')?.0.to_owned())
}
