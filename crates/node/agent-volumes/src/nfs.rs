//! NFS volumes, of pods themselves and of PersistentVolumes. The machine's own `mount.nfs` mounts
//! them, as with a kubelet.
//!
//! They are unmounted with the directory of their pod.

use std::ffi::OsString;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use k8s_openapi::api::core::v1::{NFSVolumeSource, Pod, Volume};
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::files::with_path;
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::pod::PodExt as _;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::process::Command;

use super::{Error, VolumeError, claims, dirs};
use crate::dirs::volume_dir;

/// Timeout of a mount. `mount.nfs` itself retries for two minutes.
const WAIT: Duration = Duration::from_secs(130);
/// The paths at which distributions install `mount.nfs`.
const PROGRAMS: [&str; 2] = ["/sbin/mount.nfs", "/usr/sbin/mount.nfs"];

#[derive(Debug)]
struct NfsMount {
    source: NFSVolumeSource,
    options: Vec<String>,
}

impl NfsMount {
    fn arguments(&self, target: &Path) -> Vec<OsString> {
        let NFSVolumeSource { server, path, .. } = &self.source;
        let mut options = self.options.clone();
        if self.source.read_only == Some(true) {
            options.push("ro".to_owned());
        }
        let mut arguments: Vec<OsString> = vec!["-t".into(), "nfs".into()];
        if !options.is_empty() {
            arguments.extend(["-o".into(), options.join(",").into()]);
        }
        let source = if server.contains(':') && !server.starts_with('[') {
            format!("[{server}]:{path}")
        } else {
            format!("{server}:{path}")
        };
        // A server name that starts with a dash must not be parsed as an option.
        arguments.extend(["--".into(), source.into(), target.into()]);
        arguments
    }
}

pub fn is_nfs(cache: &ObjectCache, pod: &Pod, volume: &Volume) -> bool {
    nfs_mount(cache, pod, volume).is_some()
}

fn nfs_mount(cache: &ObjectCache, pod: &Pod, volume: &Volume) -> Option<NfsMount> {
    if let Some(source) = &volume.nfs {
        let source = source.clone();
        let options = Vec::new();
        return Some(NfsMount { source, options });
    }
    let found = claims::volume(cache, pod, &claims::name(pod, volume)?).ok()?;
    let spec = found.spec?;
    Some(NfsMount { source: spec.nfs?, options: spec.mount_options.unwrap_or_default() })
}

/// Mounts those NFS volumes of a pod that are not mounted yet.
pub async fn ensure(node: &NodeInfo, cache: &ObjectCache, pod: &Pod) -> Result<(), VolumeError> {
    for volume in pod.used_volumes() {
        let Some(export) = nfs_mount(cache, pod, volume) else {
            continue;
        };
        let target = volume_dir(node, pod, &volume.name);
        mount(&export, &target).await.map_err(|error| VolumeError::new(&volume.name, error))?;
    }
    Ok(())
}

/// The process group of a mount in progress, which is killed on drop. Otherwise, the child
/// `mount.nfs` would continue, and could mount the export while the pod's directory is being
/// deleted, which would delete the export's files.
struct ProcessGroupGuard(Option<u32>);

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        if let Some(id) = self.0.and_then(|id| i32::try_from(id).ok()) {
            // The processes may have exited already.
            let _ = killpg(Pid::from_raw(id), Signal::SIGKILL);
        }
    }
}

async fn mount(export: &NfsMount, target: &Path) -> Result<(), Error> {
    if dirs::is_mount_point(target).map_err(with_path(target))? {
        return Ok(());
    }
    std::fs::create_dir_all(target).map_err(with_path(target))?;
    let mut command = Command::new("mount");
    command.args(export.arguments(target)).process_group(0);
    command.stdin(Stdio::null()).stdout(Stdio::null());
    let child = command.stderr(Stdio::piped()).spawn().map_err(Error::Mount)?;
    let mut group = ProcessGroupGuard(child.id());
    let output = tokio::time::timeout(WAIT, child.wait_with_output())
        .await
        .map_err(|_| Error::NfsTimeout)?;
    group.0 = None;
    let output = output.map_err(Error::Mount)?;
    if output.status.success() {
        return Ok(());
    }
    if !PROGRAMS.iter().any(|path| Path::new(path).exists()) {
        return Err(Error::NfsNotInstalled);
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(Error::Mount(std::io::Error::other(stderr.trim())))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn mount_arguments_follow_the_volume() {
        let arguments = |source: serde_json::Value, options: &[&str]| {
            let export = NfsMount {
                source: serde_json::from_value(source).unwrap(),
                options: options.iter().map(|it| (*it).to_owned()).collect(),
            };
            let all = export.arguments(Path::new("/place")).into_iter();
            let all: Vec<String> = all.map(|it| it.into_string().unwrap()).collect();
            all.join(" ")
        };
        let plain = json!({"server": "files.example", "path": "/a"});
        assert_eq!(arguments(plain, &[]), "-t nfs -- files.example:/a /place");
        let read_only = json!({"server": "fd00::1", "path": "/", "readOnly": true});
        assert_eq!(
            arguments(read_only, &["nfsvers=4.1", "hard"]),
            "-t nfs -o nfsvers=4.1,hard,ro -- [fd00::1]:/ /place"
        );
    }

    #[test]
    fn inline_nfs_volume_is_recognized() {
        let pod: Pod = serde_json::from_value(json!({"metadata": {}, "spec": {
            "containers": [],
            "volumes": [
                {"name": "a", "nfs": {"server": "s", "path": "/"}},
                {"name": "b", "emptyDir": {}},
            ],
        }}))
        .unwrap();
        let agent = crate::testing::agent_in(None);
        let volumes = pod.spec().volumes.iter().flatten();
        let found: Vec<bool> = volumes.map(|it| is_nfs(&agent.cache, &pod, it)).collect();
        assert_eq!(found, [true, false]);
    }
}
