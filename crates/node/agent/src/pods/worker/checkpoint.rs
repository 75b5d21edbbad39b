//! The checkpoint of a pod: a file that records which containers were started, how they ended, and
//! whether the pod has failed.
//!
//! The agent needs this record because the engine forgets containers that somebody removes, and
//! because a status may never reach the API. The file is `checkpoints/UID.json`. It is outside the
//! pod's directory, because it has to survive an eviction and `kontiki down`.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use kontiki_agent_core::files::{self, PathError, with_path};
use kontiki_io::atomic_file::{self, Durability, Mode};
use kontiki_runtime::{Container, ContainerResources, ContainerState, labels};
use serde::{Deserialize, Serialize};

use super::lifecycle::Runs;
use super::pod_containers::{ContainerExt as _, PodContainers};

const VERSION: u32 = 1;
const DIR: &str = "checkpoints";
const EXTENSION: &str = "json";
/// The extension of a file that is still being written.
const PARTIAL_EXTENSION: &str = "new";

/// The id of the current boot. It changes whenever the machine starts.
static BOOT_ID: LazyLock<String> = LazyLock::new(kontiki_agent_core::machine::boot_id);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    version: u32,
    boot_id: String,
    /// The pod's `status.startTime` in Unix milliseconds.
    pub start_ms: Option<u64>,
    pub failure: Option<Failure>,
    attempts: Vec<Attempt>,
    /// The progress of the containers that have a Docker lifecycle. Earlier agents ignore this
    /// field.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) runs: Runs,
    /// The ids of the containers that were stopped because their spec has changed, by container
    /// name. Earlier agents ignore this field.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) replaced: BTreeMap<String, String>,
}

/// The node's decision that a pod has failed, regardless of the state of its containers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub reason: String,
    pub message: String,
    pub is_rejection: bool,
    /// The grace period of an eviction, a preemption or a shutdown.
    pub eviction_grace_s: Option<u64>,
}

/// One attempt (one start) of a container, with everything that is needed to report its status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Attempt {
    pub id: String,
    pub container: String,
    pub attempt: u32,
    pub sandbox: Option<String>,
    pub image_id: String,
    pub recursive_read_only: bool,
    pub created_ms: u64,
    pub pid: u32,
    #[serde(with = "State")]
    pub state: ContainerState,
    pub termination_message: Option<String>,
}

/// The stored form of [`ContainerState`].
#[derive(Serialize, Deserialize)]
#[serde(remote = "ContainerState", rename_all = "lowercase")]
enum State {
    Created,
    Running { started_ms: u64 },
    Exited { code: i32, oom: bool, started_ms: u64, finished_ms: u64, error: String },
}

impl Attempt {
    /// Builds a container from the recorded fields. If the container still exists, the engine's
    /// description later replaces the result.
    pub(super) fn to_container(&self) -> Container {
        let is_recursive = self.recursive_read_only.then(|| "true".to_owned());
        let known = [
            (labels::CONTAINER, Some(self.container.clone())),
            (labels::ATTEMPT, Some(self.attempt.to_string())),
            (labels::SANDBOX, self.sandbox.clone()),
            (labels::RECURSIVE_READ_ONLY, is_recursive),
        ];
        let known = known.into_iter();
        Container {
            id: self.id.clone(),
            name: String::new(),
            labels: known.filter_map(|(key, value)| Some((key.to_owned(), value?))).collect(),
            state: self.state.clone(),
            pid: self.pid,
            image: String::new(),
            image_id: self.image_id.clone(),
            stop_signal: String::new(),
            created_ms: self.created_ms,
            resources: ContainerResources::default(),
            log_path: String::new(),
            user: None,
        }
    }
}

impl Checkpoint {
    /// The keys of `termination_messages` are container ids.
    pub fn new(
        containers: &PodContainers,
        termination_messages: &BTreeMap<String, String>,
        start_ms: Option<u64>,
        failure: Option<Failure>,
    ) -> Self {
        let attempts = containers.0.iter().map(|found| Attempt {
            id: found.id.clone(),
            container: found.container().to_owned(),
            attempt: found.attempt(),
            sandbox: found.sandbox_id().map(str::to_owned),
            image_id: found.reported_image_id().to_owned(),
            recursive_read_only: found.labels.contains_key(labels::RECURSIVE_READ_ONLY),
            created_ms: found.created_ms,
            pid: found.pid,
            state: found.state.clone(),
            termination_message: termination_messages.get(&found.id).cloned(),
        });
        Self {
            version: VERSION,
            boot_id: BOOT_ID.clone(),
            start_ms,
            failure,
            attempts: attempts.collect(),
            runs: Runs::new(),
            replaced: BTreeMap::new(),
        }
    }

    pub fn containers(&self) -> PodContainers {
        PodContainers(self.attempts.iter().map(Attempt::to_container).collect())
    }

    /// The termination messages by container id.
    pub fn termination_messages(&self) -> BTreeMap<String, String> {
        let attempts = self.attempts.iter();
        attempts.filter_map(|it| Some((it.id.clone(), it.termination_message.clone()?))).collect()
    }

    /// The ids of the containers that were about to start when the machine went down. Such a
    /// container may have run even if the engine lists it as created, because the engine records a
    /// start only afterwards.
    pub fn interrupted_starts(&self) -> impl Iterator<Item = &str> {
        let has_rebooted = self.boot_id != *BOOT_ID;
        let attempts = self.attempts.iter();
        attempts
            .filter(move |it| has_rebooted && it.state == ContainerState::Created)
            .map(|it| it.id.as_str())
    }

    /// Whether there is nothing to record: the pod has not failed, and has no container other than
    /// its sandbox.
    pub fn is_empty(&self) -> bool {
        let mut attempts = self.attempts.iter();
        self.failure.is_none() && attempts.all(|it| it.container == labels::PAUSE)
    }

    /// Replaces the file at a [`Checkpoints::path`] atomically.
    pub async fn save(&self, path: PathBuf, durability: Durability) -> Result<(), PathError> {
        let json = serde_json::to_vec(self).expect("strings and numbers can be serialized");
        let target = path.clone();
        let written = tokio::task::spawn_blocking(move || write(&target, &json, durability))
            .await
            .unwrap_or_else(|error| Err(io::Error::other(error)));
        written.map_err(with_path(&path))
    }
}

fn write(path: &Path, json: &[u8], durability: Durability) -> io::Result<()> {
    let dir = path.parent().unwrap_or(path);
    if !dir.exists() {
        fs::create_dir_all(dir)?;
        atomic_file::sync_parent(dir)?;
    }
    let partial = path.with_extension(PARTIAL_EXTENSION);
    // The file is private, because termination messages may quote a container's log.
    atomic_file::replace(path, &partial, Mode::PRIVATE, durability, |file| file.write_all(json))
}

/// The checkpoints of a node's pods.
pub struct Checkpoints {
    dir: Option<PathBuf>,
}

impl Checkpoints {
    /// Without a data directory, no checkpoints are kept.
    pub fn new(data_dir: Option<&Path>) -> Self {
        Self { dir: data_dir.map(|dir| dir.join(DIR)) }
    }

    pub fn path(&self, pod_uid: &str) -> Option<PathBuf> {
        Some(self.dir.as_ref()?.join(format!("{pod_uid}.{EXTENSION}")))
    }

    /// Reads the checkpoint of a pod. If there is no checkpoint, for example after an upgrade, the
    /// pod's status in the API is the only record.
    pub fn load(&self, pod_uid: &str) -> Option<Checkpoint> {
        let path = self.path(pod_uid)?;
        // After a power failure, a file that was not synced can be empty.
        fs::metadata(&path).ok().filter(|file| file.len() > 0)?;
        let found: Checkpoint = files::read_json(&path).ok()?;
        if found.version != VERSION {
            let path = path.display();
            let version = found.version;
            tracing::warn!(%path, version, "ignoring a pod's checkpoint that a newer agent has written");
            return None;
        }
        Some(found)
    }

    pub fn exists(&self, pod_uid: &str) -> bool {
        self.path(pod_uid).is_some_and(|path| path.exists())
    }

    /// The uids of the pods that have a checkpoint, including partly written checkpoints.
    pub fn pods(&self) -> Vec<String> {
        let paths = self.dir.iter().flat_map(|dir| files::list(dir));
        paths.filter_map(|path| Some(path.file_stem()?.to_str()?.to_owned())).collect()
    }

    /// Removes the checkpoint of a pod that is no longer assigned.
    pub fn remove(&self, pod_uid: &str) {
        let Some(path) = self.path(pod_uid) else {
            return;
        };
        for path in [path.with_extension(PARTIAL_EXTENSION), path] {
            if let Err(error) = fs::remove_file(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(%error, path = %path.display(), "failed to remove a pod's checkpoint");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TempDir;

    /// Agents of all later versions must read this.
    const VERSION_1: &str = concat!(
        r#"{"version":1,"boot_id":"b1","start_ms":1000,"failure":{"reason":"Evicted","message":"low","#,
        r#""is_rejection":false,"eviction_grace_s":1},"attempts":["#,
        r#"{"id":"p","container":"POD","attempt":0,"sandbox":null,"image_id":"i1","recursive_read_only":false,"#,
        r#""created_ms":1001,"pid":7,"state":{"running":{"started_ms":1002}},"termination_message":null},"#,
        r#"{"id":"a","container":"main","attempt":2,"sandbox":"p","image_id":"i2","recursive_read_only":true,"#,
        r#""created_ms":1003,"pid":0,"state":{"exited":{"code":3,"oom":false,"started_ms":1004,"#,
        r#""finished_ms":1005,"error":""}},"termination_message":"bye"},"#,
        r#"{"id":"b","container":"main","attempt":3,"sandbox":"p","image_id":"i2","recursive_read_only":false,"#,
        r#""created_ms":1006,"pid":0,"state":"created","termination_message":null}]}"#,
    );

    fn checkpoints_with(text: &str) -> (Checkpoints, TempDir) {
        let dir = TempDir::new();
        fs::create_dir(dir.join("checkpoints")).unwrap();
        fs::write(dir.join("checkpoints/u1.json"), text).unwrap();
        (Checkpoints::new(Some(dir.as_path())), dir)
    }

    #[tokio::test]
    async fn checkpoint_keeps_its_format() {
        let (saved, dir) = checkpoints_with(VERSION_1);
        let read = saved.load("u1").unwrap();
        assert_eq!(read.interrupted_starts().collect::<Vec<_>>(), ["b"]);
        let containers = read.containers();
        let messages = read.termination_messages();
        let mut again = Checkpoint::new(&containers, &messages, read.start_ms, read.failure);
        assert_eq!(again.interrupted_starts().count(), 0, "the same boot");
        again.boot_id = "b1".into();
        again.save(saved.path("u2").unwrap(), Durability::Unsynced).await.unwrap();
        let written = fs::read_to_string(dir.join("checkpoints/u2.json"));
        assert_eq!(written.unwrap(), VERSION_1);
    }

    #[test]
    fn runs_of_compose_containers_keep_their_format() {
        let runs = r#"{"main":{"generation":2,"retries":1,"delay_ms":100,"has_ended":true,"restart_count":3}}"#;
        let (saved, _dir) =
            checkpoints_with(&VERSION_1.replacen('{', &format!(r#"{{"runs":{runs},"#), 1));
        let read = saved.load("u1").unwrap();
        assert_eq!(serde_json::to_string(&read.runs).unwrap(), runs);
    }

    #[test]
    fn damaged_or_newer_checkpoint_is_ignored() {
        let newer = VERSION_1.replace(r#""version":1"#, r#""version":2"#);
        for text in ["", &VERSION_1[..100], &newer] {
            let (saved, _dir) = checkpoints_with(text);
            assert_eq!(saved.load("u1"), None, "{text}");
        }
    }
}
