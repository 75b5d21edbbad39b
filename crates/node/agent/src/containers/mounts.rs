//! The mounts of a container: volumes of its pod, and the files that the agent provides.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use k8s_openapi::api::core::v1::{Container, Pod, Volume, VolumeDevice};
use kontiki_runtime::{ContainerSpec, Device, ImageMount, Mount, RecursiveReadOnly};

use super::env::expand;
use super::spec::{message_file, message_path};
use super::{Error, recursive_read_only};
use crate::files::with_path;
use crate::node::NodeInfo;
use crate::pod::{PodExt as _, is_read_only_volume};
use crate::volumes::dirs::SUB_PATHS;
use crate::volumes::{VolumeManager, claims, image_volume, sub_path};

/// Adds a container's `volumeMounts`. `lookup` resolves the environment variables in a `subPathExpr`.
pub fn add_volumes(
    spec: &mut ContainerSpec,
    volumes: &VolumeManager,
    pod: &Pod,
    container: &Container,
    lookup: impl Fn(&str) -> Option<String> + Copy,
) -> Result<(), Error> {
    for (idx, mount) in container.volume_mounts.iter().flatten().enumerate() {
        let volume = volume(pod, &mount.name)?;
        if claims::is_block(&volumes.cache, pod, volume) {
            return Err(Error::BlockVolumeMounted(mount.name.clone()));
        }
        let sub_path = match &mount.sub_path_expr {
            Some(expression) => expand(expression, lookup),
            None => mount.sub_path.clone().unwrap_or_default(),
        };
        if let Some(image) = image_volume::engine_mounted_image(&volumes.node, pod, volume) {
            spec.images.push(ImageMount {
                image,
                sub_path,
                target: mount.mount_path.clone(),
            });
            continue;
        }
        let mut source = volumes.source(pod, volume);
        if !sub_path.is_empty() {
            let target = volumes.node.pod_dir(pod.uid()).join(SUB_PATHS);
            let target = target.join(&container.name).join(idx.to_string());
            sub_path::expose(&source, &sub_path, &target)?;
            source = target;
        }
        spec.mounts.push(Mount {
            source: text(&source),
            target: mount.mount_path.clone(),
            read_only: mount.read_only == Some(true) || is_read_only_volume(volume),
            recursion: recursive_read_only::mode_of(mount),
            propagation: match mount.mount_propagation.as_deref() {
                Some("HostToContainer") => "rslave",
                Some("Bidirectional") => "rshared",
                _ => "",
            },
        });
    }
    Ok(())
}

/// Mounts the files that the agent provides, except where a volume is mounted already: those of `/etc`, and an empty one for the
/// termination message.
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
    let hostname = (!pod.on_host_network()).then(|| (etc.join("hostname"), "/etc/hostname"));
    let files = [
        (etc.join("hosts"), "/etc/hosts"),
        (etc.join("resolv.conf"), "/etc/resolv.conf"),
    ]
    .into_iter()
    .chain(hostname);
    for (source, target) in files.chain([(message, message_path(container))]) {
        let is_taken = spec.images.iter().any(|image| image.target == target)
            || spec.mounts.iter().any(|mount| mount.target == target);
        if !is_taken {
            spec.mounts.push(Mount {
                source: text(&source),
                target: target.to_owned(),
                read_only: false,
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
    container
        .volume_devices
        .iter()
        .flatten()
        .map(device)
        .collect()
}

fn volume<'a>(pod: &'a Pod, name: &str) -> Result<&'a Volume, Error> {
    let mut volumes = pod.spec().volumes.iter().flatten();
    volumes
        .find(|volume| volume.name == name)
        .ok_or_else(|| Error::UnknownVolume(name.to_owned()))
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}
