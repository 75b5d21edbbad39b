//! Mounts the layers of an image (see `Runtime::layers`) as one read-only directory.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use nix::mount::MsFlags;

/// The kernel accepts one page of mount options.
const OPTION_BYTES: usize = 4095;

/// `layers` has the topmost first.
pub fn mount(layers: &[PathBuf], target: &Path) -> io::Result<()> {
    let none = None::<&str>;
    if let [only] = layers {
        nix::mount::mount(Some(only), target, none, MsFlags::MS_BIND, none)?;
        // A bind mount needs a remount to become read-only. Otherwise, a missing `subPath` would be
        // created in the image.
        let read_only = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY;
        return Ok(nix::mount::mount(none, target, none, read_only, none)?);
    }
    // Descriptors have short paths, which let more than 200 layers fit into the options.
    let opened = layers.iter().map(File::open).collect::<io::Result<Vec<File>>>()?;
    let paths: Vec<String> =
        opened.iter().map(|layer| format!("/proc/self/fd/{}", layer.as_raw_fd())).collect();
    let options = format!("lowerdir={}", paths.join(":"));
    if options.len() > OPTION_BYTES {
        return Err(io::Error::other("the image has too many layers"));
    }
    // overlayfs ignores the source, which only tells `is_mounted` whose layers these are.
    let source = layers.first();
    let flags = MsFlags::MS_RDONLY;
    Ok(nix::mount::mount(source, target, Some("overlay"), flags, Some(options.as_str()))?)
}

/// Whether a mount that `mount` has made of these layers still exists.
pub(crate) fn is_mounted(layers: &[PathBuf]) -> io::Result<bool> {
    let Some(top) = layers.first() else {
        return Ok(false);
    };
    let top = top.to_string_lossy().replace('\\', "\\134").replace(' ', "\\040");
    let table = fs::read("/proc/thread-self/mountinfo")?;
    Ok(String::from_utf8_lossy(&table).lines().any(|line| {
        // A bind mount shows its source as a path within the source's file system.
        let root = line.split(' ').nth(3).filter(|root| *root != "/");
        let source = line.split_once(" - overlay ").and_then(|(_, rest)| rest.split(' ').next());
        source == Some(&*top) || root.is_some_and(|root| top.ends_with(root))
    }))
}
