//! NFS volumes, of pods themselves and of PersistentVolumes. The machine's own `mount.nfs` mounts them, as with a kubelet.
//!
//! They are unmounted with the directory of their pod.

use std::ffi::OsString;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use k8s_openapi::api::core::v1::{NFSVolumeSource, Pod, Volume};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::process::Command;

use super::{PodExt as _, claims, folder, volumes};
use crate::node::Node;

/// Longest wait for a server. `mount.nfs` itself tries for two minutes.
const WAIT: Duration = Duration::from_secs(130);
/// Where the program can be, which distributions install with the other tools for NFS.
const PROGRAMS: [&str; 2] = ["/sbin/mount.nfs", "/usr/sbin/mount.nfs"];

/// What is to be mounted.
#[derive(Debug)]
struct Share {
    source: NFSVolumeSource,
    options: Vec<String>,
}

impl Share {
    fn arguments(&self, place: &Path) -> Vec<OsString> {
        let NFSVolumeSource {
            server,
            path,
            read_only,
        } = &self.source;
        let mut options = self.options.clone();
        if *read_only == Some(true) {
            options.push("ro".to_owned());
        }
        let mut arguments: Vec<OsString> = vec!["-t".into(), "nfs".into()];
        if !options.is_empty() {
            arguments.push("-o".into());
            arguments.push(options.join(",").into());
        }
        let source = if server.contains(':') && !server.starts_with('[') {
            format!("[{server}]:{path}")
        } else {
            format!("{server}:{path}")
        };
        // What users name is no option, whatever it begins with.
        arguments.push("--".into());
        arguments.push(source.into());
        arguments.push(place.into());
        arguments
    }
}

/// Whether a volume is one of this kind.
pub fn is_one(node: &Node, pod: &Pod, volume: &Volume) -> bool {
    share(node, pod, volume).is_some()
}

fn share(node: &Node, pod: &Pod, volume: &Volume) -> Option<Share> {
    if let Some(source) = &volume.nfs {
        let (source, options) = (source.clone(), Vec::new());
        return Some(Share { source, options });
    }
    let found = claims::volume(node, pod, &claims::name(pod, volume)?).ok()?;
    let spec = found.spec?;
    Some(Share {
        source: spec.nfs?,
        options: spec.mount_options.unwrap_or_default(),
    })
}

/// Mounts those of a pod that are not mounted; an error in words, with the volume's name.
pub async fn ensure(node: &Node, pod: &Pod) -> Result<(), String> {
    for volume in pod.used_volumes() {
        let Some(share) = share(node, pod, volume) else {
            continue;
        };
        let place = volumes::folder(node, pod, &volume.name);
        let mounted = mount(&share, &place).await;
        mounted.map_err(|error| format!("volume \"{}\" : {error}", volume.name))?;
    }
    Ok(())
}

/// The processes of a mount that is under way; dropping it ends them. `mount` has the work done by `mount.nfs`, which would go on
/// without it, and might mount the share while the directory of the pod is being deleted, with all that is in it.
struct Group(Option<u32>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(id) = self.0.and_then(|id| i32::try_from(id).ok()) {
            // They may have ended by themselves.
            let _ = killpg(Pid::from_raw(id), Signal::SIGKILL);
        }
    }
}

async fn mount(share: &Share, place: &Path) -> Result<(), String> {
    let said = |error: std::io::Error| format!("{}: {error}", place.display());
    if folder::is_mount_point(place).map_err(said)? {
        return Ok(());
    }
    std::fs::create_dir_all(place).map_err(said)?;
    let failed = |error: std::io::Error| format!("mount failed: {error}");
    let mut command = Command::new("mount");
    command.args(share.arguments(place)).process_group(0);
    command.stdin(Stdio::null()).stdout(Stdio::null());
    let child = command.stderr(Stdio::piped()).spawn().map_err(failed)?;
    let mut group = Group(child.id());
    let output = tokio::time::timeout(WAIT, child.wait_with_output()).await;
    let output = output.map_err(|_| "mount failed: the NFS server does not answer".to_owned())?;
    group.0 = None;
    let output = output.map_err(failed)?;
    if output.status.success() {
        return Ok(());
    }
    if !PROGRAMS.iter().any(|path| Path::new(path).exists()) {
        return Err(
            "mount failed: this node has no mount.nfs; install nfs-common (Debian, Ubuntu) or nfs-utils"
                .to_owned(),
        );
    }
    let complaint = String::from_utf8_lossy(&output.stderr);
    Err(format!("mount failed: {}", complaint.trim()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn shares_are_mounted_as_volumes_say() {
        let arguments = |source: serde_json::Value, options: &[&str]| {
            let share = Share {
                source: serde_json::from_value(source).unwrap(),
                options: options.iter().map(|it| (*it).to_owned()).collect(),
            };
            let all = share.arguments(Path::new("/place")).into_iter();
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
    fn a_pod_can_name_a_share_itself() {
        let pod: Pod = serde_json::from_value(json!({"metadata": {}, "spec": {
            "containers": [],
            "volumes": [
                {"name": "a", "nfs": {"server": "s", "path": "/"}},
                {"name": "b", "emptyDir": {}},
            ],
        }}))
        .unwrap();
        let node = crate::worker::tests::node();
        let volumes = pod.spec().volumes.iter().flatten();
        let found: Vec<bool> = volumes.map(|it| is_one(&node, &pod, it)).collect();
        assert_eq!(found, [true, false]);
    }
}
