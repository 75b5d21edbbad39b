//! Finds out whether a Docker Engine runs on the same machine as this process.
//!
//! An agent that is a plain process needs the engine's processes and files. It has neither if the
//! engine is in a virtual machine or behind a TCP port, or if the agent is in a container into
//! which the engine's socket is mounted. Another network namespace alone does not matter, because
//! the agent sets up the pods' network itself.

use std::path::Path;

use serde_json::Value;
use tokio::net::UnixStream;

use crate::docker::{self, TCP_SCHEME};

/// Whether the engine has other processes or files than this process. An engine that does not
/// respond counts as local, so that the checks for a local engine report it.
pub async fn is_separate(host: &str) -> bool {
    if host.starts_with(TCP_SCHEME) {
        return true;
    }
    let Some(info) = docker::get_json(host, "/info").await else {
        return false;
    };
    let Some(pid) = listening_process(host).await else {
        return true;
    };
    !shares_files(&info) || is_rootless_elsewhere(&info, pid)
}

/// `None` if the process that has opened the socket is outside of this PID namespace.
async fn listening_process(host: &str) -> Option<i32> {
    let stream = UnixStream::connect(host.trim_start_matches("unix://")).await.ok()?;
    stream.peer_cred().ok()?.pid().filter(|pid| *pid > 0)
}

fn shares_files(info: &Value) -> bool {
    // A machine with Docker Desktop may also have the directory of an engine of its own.
    info["OperatingSystem"] != "Docker Desktop"
        && info["DockerRootDir"].as_str().is_none_or(|dir| Path::new(dir).exists())
}

/// A rootless engine has its own mounts, in a user namespace that only its own tools enter.
fn is_rootless_elsewhere(info: &Value, pid: i32) -> bool {
    let mut options = info["SecurityOptions"].as_array().into_iter().flatten();
    let namespace = |process: &str| std::fs::read_link(format!("/proc/{process}/ns/user")).ok();
    options.any(|it| it == "name=rootless") && namespace(&pid.to_string()) != namespace("self")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn engine_is_local_only_if_its_files_are_here() {
        let info = |system, dir| json!({"OperatingSystem": system, "DockerRootDir": dir});
        assert!(shares_files(&info("Debian", "/usr")));
        assert!(!shares_files(&info("Debian", "/nonexistent")));
        assert!(!shares_files(&info("Docker Desktop", "/usr")));

        let own = i32::try_from(std::process::id()).unwrap();
        let usual = json!({});
        let rootless = json!({"SecurityOptions": ["name=rootless"]});
        assert!(!is_rootless_elsewhere(&usual, i32::MAX));
        assert!(!is_rootless_elsewhere(&rootless, own));
        assert!(is_rootless_elsewhere(&rootless, i32::MAX));
    }
}
