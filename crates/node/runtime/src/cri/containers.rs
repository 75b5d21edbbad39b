//! Starts, resizes, signals and removes containers.

use std::str::FromStr as _;

use nix::sys::signal::Signal;

use super::config_messages::LinuxContainerResources;
use super::inspect::{Status, container_status, is_start_canceled, may_have_run};
use super::lists::list_containers;
use super::messages::{
    ContainerFilter, ContainerState, Id, REMOVE_CONTAINER, REMOVE_POD_SANDBOX, START_CONTAINER,
    UPDATE_CONTAINER_RESOURCES, UpdateContainerResourcesRequest,
};
use super::native_messages::{KILL_PROCESS, KillRequest};
use super::{CALL_TIMEOUT, Cri, create, if_found, logs, oci, records};
use crate::{ContainerResources, Error, Result};

/// The real-time signals, as glibc and Docker number them.
const SIGRTMIN: u32 = 34;
const SIGRTMAX: u32 = 64;

impl Cri {
    pub(super) async fn start_inner(&self, id: &str) -> Result<()> {
        let record = match self.unstarted.remove(id) {
            Some(record) => record,
            None => {
                let status = container_status(&self.connection, id).await?;
                match status.state() {
                    ContainerState::Created => records::read(&status.annotations),
                    ContainerState::Running => return Ok(()),
                    _ if is_start_canceled(&status) => {
                        return Err(Error::Conflict(format!("the start of {id} was interrupted")));
                    }
                    _ => return Err(Error::Conflict(format!("the container {id} has ended"))),
                }
            }
        };
        oci::complete(&self.connection, id, &record).await?;
        match self.unary(START_CONTAINER, Id { id: id.into() }, CALL_TIMEOUT).await {
            // containerd reports neither of these cases with a status code.
            Err(Error::Refused(reason)) if reason.ends_with("is in CONTAINER_RUNNING state") => {
                Ok(())
            }
            Err(Error::Refused(reason)) if reason.ends_with("is already in starting state") => {
                Err(Error::Unreachable(reason))
            }
            Err(Error::Refused(reason)) if may_have_run(&reason) => {
                self.aborted_starts.insert(id, reason.clone());
                Err(Error::Refused(reason))
            }
            // The status code of a failed start is that of its cause, such as a missing file.
            Err(Error::NotFound(reason) | Error::Conflict(reason)) => {
                container_status(&self.connection, id).await?;
                Err(Error::Refused(reason))
            }
            other => other,
        }
    }

    pub(super) async fn update_inner(&self, id: &str, resources: ContainerResources) -> Result<()> {
        let linux = LinuxContainerResources {
            cpu_quota: resources.cpu_quota_us.unwrap_or(-1),
            ..create::resources(resources)
        };
        let request =
            UpdateContainerResourcesRequest { container_id: id.into(), linux: Some(linux) };
        self.unary(UPDATE_CONTAINER_RESOURCES, request, CALL_TIMEOUT).await
    }

    /// Sends a signal through containerd's own API, because CRI can only send the image's stop
    /// signal.
    pub(super) async fn kill_inner(&self, id: &str, signal: &str) -> Result<()> {
        let signal = signal_number(signal)?;
        let request = KillRequest { container_id: id.into(), exec_id: String::new(), signal };
        match self.unary(KILL_PROCESS, request, CALL_TIMEOUT).await {
            Err(Error::NotFound(_) | Error::Conflict(_)) => Ok(()),
            other => other,
        }
    }

    /// Removes a container, or a sandbox with its containers. The logs are deleted first, because
    /// nothing would find them if the agent died between the two steps.
    pub(super) async fn remove_inner(&self, id: &str) -> Result<()> {
        let mut members = Vec::new();
        let (path, id, sandbox_labels) = match if_found(self.status(id).await)? {
            None => return Ok(()),
            Some(Status::Container(status)) => {
                logs::remove(&self.config.log_dir, &status.labels).await;
                (REMOVE_CONTAINER, status.id, None)
            }
            Some(Status::Sandbox(status)) => {
                let pod_sandbox_id = status.id.clone();
                let filter = ContainerFilter { pod_sandbox_id, ..ContainerFilter::default() };
                for container in list_containers(&self.connection, filter).await? {
                    logs::remove(&self.config.log_dir, &container.labels).await;
                    self.forget(&container.id);
                    members.push(container.id);
                }
                (REMOVE_POD_SANDBOX, status.id, Some(status.labels))
            }
        };
        let remove = || self.unary(path, Id { id: id.clone() }, CALL_TIMEOUT);
        let mut removed = remove().await;
        // A canceled start can leave a task that CRI does not know, and so never stops.
        if removed.as_ref().is_err_and(|it| it.to_string().contains("cannot delete running task")) {
            members.push(id.clone());
            for member in members {
                if_found(self.delete_task(&member).await)?;
            }
            removed = remove().await;
        }
        match removed {
            Ok(()) | Err(Error::NotFound(_)) => {}
            Err(Error::Refused(reason)) if reason.ends_with("is already in removing state") => {}
            Err(error) => return Err(error),
        }
        self.forget(&id);
        if let Some(labels) = sandbox_labels {
            self.remove_orphans(&labels).await?;
        }
        Ok(())
    }
}

/// Parses a signal as Docker does: a number, or a name in any case, with or without `SIG`.
pub(super) fn signal_number(signal: &str) -> Result<u32> {
    let upper = signal.to_ascii_uppercase();
    let name = match upper.strip_prefix("SIG").unwrap_or(&upper) {
        "CLD" => "CHLD",
        "IOT" => "ABRT",
        "POLL" => "IO",
        name => name,
    };
    let real_time = |base: u32, offset: &str| {
        let offset = if offset.is_empty() { 0 } else { offset.parse().ok()? };
        base.checked_add_signed(offset).filter(|number| *number >= SIGRTMIN)
    };
    let number = if let Some(offset) = name.strip_prefix("RTMIN") {
        real_time(SIGRTMIN, offset)
    } else if let Some(offset) = name.strip_prefix("RTMAX") {
        real_time(SIGRTMAX, offset)
    } else {
        signal.parse().ok().or_else(|| Some(Signal::from_str(&format!("SIG{name}")).ok()? as u32))
    };
    number
        .filter(|number| (1..=SIGRTMAX).contains(number))
        .ok_or_else(|| Error::Refused(format!("invalid signal: {signal:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_have_names_and_numbers() {
        for (name, number) in [
            ("SIGQUIT", 3),
            ("term", 15),
            ("9", 9),
            ("SIGRTMIN+3", 37),
            ("RTMAX-1", 63),
            ("IOT", 6),
        ] {
            assert_eq!(signal_number(name), Ok(number));
        }
        for name in ["", "0", "65", "SIGNAL", "RTMIN-1", "RTMAX+1", "RTMIN+99999999999"] {
            assert!(signal_number(name).is_err(), "{name}");
        }
    }
}
