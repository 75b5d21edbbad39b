//! Plugins of the Container Network Interface (specification 1.1), which can connect pods instead of our own links and routes.
//!
//! What a plugin did is kept in a note, with the configuration that it did it by: it is undone the same way, also by the next
//! agent and after the configuration has changed. Until then the pod's network namespace is held, for plugins find some of what
//! they did to the machine by what they did there. Ports of the node are theirs; Services, names and policies stay ours.

mod held;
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
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::sync::OwnedMutexGuard;

use self::request::address;
use crate::{Error, PodPort, Result};

/// How long a plugin may take.
const TIMEOUT: Duration = Duration::from_secs(60);
/// What pods call their link.
const LINK: &str = "eth0";

/// Where plugins and their configuration are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cni {
    /// The first configuration in this folder counts.
    pub config_dir: PathBuf,
    /// The plugins' programs.
    pub bin_dir: PathBuf,
    /// What was done is kept here.
    pub state_dir: PathBuf,
}

/// Plugins at work.
pub struct Plugins {
    paths: Cni,
    /// By pod uid: they never work twice at once for a pod.
    turns: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,
}

fn failed(why: impl std::fmt::Display) -> Error {
    Error::Program {
        program: "CNI plugin",
        why: why.to_string(),
    }
}

impl Plugins {
    /// Those of a node.
    pub fn new(paths: Cni) -> Self {
        Self {
            paths,
            turns: Mutex::default(),
        }
    }

    async fn turn(&self, pod_uid: &str) -> OwnedMutexGuard<()> {
        let turn = {
            let mut turns = self.turns.lock();
            turns.retain(|_, turn| Arc::strong_count(turn) > 1);
            Arc::clone(turns.entry(pod_uid.to_owned()).or_default())
        };
        turn.lock_owned().await
    }

    /// Whether pods can be connected.
    pub async fn ready(&self) -> Result<()> {
        let network = request::network(&self.paths.config_dir)?;
        if !request::has_status(&network) {
            return Ok(());
        }
        let about = json!({"network": network});
        for plugin in network["plugins"].as_array().into_iter().flatten() {
            self.run("STATUS", plugin, &about, Path::new("")).await?;
        }
        Ok(())
    }

    /// What was done for a pod, by pause container.
    pub fn notes(&self, pod_uid: &str) -> Vec<PathBuf> {
        let all = fs::read_dir(&self.paths.state_dir);
        let all = all.into_iter().flatten().flatten().map(|it| it.path());
        let is_own = |note: &PathBuf| {
            note.extension().is_some_and(|ending| ending == "json")
                && pod_of(note).is_some_and(|uid| uid.starts_with(pod_uid))
        };
        all.filter(is_own).collect()
    }

    /// Uids of the pods that something was done for.
    pub fn pods(&self) -> BTreeSet<String> {
        let notes = self.notes("");
        notes.iter().filter_map(|note| pod_of(note)).collect()
    }

    fn note(&self, port: &PodPort) -> PathBuf {
        let name = format!("{}_{}.json", port.pod_uid, port.sandbox);
        self.paths.state_dir.join(name)
    }

    /// Whether plugins have opened a pod's ports. Earlier releases of the agent used nftables rules instead.
    pub fn know_ports(&self, port: &PodPort) -> bool {
        read(&self.note(port)).is_some_and(|kept| kept["ports"].is_array())
    }

    /// Connects a pod, unless that is done; its address.
    pub async fn add(&self, port: &PodPort) -> Result<Ipv4Addr> {
        let PodPort {
            pod_uid, sandbox, ..
        } = port;
        let _turn = self.turn(pod_uid).await;
        let note = self.note(port);
        if let Some(address) = read(&note).and_then(|kept| address(&kept["result"])) {
            return Ok(address);
        }
        // What is half done, or was an earlier pause container's.
        for note in self.notes(pod_uid) {
            self.remove(&note).await?;
        }
        let network = request::network(&self.paths.config_dir)?;
        let mut kept = json!({
            "sandbox": sandbox, "network": network, "ports": request::ports(&port.host_ports),
            "args": format!(
                "IgnoreUnknown=1;K8S_POD_NAMESPACE={};K8S_POD_NAME={};K8S_POD_INFRA_CONTAINER_ID={sandbox};\
                 K8S_POD_UID={pod_uid}",
                port.pod_namespace, port.pod_name
            ),
        });
        // Before anything is done, so that half of it is undone too.
        fs::create_dir_all(&self.paths.state_dir).map_err(failed)?;
        keep(&note, &kept)?;
        let namespace = held::hold(&note, port.pid);
        let namespace = namespace
            .map_err(|error| failed(format!("the pod's network namespace is not held: {error}")))?;
        for plugin in network["plugins"].as_array().into_iter().flatten() {
            kept["result"] = self.run("ADD", plugin, &kept, &namespace).await?;
        }
        keep(&note, &kept)?;
        address(&kept["result"]).ok_or_else(|| failed("no IPv4 address was given"))
    }

    /// Disconnects the pod of a record.
    async fn remove(&self, note: &Path) -> Result<()> {
        let kept = match fs::read(note) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            text => text.map_err(failed)?,
        };
        // An incomplete record, which earlier releases could leave behind, contains nothing to revert.
        let kept: Value = serde_json::from_slice(&kept).unwrap_or_default();
        let namespace = held::find(note).unwrap_or_default();
        let plugins = kept["network"]["plugins"].as_array();
        for plugin in plugins.into_iter().flatten().rev() {
            self.run("DEL", plugin, &kept, &namespace).await?;
        }
        held::let_go(note).map_err(failed)?;
        fs::remove_file(note).map_err(failed)
    }

    /// Undoes what notes tell of, as far as the plugins do their part: of one that fails the note stays.
    pub async fn undo(&self, notes: Vec<PathBuf>) {
        for note in notes {
            let _turn = self.turn(&pod_of(&note).unwrap_or_default()).await;
            if let Err(error) = self.remove(&note).await {
                tracing::warn!(%error, note = %note.display(), "a pod cannot be disconnected by its CNI plugins");
            }
        }
    }

    /// Disconnects all pods. Their namespaces are released even if plugins fail.
    pub async fn clean_up(&self) {
        self.undo(self.notes("")).await;
        for note in self.notes("") {
            if let Err(error) = held::let_go(&note) {
                tracing::warn!(%error, note = %note.display(), "the network namespace of a pod cannot be released");
            }
        }
    }

    /// Runs one plugin; what it answers.
    async fn run(
        &self,
        command: &str,
        plugin: &Value,
        kept: &Value,
        namespace: &Path,
    ) -> Result<Value> {
        let kind = plugin["type"].as_str().unwrap_or_default();
        let is_name = !kind.is_empty() && Path::new(kind).components().count() == 1;
        if !is_name || kind.starts_with('.') {
            return Err(failed(format!("{kind:?} is no plugin's name")));
        }
        let request = request::request(plugin, kept).to_string();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let mut child = Command::new(self.paths.bin_dir.join(kind))
            .env("CNI_COMMAND", command)
            .env("CNI_CONTAINERID", text(&kept["sandbox"]))
            .env("CNI_NETNS", namespace)
            .env("CNI_IFNAME", LINK)
            .env("CNI_ARGS", text(&kept["args"]))
            .env("CNI_PATH", &self.paths.bin_dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| failed(format!("{kind}: {error}")))?;
        if let Some(mut stdin) = child.stdin.take() {
            // One that reads nothing says by its end what is wrong.
            let _ = stdin.write_all(request.as_bytes()).await;
        }
        let output = tokio::time::timeout(TIMEOUT, child.wait_with_output()).await;
        let output = output.map_err(|_| failed(format!("{kind} does not end")))?;
        let output = output.map_err(failed)?;
        let answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        if output.status.success() {
            return Ok(answer);
        }
        let message = answer["msg"].as_str().unwrap_or("it failed without a word");
        let details = answer["details"].as_str().unwrap_or_default();
        Err(failed(format!("{kind}: {message} {details}").trim_end()))
    }
}

/// Writes a record atomically, because the agent may stop at any moment.
fn keep(note: &Path, kept: &Value) -> Result<()> {
    let new = note.with_extension("new");
    let written = fs::write(&new, kept.to_string());
    let written = written.and_then(|()| fs::rename(&new, note));
    written.map_err(failed)
}

fn read(note: &Path) -> Option<Value> {
    serde_json::from_slice(&fs::read(note).ok()?).ok()
}

/// The pod of a record.
fn pod_of(note: &Path) -> Option<String> {
    let name = note.file_name()?.to_str()?;
    Some(name.split_once('_')?.0.to_owned())
}
