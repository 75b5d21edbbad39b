//! Finds out whether a Docker Engine runs on the same machine as this process.
//!
//! An agent that is a plain process needs the engine's processes, files and network. It has none of
//! them if the engine is in a virtual machine or behind a TCP port, or if the agent is in a
//! container into which the engine's socket is mounted.

use std::path::Path;

use serde_json::Value;
use tokio::net::UnixStream;

use crate::docker::{self, TCP_SCHEME};

/// Whether the engine has other processes, files or networks than this process. An engine that does
/// not respond counts as local, so that the checks for a local engine report it.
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
    let bridge = docker::bridge_name(host).await;
    !shares_files(&info) || !shares_network(&info, pid, bridge.as_deref())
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

fn shares_network(info: &Value, pid: i32, bridge: Option<&str>) -> bool {
    let mut options = info["SecurityOptions"].as_array().into_iter().flatten();
    // The bridge of a rootless engine has the same name as that of the machine's own engine.
    if options.any(|it| it == "name=rootless") {
        let namespace = |process: &str| std::fs::read_link(format!("/proc/{process}/ns/net")).ok();
        return namespace(&pid.to_string()) == namespace("self");
    }
    bridge.is_none_or(|name| nix::net::if_::if_nametoindex(name).is_ok())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn engine_is_local_only_if_its_directory_and_its_bridge_are_here() {
        let info = |system, dir| json!({"OperatingSystem": system, "DockerRootDir": dir});
        assert!(shares_files(&info("Debian", "/usr")));
        assert!(!shares_files(&info("Debian", "/nonexistent")));
        assert!(!shares_files(&info("Docker Desktop", "/usr")));

        let own = i32::try_from(std::process::id()).unwrap();
        let (usual, rootless) = (json!({}), json!({"SecurityOptions": ["name=rootless"]}));
        assert!(shares_network(&usual, own, Some("lo")) && shares_network(&usual, own, None));
        assert!(!shares_network(&usual, own, Some("no-such-link")));
        assert!(shares_network(&rootless, own, Some("lo")));
        assert!(!shares_network(&rootless, i32::MAX, Some("lo")));
    }
}
