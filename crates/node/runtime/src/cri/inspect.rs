//! Lists and inspects containers and sandboxes. CRI has separate calls for the two, which this
//! module combines.

use std::collections::BTreeMap;

use super::connection::Connection;
use super::lists::{list_containers, list_sandboxes};
use super::messages::{
    self, CONTAINER_STATUS, ContainerFilter, ContainerStatus, ContainerStatusResponse, Id,
    PodSandbox, PodSandboxState, PodSandboxStatus,
};
use super::native_messages::{GET_PROCESS, GetProcessResponse, ProcessId, ProcessStatus};
use super::records::{self, ContainerRecord, SandboxRecord};
use super::{CALL_TIMEOUT, Cri, if_found};
use crate::images::PAUSE_IMAGE;
use crate::{Container, ContainerResources, ContainerState, ContainerUser, Error, Result, Summary};

/// The exit code of a process whose end containerd has not seen.
const UNKNOWN_EXIT_CODE: i32 = 255;
/// The exit code of the pause process, which containerd ends with SIGKILL.
const KILLED: i32 = 137;
/// The reason of a container that failed to start.
const START_ERROR: &str = "StartError";
const START_ERROR_CODE: i32 = 128;

pub(super) type Selector = BTreeMap<String, String>;

pub(super) enum Status {
    Container(ContainerStatus),
    Sandbox(PodSandboxStatus),
}

pub(super) fn selector(labels: Vec<(&'static str, String)>) -> Selector {
    labels.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

pub(super) async fn container_status(connection: &Connection, id: &str) -> Result<ContainerStatus> {
    let found: ContainerStatusResponse =
        connection.unary(CONTAINER_STATUS, Id { id: id.into() }, CALL_TIMEOUT).await?;
    found.status.ok_or_else(|| Error::NotFound(format!("no such container: {id}")))
}

pub(super) fn is_id(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|it| it.is_ascii_hexdigit())
}

impl Cri {
    async fn list_both(
        &self,
        label_selector: Selector,
    ) -> Result<(Vec<PodSandbox>, Vec<messages::Container>)> {
        let sandboxes = list_sandboxes(&self.connection, label_selector.clone());
        let filter = ContainerFilter { label_selector, ..ContainerFilter::default() };
        tokio::try_join!(sandboxes, list_containers(&self.connection, filter))
    }

    pub(super) async fn list_inner(
        &self,
        labels: Vec<(&'static str, String)>,
    ) -> Result<Vec<Summary>> {
        let (sandboxes, containers) = self.list_both(selector(labels)).await?;
        let sandboxes = sandboxes.into_iter().map(|it| Summary {
            running: it.state() == PodSandboxState::Ready,
            id: it.id,
            labels: it.labels,
        });
        let containers = containers.into_iter().map(|it| Summary {
            running: it.state() == messages::ContainerState::Running,
            id: it.id,
            labels: records::join_labels(it.labels, &it.annotations),
        });
        Ok(sandboxes.chain(containers).collect())
    }

    /// The status of a container or a sandbox, by its id or its name.
    pub(super) async fn status(&self, id_or_name: &str) -> Result<Status> {
        let absent = || Error::NotFound(format!("no such container: {id_or_name}"));
        let id = if is_id(id_or_name) {
            id_or_name.to_owned()
        } else {
            self.find_by_name(id_or_name).await?.ok_or_else(absent)?
        };
        if self.sandboxes.get(&id).is_none()
            && let Some(status) = if_found(container_status(&self.connection, &id).await)?
        {
            return Ok(Status::Container(status));
        }
        let status = if_found(self.sandbox_status(&id).await)?;
        status.map(Status::Sandbox).ok_or_else(|| {
            self.forget(&id);
            absent()
        })
    }

    async fn find_by_name(&self, name: &str) -> Result<Option<String>> {
        let (sandboxes, containers) = self.list_both(Selector::new()).await?;
        let sandboxes = sandboxes
            .into_iter()
            .map(|it| (records::read::<SandboxRecord>(&it.annotations).name, it.id));
        let containers = containers
            .into_iter()
            .map(|it| (records::read::<ContainerRecord>(&it.annotations).name, it.id));
        // Objects that other clients have created have an empty name, and must not match.
        Ok(sandboxes.chain(containers).find(|it| !name.is_empty() && it.0 == name).map(|it| it.1))
    }

    pub(super) fn forget(&self, id: &str) {
        self.sandboxes.remove(id);
        self.unstarted.remove(id);
        self.aborted_starts.remove(id);
        self.pids.remove(id);
    }

    pub(super) async fn inspect_inner(&self, id: &str) -> Result<Container> {
        let mut found = match self.status(id).await? {
            Status::Sandbox(status) => sandbox(status),
            Status::Container(mut status) => {
                // After its restart, containerd may have failed to load a running container.
                if status.state() == messages::ContainerState::Unknown {
                    self.pids.remove(&status.id);
                    if self.pid(&status.id).await? != 0 {
                        status.set_state(messages::ContainerState::Running);
                    }
                }
                // On a full disk, containerd can record neither a start nor its failure.
                if status.state() == messages::ContainerState::Created
                    && let Some(message) = self.aborted_starts.get(&status.id)
                {
                    status.set_state(messages::ContainerState::Exited);
                    status.reason = START_ERROR.into();
                    status.message = message;
                    status.exit_code = START_ERROR_CODE;
                }
                container(status)
            }
        };
        if found.state.is_running() {
            found.pid = self.pid(&found.id).await?;
        }
        Ok(found)
    }

    /// The first process of a container or a sandbox; 0 if it has just ended. CRI only reports it
    /// together with the whole OCI spec.
    pub(super) async fn pid(&self, id: &str) -> Result<u32> {
        if let Some(pid) = self.pids.get(id) {
            return Ok(pid);
        }
        let request = ProcessId { container_id: id.into(), exec_id: String::new() };
        match self.unary(GET_PROCESS, request, CALL_TIMEOUT).await {
            Ok(GetProcessResponse { process: Some(it) })
                if it.status() != ProcessStatus::Stopped =>
            {
                self.pids.insert(id, it.pid);
                Ok(it.pid)
            }
            Err(error @ Error::Unreachable(_)) => Err(error),
            // The shim of a process that is ending fails in several ways.
            _ => Ok(0),
        }
    }
}

/// Whether containerd gave up a start before the program could run, because the call was canceled.
/// That happens when the agent or containerd is stopped. containerd records only the text of the Go
/// error.
pub(super) fn is_start_canceled(status: &ContainerStatus) -> bool {
    // Earlier parts of the message can quote the container's command.
    let cause = status.message.trim_end_matches(": unknown");
    status.reason == START_ERROR && cause.ends_with(": context canceled") && !may_have_run(cause)
}

/// Whether a start that failed with this message had got as far as running the program.
pub(super) fn may_have_run(message: &str) -> bool {
    ["failed to start containerd task", "failed to update container \""]
        .iter()
        .any(|it| message.starts_with(it))
}

fn unix_ms(unix_ns: i64) -> u64 {
    u64::try_from(unix_ns / 1_000_000).unwrap_or(0)
}

fn container(status: ContainerStatus) -> Container {
    let record: ContainerRecord = records::read(&status.annotations);
    let created_ms = unix_ms(status.created_at);
    let started_ms = unix_ms(status.started_at);
    let exited = |code| ContainerState::Exited {
        code,
        oom: status.reason == "OOMKilled",
        started_ms,
        finished_ms: unix_ms(status.finished_at).max(started_ms).max(created_ms),
        error: if status.reason == START_ERROR { status.message.clone() } else { String::new() },
    };
    let state = match status.state() {
        messages::ContainerState::Created => ContainerState::Created,
        messages::ContainerState::Running => ContainerState::Running { started_ms },
        // A canceled start is not a failure of the container, so report it as created. containerd
        // cannot start it again, but the caller then replaces the container without counting a
        // restart.
        messages::ContainerState::Exited if is_start_canceled(&status) => ContainerState::Created,
        messages::ContainerState::Exited => exited(status.exit_code),
        messages::ContainerState::Unknown => exited(UNKNOWN_EXIT_CODE),
    };
    let resources = status.resources.and_then(|it| it.linux).unwrap_or_default();
    let limit = |value: i64| (value > 0).then_some(value);
    Container {
        id: status.id,
        name: record.name,
        labels: records::join_labels(status.labels, &status.annotations),
        state,
        pid: 0,
        image: record.image,
        image_id: record.image_id,
        stop_signal: record.stop_signal,
        created_ms,
        resources: ContainerResources {
            cpu_shares: limit(resources.cpu_shares),
            cpu_quota_us: limit(resources.cpu_quota),
            memory_bytes: limit(resources.memory_limit_in_bytes),
        },
        log_path: if started_ms == 0 { String::new() } else { status.log_path },
        user: status.user.and_then(|it| it.linux).map(|it| ContainerUser {
            uid: it.uid,
            gid: it.gid,
            supplemental_groups: it.supplemental_groups,
        }),
    }
}

/// CRI reports neither when nor how a sandbox has ended.
fn sandbox(status: PodSandboxStatus) -> Container {
    let created_ms = unix_ms(status.created_at);
    let state = match status.state() {
        PodSandboxState::Ready => ContainerState::Running { started_ms: created_ms },
        PodSandboxState::NotReady => ContainerState::Exited {
            code: KILLED,
            oom: false,
            started_ms: created_ms,
            finished_ms: created_ms,
            error: String::new(),
        },
    };
    Container {
        id: status.id,
        name: records::read::<SandboxRecord>(&status.annotations).name,
        labels: status.labels,
        state,
        pid: 0,
        image: PAUSE_IMAGE.into(),
        image_id: String::new(),
        stop_signal: "SIGKILL".into(),
        created_ms,
        resources: ContainerResources::default(),
        log_path: String::new(),
        user: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_counts_as_created_if_its_start_was_canceled_before_it_ran() {
        let is_created = |message: &str| {
            let reason = START_ERROR.into();
            let message = message.into();
            let mut status = ContainerStatus { reason, message, ..ContainerStatus::default() };
            status.set_state(messages::ContainerState::Exited);
            container(status).state == ContainerState::Created
        };
        assert!(is_created("failed to create shim task: context canceled"));
        assert!(is_created("failed to create shim task: context canceled: unknown"));
        assert!(!is_created("failed to start containerd task \"id\": context canceled"));
        assert!(!is_created("exec: \": context canceled\": executable file not found: unknown"));
    }
}
