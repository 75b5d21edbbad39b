//! Runs the plugins of the Container Network Interface (specification 1.1) for a container runtime
//! that does not do so itself. The built-in plugin is called directly, without a process.
//!
//! The result of each ADD is recorded together with its configuration, so that DEL gets the same
//! input even after a restart of the agent or a change of the configuration. The pod's network
//! namespace is kept until then, because plugins need it to clean up the host. The plugins of
//! another network also implement host ports.

mod install;
mod netns;
mod request;
pub(super) mod result;
pub(super) mod socket;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{ErrorKind, Write as _};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use kontiki_io::atomic_file::{self, Durability, Mode};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::sync::OwnedMutexGuard;

use self::request::address;
use super::namespace::{self, POD_LINK, Plan};
use crate::plugin::{self, lists};
use crate::{Error, PodAttachment, Result};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The CNI directories of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cni {
    pub config_dir: PathBuf,
    pub bin_dir: PathBuf,
    pub data_dir: PathBuf,
    /// Whether the user has chosen `config_dir`. The agent then writes no list there.
    pub is_user_managed: bool,
}

impl Cni {
    /// From the keys `data-dir`, `cni-config-dir` and `cni-bin-dir`.
    pub fn new(data_dir: &Path, config_dir: Option<&Path>, bin_dir: &Path) -> Self {
        let is_user_managed = config_dir.is_some();
        let (config_dir, bin_dir) = plugin::directories(data_dir, config_dir, bin_dir);
        Self { config_dir, bin_dir, data_dir: data_dir.to_owned(), is_user_managed }
    }
}

pub struct Plugins {
    paths: Cni,
    /// The directory of the recorded results.
    state_dir: PathBuf,
    replace_network: bool,
    has_updated_files: AtomicBool,
    /// One lock per pod uid, so that plugins never run concurrently for a pod.
    pod_locks: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
}

pub(super) fn failed(reason: impl std::fmt::Display) -> Error {
    Error::Program { program: "CNI plugin", reason: reason.to_string() }
}

impl Plugins {
    pub fn new(paths: Cni) -> Self {
        Self {
            state_dir: paths.data_dir.join("cni"),
            replace_network: paths.is_user_managed && plugin::replaces_network(&paths.config_dir),
            has_updated_files: AtomicBool::new(false),
            paths,
            pod_locks: Mutex::default(),
        }
    }

    /// Whether the node's own configuration replaces the built-in pod network.
    pub(super) fn replace_network(&self) -> bool {
        self.replace_network
    }

    pub(super) fn log_directories(&self) {
        if !self.paths.is_user_managed {
            plugin::log_choice(&self.paths.data_dir);
        }
    }

    /// Installs the built-in plugin and its list, or removes the list. A failure is only logged,
    /// because `add` needs neither file, and a runtime that does need them says so.
    pub(super) async fn update_files(&self, is_built_in: bool) {
        let is_first = !self.has_updated_files.swap(true, Ordering::SeqCst);
        let paths = self.paths.clone();
        let update =
            move || if is_built_in { paths.install(is_first) } else { paths.remove_list() };
        let updated = tokio::task::spawn_blocking(update).await;
        let Cni { config_dir, bin_dir, .. } = &self.paths;
        if let Err(error) = updated.unwrap_or_else(|error| Err(error.into())) {
            let config_dir = config_dir.display();
            let bin_dir = bin_dir.display();
            tracing::warn!(%error, %config_dir, %bin_dir, "failed to update the CNI plugin's files");
        }
        if is_first
            && is_built_in
            && let Some(first) =
                lists::paths(config_dir).first().filter(|it| !lists::is_built_in(it))
        {
            tracing::warn!(
                path = %first.display(),
                "another network's CNI configuration takes precedence over the built-in network's. \
                 Remove that configuration. To use the other network instead, add `pod-network` to \
                 the setting `disable`."
            );
        }
    }

    /// The list of the network that replaces the built-in one.
    pub(super) fn foreign_list(&self) -> Result<Value> {
        let dir = &self.paths.config_dir;
        request::network(&lists::foreign(dir).ok_or_else(|| Error::NoCniConfig(dir.clone()))?)
    }

    /// The list of the built-in network; the original one if it could not be written.
    fn built_in_list(&self) -> Result<Value> {
        match lists::built_in(&self.paths.config_dir) {
            Some(path) => request::network(&path),
            None => serde_json::from_str(plugin::LIST).map_err(failed),
        }
    }

    async fn lock_pod(&self, pod_uid: &str) -> OwnedMutexGuard<()> {
        let lock = {
            let mut pod_locks = self.pod_locks.lock();
            pod_locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            Arc::clone(pod_locks.entry(pod_uid.to_owned()).or_default())
        };
        lock.lock_owned().await
    }

    /// Checks that another network is configured, and that its plugins are ready if they can tell.
    pub async fn ready(&self) -> Result<()> {
        let network = self.foreign_list()?;
        if !request::has_status(&network) {
            return Ok(());
        }
        let record = json!({"network": network});
        for plugin in request::plugins(&network) {
            self.run("STATUS", plugin, &record, Path::new("")).await?;
        }
        Ok(())
    }

    /// The record files of a pod, one per sandbox.
    pub fn records(&self, pod_uid: &str) -> Vec<PathBuf> {
        let all = fs::read_dir(&self.state_dir).into_iter().flatten().flatten().map(|it| it.path());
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
        self.state_dir.join(name)
    }

    /// Whether the plugins were given a pod's host ports. If its record has no `ports`, nftables
    /// rules open them instead.
    pub fn handles_ports(&self, attachment: &PodAttachment) -> bool {
        read(&self.record_path(attachment)).is_some_and(|record| record["ports"].is_array())
    }

    pub(super) fn has_record(&self, attachment: &PodAttachment) -> bool {
        self.record_path(attachment).exists()
    }

    /// Connects a pod, unless it is connected already, and returns its address. `built_in` does the
    /// work of the built-in plugin. Without it, the list of another network is run.
    pub async fn add(
        &self,
        attachment: &PodAttachment,
        built_in: Option<BoxFuture<'_, Result<Plan>>>,
    ) -> Result<Ipv4Addr> {
        let PodAttachment { pod_uid, sandbox, .. } = attachment;
        let _guard = self.lock_pod(pod_uid).await;
        let record_path = self.record_path(attachment);
        // A pod has lost its link if the built-in network has been turned off since.
        let holds = |record: &Value| built_in.is_some() || !lists::uses_plugin(&record["network"]);
        if let Some(address) =
            read(&record_path).filter(holds).and_then(|it| address(&it["result"]))
        {
            return Ok(address);
        }
        let network = if built_in.is_some() { self.built_in_list()? } else { self.foreign_list()? };
        // Undo an incomplete ADD, or that of a previous sandbox.
        for record_path in self.records(pod_uid) {
            self.remove(&record_path).await?;
        }
        let mut record = json!({
            "sandbox": sandbox, "network": network, "ports": request::ports(&attachment.host_ports),
            "capabilityArgs": request::capability_args(&network, attachment)?,
            "args": format!(
                "IgnoreUnknown=1;K8S_POD_NAMESPACE={};K8S_POD_NAME={};K8S_POD_INFRA_CONTAINER_ID={sandbox};\
                 K8S_POD_UID={pod_uid}",
                attachment.pod_namespace, attachment.pod_name
            ),
        });
        // Write the record first, so that an interrupted ADD is undone too.
        fs::create_dir_all(&self.state_dir).map_err(failed)?;
        write_record(&record_path, &record)?;
        let namespace = name_namespace(&record_path, &network, attachment).await?;
        let version = network["cniVersion"].as_str().unwrap_or_default();
        let mut built_in = built_in;
        for plugin in request::plugins(&network) {
            record["result"] = match built_in.take_if(|_| is_built_in(plugin)) {
                Some(connect) => result::describe(&connect.await?, &namespace, version)?,
                None => self.run("ADD", plugin, &record, &namespace).await?,
            };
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
        for plugin in request::plugins(&record["network"]).rev() {
            if !is_built_in(plugin) {
                self.run("DEL", plugin, &record, &namespace).await?;
            } else if namespace.exists() {
                namespace::disconnect(&namespace).await?;
            }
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

    /// Disconnects all pods, and removes the built-in plugin's files unless other agents use them.
    /// The pods' namespaces are released even if plugins fail.
    pub async fn clean_up(&self) {
        self.undo(self.records("")).await;
        for record_path in self.records("") {
            if let Err(error) = netns::release(&record_path) {
                tracing::warn!(%error, record_path = %record_path.display(), "failed to release the network namespace of a pod");
            }
        }
        if let Err(error) = self.paths.uninstall() {
            tracing::warn!(%error, "failed to remove the CNI plugin's files");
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
            .env("CNI_IFNAME", POD_LINK)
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

fn is_built_in(plugin: &Value) -> bool {
    plugin["type"] == plugin::NAME
}

/// Prepares a pod's network namespace for a list, and returns the path that its plugins get.
async fn name_namespace(
    record_path: &Path,
    network: &Value,
    attachment: &PodAttachment,
) -> Result<PathBuf> {
    let namespace = attachment.namespace();
    if request::plugins(network).all(is_built_in) {
        netns::link(record_path, &namespace);
        return Ok(namespace);
    }
    if !attachment.disables_ipv6 {
        namespace::add_ipv6_loopback(&namespace).await?;
    }
    netns::hold(record_path, &namespace).map_err(|error| {
        failed(format!("failed to bind-mount the pod's network namespace: {error}"))
    })
}

/// Writes a record atomically, because the agent may stop at any moment.
fn write_record(record_path: &Path, record: &Value) -> Result<()> {
    let new = record_path.with_extension("new");
    atomic_file::replace(record_path, &new, Mode::DEFAULT, Durability::Unsynced, |file| {
        file.write_all(record.to_string().as_bytes())
    })
    .map_err(failed)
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
