//! Read-only volumes with the contents of an image, without copying them.
//!
//! Docker 28 and newer engines mount images into containers by themselves: only the image's id is noted here then, so that
//! all containers of the pod see the same one. For older ones its layers are mounted over one another.

use std::fs;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, Pod, Volume};
use nix::mount::{MsFlags, mount};

use super::PodExt as _;
use super::folder::is_mounted;
use crate::images::{self, NoImage};
use crate::node::Node;

/// Bytes of options that the kernel takes: a page.
const OPTION_BYTES: usize = 4095;
/// Pause after an image could not be mounted.
const RETRY_MS: u64 = 5_000;

/// The volumes of a container that show images.
pub fn of<'a>(pod: &'a Pod, container: &'a Container) -> impl Iterator<Item = &'a Volume> {
    let volumes = pod.spec().volumes.iter().flatten();
    volumes.filter(move |volume| {
        let mut mounts = container.volume_mounts.iter().flatten();
        volume.image.is_some() && mounts.any(|mount| mount.name == volume.name)
    })
}

/// Mounts the images that a container wants as volumes, as far as they are not mounted.
pub async fn ensure(node: &Node, pod: &Pod, container: &Container) -> Result<(), NoImage> {
    for volume in of(pod, container) {
        let place = super::volumes::folder(node, pod, &volume.name);
        if of_engine(node, pod, volume).is_some() || is_mounted(&place).unwrap_or(false) {
            continue;
        }
        let source = volume.image.clone().unwrap_or_default();
        let wanted = Container {
            name: volume.name.clone(),
            image: source.reference,
            image_pull_policy: source.pull_policy,
            ..Container::default()
        };
        let image = images::ensure(node, pod, &wanted).await?;
        if let Err(error) = show(node, pod, &volume.name, &image.id, &place).await {
            let text = format!("volume \"{}\" : {error}", volume.name);
            let message = format!("MountVolume.SetUp failed for {text}");
            node.events.warning(pod, None, "FailedMount", &message);
            return Err(NoImage {
                reason: "CreateContainerError",
                message: text,
                retry_ms: Some(node.now_ms() + RETRY_MS),
            });
        }
    }
    Ok(())
}

async fn show(node: &Node, pod: &Pod, name: &str, id: &str, place: &Path) -> Result<(), String> {
    let layers = node.runtime.layers(id).await;
    let layers = layers.map_err(|error| error.to_string())?;
    let shown = match layers {
        Some(layers) => fs::create_dir_all(place).and_then(|()| mount_layers(&layers, place)),
        None => note(&note_file(node, pod, name), id),
    };
    shown.map_err(|error| format!("{}: {error}", place.display()))
}

fn note(file: &Path, id: &str) -> std::io::Result<()> {
    file.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::write(file, id)
}

fn note_file(node: &Node, pod: &Pod, volume: &str) -> PathBuf {
    node.pod_dir(pod.uid()).join("images").join(volume)
}

/// The id of the image that a volume shows, if it is the engine that mounts it.
pub fn of_engine(node: &Node, pod: &Pod, volume: &Volume) -> Option<String> {
    volume.image.as_ref()?;
    let id = fs::read_to_string(note_file(node, pod, &volume.name)).ok()?;
    Some(id).filter(|id| !id.is_empty())
}

fn mount_layers(layers: &[PathBuf], place: &Path) -> std::io::Result<()> {
    let none = None::<&str>;
    if let [only] = layers {
        mount(Some(only), place, none, MsFlags::MS_BIND, none)?;
        // Flags of a bind mount take a second call. Without them a sub-path that is missing would be made in the image.
        let read_only = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
        mount(none, place, none, read_only, none)?;
        return Ok(());
    }
    let layers: Vec<String> = layers.iter().map(|layer| short(layer)).collect();
    let options = format!("lowerdir={}", layers.join(":"));
    if options.len() > OPTION_BYTES {
        return Err(std::io::Error::other("the image has too many layers"));
    }
    let kind = Some("overlay");
    mount(
        kind,
        place,
        kind,
        MsFlags::MS_RDONLY,
        Some(options.as_str()),
    )?;
    Ok(())
}

/// The engine keeps a short name for each layer, so that many fit into the options.
fn short(layer: &Path) -> String {
    let name = || {
        let folder = layer.parent()?;
        let link = fs::read_to_string(folder.join("link")).ok()?;
        let short = folder.parent()?.join("l").join(link.trim());
        short.exists().then_some(short)
    };
    let path = name().unwrap_or_else(|| layer.to_owned());
    path.to_string_lossy().into_owned()
}

/// The images that a pod mounts as volumes. No container uses them, but they must not be garbage collected.
pub fn references(pod: &Pod) -> impl Iterator<Item = &str> {
    let volumes = pod.spec().volumes.iter().flatten();
    volumes.filter_map(|volume: &Volume| volume.image.as_ref()?.reference.as_deref())
}
