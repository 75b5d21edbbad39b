//! The mounts of a container: volumes of its pod, and the files that the agent provides.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use k8s_openapi::api::core::v1::{Container, Pod, Volume, VolumeDevice};
use kontiki_agent_core::expansion::expand;
use kontiki_agent_core::files::with_path;
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::pod::{PodExt as _, is_read_only_volume};
use kontiki_agent_volumes::dirs::SUB_PATHS;
use kontiki_agent_volumes::{VolumeManager, atomic_writer, claims, image_volume, sub_path};
use kontiki_apimachinery::volumes::clean_path;
use kontiki_runtime::{ContainerSpec, Device, ImageMount, Mount, RecursiveReadOnly};
use nix::sys::statvfs::{FsFlags, statvfs};

use super::spec::{message_file, message_path};
use super::{Error, recursive_read_only, security};

/// Adds a container's `volumeMounts`. `lookup` resolves the environment variables in a
/// `subPathExpr`. Returns the host paths of the mounts whose files the agent writes.
pub fn add_volumes(
    spec: &mut ContainerSpec,
    volumes: &VolumeManager,
    pod: &Pod,
    container: &Container,
    lookup: impl Fn(&str) -> Option<String> + Copy,
) -> Result<BTreeSet<String>, Error> {
    let mut written_sources = BTreeSet::new();
    for (idx, mount) in container.volume_mounts.iter().flatten().enumerate() {
        let volume = volume(pod, &mount.name)?;
        if claims::is_block(&volumes.cache, pod, volume) {
            return Err(Error::BlockVolumeMounted(mount.name.clone()));
        }
        let mut sub_path = match &mount.sub_path_expr {
            Some(expression) => expand_sub_path(expression, lookup)?,
            None => mount.sub_path.clone().unwrap_or_default(),
        };
        let mount_path = clean_path(&mount.mount_path);
        if mount_path == "/" {
            return Err(Error::MountAtRoot(mount.name.clone()));
        }
        // If two mounts spell the same path differently, the later one replaces the earlier one.
        // The engine would refuse to mount both.
        spec.images.retain(|earlier| earlier.target != mount_path);
        spec.mounts.retain(|earlier| earlier.target != mount_path);
        spec.relabel.remove(&mount_path);
        if let Some(image) = image_volume::engine_mounted_image(&volumes.node, pod, volume) {
            spec.images.push(ImageMount { image, sub_path, target: mount_path });
            continue;
        }
        let mut source = volumes.source(pod, volume);
        if security::is_labelled(spec) && may_relabel(&volumes.node, pod, volume, &source) {
            spec.relabel.insert(mount_path.clone());
        }
        let is_written = is_written_by_agent(volume);
        if !sub_path.is_empty() {
            if is_written {
                sub_path = atomic_writer::pin_sub_path(&source, &sub_path, &container.name)
                    .map_err(with_path(&source))?;
            }
            let target = volumes
                .node
                .pod_dir(pod.uid())
                .join(SUB_PATHS)
                .join(&container.name)
                .join(idx.to_string());
            sub_path::expose(&source, &sub_path, &target)?;
            source = target;
        }
        if is_written {
            written_sources.insert(text(&source));
        }
        spec.mounts.push(Mount {
            source: text(&source),
            target: mount_path,
            read_only: mount.read_only == Some(true) || is_read_only_volume(volume),
            recursion: recursive_read_only::mode_of(mount),
            propagation: match mount.mount_propagation.as_deref() {
                Some("HostToContainer") => "rslave",
                Some("Bidirectional") => "rshared",
                _ => "",
            },
        });
    }
    Ok(written_sources)
}

fn is_written_by_agent(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.downward_api.is_some()
        || volume.projected.is_some()
}

/// Expands a `subPathExpr`. A variable without a value is an error, because the path would then
/// name an unintended directory that other pods share.
fn expand_sub_path(
    expression: &str,
    lookup: impl Fn(&str) -> Option<String>,
) -> Result<String, Error> {
    let missing = RefCell::new(BTreeSet::new());
    let lookup = |name: &str| {
        let value = lookup(name).filter(|value| !value.is_empty());
        if value.is_none() {
            missing.borrow_mut().insert(name.to_owned());
        }
        value
    };
    let limit = nix::libc::PATH_MAX as usize;
    let expanded = expand(expression, lookup, limit).ok_or(Error::SubPathTooLong(limit))?;
    // Validation has only seen the expression, and the engine resolves the paths in image volumes.
    sub_path::check(&expanded)?;
    let missing = Vec::from_iter(missing.into_inner());
    if missing.is_empty() {
        Ok(expanded)
    } else {
        Err(Error::MissingSubPathVariables(missing.join(", ")))
    }
}

/// Whether the files of a volume may get a container's SELinux label. Files of the host and of file
/// servers keep their labels, and a file system that is mounted read-only cannot be changed.
fn may_relabel(node: &NodeInfo, pod: &Pod, volume: &Volume, source: &Path) -> bool {
    let is_foreign = volume.host_path.is_some() || volume.nfs.is_some() || volume.image.is_some();
    // CSI drivers mount volumes outside the data directory, in a directory that is named after the
    // pod's uid.
    let is_managed =
        source.starts_with(&node.data_dir) || source.iter().any(|part| part == pod.uid());
    let is_writable = || statvfs(source).is_ok_and(|it| !it.flags().contains(FsFlags::ST_RDONLY));
    !is_foreign && is_managed && is_writable()
}

/// Mounts the files that the agent provides, except where a volume is mounted already: those of
/// `/etc`, and an empty one for the termination message.
pub fn add_files(
    spec: &mut ContainerSpec,
    node: &NodeInfo,
    pod: &Pod,
    container: &Container,
    attempt: u32,
) -> Result<(), Error> {
    let message = message_file(node, pod, &container.name, attempt);
    create_message_file(&message).map_err(with_path(&message))?;
    let etc = node.pod_dir(pod.uid()).join("etc");
    // As with containerd, only these two files are read-only if the root file system is.
    let read_only = spec.read_only_root;
    let hostname = (etc.join("hostname"), "/etc/hostname", read_only);
    let message_path = clean_path(message_path(container));
    let files = [
        (etc.join("hosts"), "/etc/hosts", false),
        (etc.join("resolv.conf"), "/etc/resolv.conf", read_only),
    ]
    .into_iter()
    .chain((!pod.on_host_network()).then_some(hostname));
    for (source, target, read_only) in files.chain([(message, message_path.as_str(), false)]) {
        let is_taken = spec.images.iter().any(|image| image.target == target)
            || spec.mounts.iter().any(|mount| mount.target == target);
        if !is_taken {
            if security::is_labelled(spec) {
                spec.relabel.insert(target.to_owned());
            }
            spec.mounts.push(Mount {
                source: text(&source),
                target: target.to_owned(),
                read_only,
                recursion: RecursiveReadOnly::Disabled,
                propagation: "",
            });
        }
    }
    Ok(())
}

fn create_message_file(path: &Path) -> std::io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(path, b"")?;
    // Whatever user the container runs as must be able to write.
    fs::set_permissions(path, fs::Permissions::from_mode(0o666))
}

pub fn block_devices(
    volumes: &VolumeManager,
    pod: &Pod,
    container: &Container,
) -> Result<Vec<Device>, Error> {
    let device = |volume_device: &VolumeDevice| {
        let volume = volume(pod, &volume_device.name)?;
        if !claims::is_block(&volumes.cache, pod, volume) {
            return Err(Error::NotABlockVolume(volume_device.name.clone()));
        }
        Ok(Device {
            source: text(&volumes.source(pod, volume)),
            target: volume_device.device_path.clone(),
            read_only: is_read_only_volume(volume),
        })
    };
    container.volume_devices.iter().flatten().map(device).collect()
}

fn volume<'a>(pod: &'a Pod, name: &str) -> Result<&'a Volume, Error> {
    pod.volume(name).ok_or_else(|| Error::UnknownVolume(name.to_owned()))
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use kontiki_base::clock::ManualClock;
    use serde_json::json;

    use super::*;
    use crate::testing::{TempDir, node_info};

    #[test]
    fn sub_path_needs_all_of_its_variables() {
        let lookup = |name: &str| match name {
            "POD" => Some("web".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };
        let expanded = expand_sub_path("$(POD)/$$(X)", lookup).unwrap();
        assert_eq!(expanded, "web/$(X)");
        let error = expand_sub_path("$(UNSET)/$(POD)/$(EMPTY)", lookup).unwrap_err();
        assert_eq!(error.to_string(), "missing value for EMPTY, UNSET");
        assert!(expand_sub_path("$(V)/a", |_| Some("..".to_owned())).is_err());
        assert!(expand_sub_path("$(V)$(V)", |_| Some("a".repeat(3000))).is_err());
    }

    #[test]
    fn files_of_the_host_keep_their_selinux_labels() {
        let dir = TempDir::new();
        let elsewhere = TempDir::new();
        let node = node_info(ManualClock::new(0), Some(dir.to_path_buf()));
        let may = |volume: serde_json::Value, source: &Path| {
            let volume = serde_json::from_value(volume).unwrap();
            may_relabel(&node, &Pod::default(), &volume, source)
        };
        let claim = || json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}});
        assert!(may(json!({"name": "v", "emptyDir": {}}), &dir));
        assert!(may(claim(), &dir));
        assert!(!may(claim(), &elsewhere));
        assert!(!may(json!({"name": "v", "hostPath": {"path": "/"}}), &dir));
    }
}
