//! Kills the processes of a container that its runtime has lost track of.
//!
//! When a shim dies, containerd 2 reports the shim's containers as exited, but leaves them running.
//! It also forgets running containers whose state it cannot load. The worker only records such an
//! exit once the container's cgroup is empty, so that the old and the new container never run at
//! the same time.

use std::time::Duration;
use std::{fs, io};

use kontiki_agent_core::pod::PodExt as _;
use kontiki_runtime::{ContainerState, Error as RuntimeError};
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::Worker;

/// The exit code that Docker and containerd report for a process whose exit they have not seen.
const UNKNOWN_EXIT_CODE: i32 = 255;
const ID_DIGITS: usize = 64;
/// How many times SIGKILL is sent before the worker reports a failure and tries again later.
const MAX_ROUNDS: usize = 50;
const ROUND_PAUSE: Duration = Duration::from_millis(100);

/// Whether this state is an exit that the runtime may have reported without seeing the container's
/// processes end.
pub(super) fn is_unconfirmed_exit(state: &ContainerState) -> bool {
    matches!(state, ContainerState::Exited { code, error, .. } if *code == UNKNOWN_EXIT_CODE || !error.is_empty())
}

impl Worker {
    /// Kills any remaining processes of a container. Only succeeds once none is left.
    pub(super) async fn kill_leftovers(&self, id: &str) -> Result<(), RuntimeError> {
        if id.len() != ID_DIGITS {
            return Ok(());
        }
        let cgroup = CgroupPattern {
            container_id: id.to_owned(),
            pod_uid: (!self.engine_has(id)).then(|| self.pod.uid().to_owned()),
        };
        match self.deps.environment.kill_processes(cgroup).await {
            Ok(false) => Ok(()),
            Ok(true) => {
                let message = format!("Killed container {id}, which the runtime had lost track of");
                self.record_warning(None, "Killing", &message);
                Ok(())
            }
            Err(error) => {
                let message = format!("Failed to kill the processes of container {id}: {error}");
                self.record_warning(None, "FailedKillPod", &message);
                Err(RuntimeError::Refused(message))
            }
        }
    }
}

/// Identifies a container's cgroup by the ids that appear in its path.
pub struct CgroupPattern {
    container_id: String,
    /// If set, the cgroup must also belong to this pod. This is needed if the runtime has not
    /// listed the container for the pod. The container id may then come from the pod's status, and
    /// somebody could have written the id of another pod's container there.
    pod_uid: Option<String>,
}

impl CgroupPattern {
    /// Whether a process is in this cgroup. `cgroups` is the text of `/proc/PID/cgroup`. In the
    /// names of systemd slices, the dashes of a pod's uid are replaced by underscores.
    fn matches(&self, cgroups: &str) -> bool {
        let is_in_pod = |uid: &String| cgroups.replace('_', "-").contains(&format!("pod{uid}"));
        cgroups.contains(&self.container_id) && self.pod_uid.as_ref().is_none_or(is_in_pod)
    }

    /// Kills all processes in the cgroup. Returns whether there were any.
    pub(super) fn kill_all(&self) -> io::Result<bool> {
        for round in 0..MAX_ROUNDS {
            if !self.kill_once()? {
                return Ok(round > 0);
            }
            std::thread::sleep(ROUND_PAUSE);
        }
        Err(io::Error::other(
            "the processes still run after SIGKILL. Check the pod's volumes for hanging I/O.",
        ))
    }

    fn kill_once(&self) -> io::Result<bool> {
        let mut has_processes = false;
        for entry in fs::read_dir("/proc")? {
            let Ok(pid) = entry?.file_name().to_string_lossy().parse() else {
                continue;
            };
            if self.matches(&read_process_file(pid, "cgroup")?) && !is_zombie(pid)? {
                // An error is ignored, because the process may have ended by itself. The next round
                // checks the result.
                let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
                has_processes = true;
            }
        }
        Ok(has_processes)
    }
}

fn is_zombie(pid: i32) -> io::Result<bool> {
    let status = read_process_file(pid, "status")?;
    Ok(status.contains("\nState:\tZ") && status.contains("\nThreads:\t1\n"))
}

/// Reads a file in `/proc/PID`. Returns an empty string if the process has ended.
fn read_process_file(pid: i32, name: &str) -> io::Result<String> {
    match fs::read(format!("/proc/{pid}/{name}")) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) => match error.raw_os_error().map(Errno::from_raw) {
            // `ENAMETOOLONG` occurs if a privileged container nests cgroups so deeply that the
            // kernel cannot show their path.
            Some(Errno::ENOENT | Errno::ESRCH | Errno::ENAMETOOLONG) => Ok(String::new()),
            _ => Err(error),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_from_a_status_only_matches_within_its_pod() {
        let pattern = CgroupPattern { container_id: "c1".into(), pod_uid: Some("a-b".into()) };
        assert!(pattern.matches("0::/kubepods/poda-b/c1\n"));
        assert!(pattern.matches("0::/kubepods.slice/kubepods-poda_b.slice/docker-c1.scope\n"));
        assert!(!pattern.matches("0::/kubepods/poda-b/c2\n"));
        assert!(!pattern.matches("0::/kubepods/podx-y/c1\n"));
    }
}
