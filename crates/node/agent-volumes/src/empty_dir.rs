//! `emptyDir` volumes on disk or in memory, and the tmpfs of volumes that contain secrets.

use std::io;
use std::path::Path;

use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod};
use kontiki_agent_cgroups::Limits;
use kontiki_agent_core::files::with_path;
use kontiki_agent_core::node::NodeInfo;
use kontiki_apimachinery::quantity::memory_bytes;
use nix::mount::{MsFlags, mount};

use super::dirs::{is_mounted, make_dir, make_volume_root};
use super::{Error, tree};

/// The maximum number of files and directories that are counted in a volume.
const MAX_COUNTED_ENTRIES: u64 = 1_000_000;

/// Creates an `emptyDir` volume, unless it exists. Its content stays for the lifetime of the pod.
pub(crate) fn ensure(
    node: &NodeInfo,
    pod: &Pod,
    source: &EmptyDirVolumeSource,
    root: &Path,
    group: Option<i64>,
) -> Result<(), Error> {
    let in_memory = match source.medium.as_deref().unwrap_or("") {
        "" => false,
        "Memory" => true,
        other => return Err(Error::UnsupportedMedium(other.to_owned())),
    };
    let failed = with_path(root);
    if in_memory && !is_mounted(root).map_err(failed)? {
        let size_limit = source.size_limit.as_ref().map(|it| memory_bytes(&it.0));
        let size = size_bytes(node, pod, size_limit.transpose()?);
        make_dir(root, 0o777).map_err(failed)?;
        mount_memory(root, size).map_err(failed)?;
    } else if root.exists() {
        return Ok(());
    }
    Ok(make_volume_root(root, group).map_err(failed)?)
}

/// Mounts a tmpfs for a volume with secrets. If the agent lacks the privilege to mount, as in this
/// crate's tests, the volume stays on disk.
pub fn in_memory(node: &NodeInfo, pod: &Pod, root: &Path) -> io::Result<()> {
    if is_mounted(root)? {
        return Ok(());
    }
    make_dir(root, 0o755)?;
    match mount_memory(root, size_bytes(node, pod, None)) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            tracing::warn!(
                dir = %root.display(),
                "the Secrets of pods are written to disk, because the agent cannot mount a tmpfs"
            );
            Ok(())
        }
        mounted => mounted,
    }
}

/// The size of a tmpfs. It is the smallest of the node's allocatable memory, the limit of the pod's
/// cgroup, and the volume's `sizeLimit` (upstream `calculateEmptyDirMemorySize`).
fn size_bytes(node: &NodeInfo, pod: &Pod, size_limit: Option<i128>) -> i128 {
    let pod_limit = Limits::of_pod(pod).memory_bytes.map(i128::from);
    let limits = pod_limit.into_iter().chain(size_limit).filter(|it| *it > 0);
    limits.fold(node.allocatable.memory_bytes.into(), i128::min)
}

fn mount_memory(root: &Path, size_bytes: i128) -> io::Result<()> {
    let options = format!("size={size_bytes},mode=1777");
    let kind = Some("tmpfs");
    let flags = MsFlags::empty();
    mount(kind, root, kind, flags, Some(options.as_str())).map_err(io::Error::from)
}

/// The bytes that a volume takes on disk.
pub fn disk_usage(dir: &Path) -> u64 {
    tree::usage(dir, MAX_COUNTED_ENTRIES).bytes
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn memory_volume_is_capped_by_the_node_the_pod_and_its_size_limit() {
        let mut node = crate::testing::default_node_info();
        node.allocatable.memory_bytes = 900 << 20;
        let mebibytes = |spec: &Value, size_limit: Option<i128>| {
            let pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
            size_bytes(&node, &pod, size_limit.map(|it| it << 20)) >> 20
        };
        let limited = json!({"name": "a", "resources": {"limits": {"memory": "16Mi"}}});
        let mut spec = json!({"containers": [limited, {"name": "b"}]});
        assert_eq!(mebibytes(&spec, None), 900);
        assert_eq!(mebibytes(&spec, Some(0)), 900);
        assert_eq!(mebibytes(&spec, Some(500)), 500);
        assert_eq!(mebibytes(&spec, Some(2000)), 900);
        spec["resources"] = json!({"limits": {"memory": "100Mi"}});
        assert_eq!(mebibytes(&spec, Some(500)), 100);
        assert_eq!(mebibytes(&json!({"containers": [limited, limited]}), None), 32);
    }
}
