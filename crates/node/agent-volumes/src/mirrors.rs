//! Mirrors the volumes of pods to the paths at which a kubelet keeps them. Tools such as Velero and
//! KubeVirt look for them there:
//!
//! ```text
//! /var/lib/kubelet/pods/UID/.kontiki-OWNER             names the agent that made the mirrors
//!                          /volumes/PLUGIN/NAME        a bind mount of the volume
//!                          /volumeDevices/PLUGIN/NAME  a link to a block device
//! ```
//!
//! The data stays where it is, and containers never mount a mirror. This has three benefits:
//! mirrors can be added for running pods, earlier releases still find all files, and a pod runs
//! even if its mirrors cannot be created.
//!
//! A recursive removal must not reach a claim's data through its mirror. So this module only
//! removes empty directories, and mirrors of persistent data are read-only. They become writable
//! only if a pod on the node has write access to the `pods` directory, as a tool that restores
//! backups does.

#[cfg(test)]
mod tests;

use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, io};

use k8s_openapi::api::core::v1::{Pod, Volume};
use kontiki_agent_core::files::{self, PathError, with_path};
use kontiki_agent_core::node::owner_id;
use kontiki_agent_core::pod::{PodExt as _, log_name};
use kontiki_apimachinery::pod::HasPhase as _;
use kontiki_runtime::{Mount, RecursiveReadOnly};
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use parking_lot::Mutex;

use super::dirs::{self, MountTable};
use super::{VolumeManager, claims, copies, local_path};
use crate::csi;
use crate::kubelet_dir::{self, PODS};

const VOLUMES: &str = "volumes";
const DEVICES: &str = "volumeDevices";
const MARKER_PREFIX: &str = ".kontiki-";
const CSI: &str = "kubernetes.io~csi";
const LOCAL: &str = "kubernetes.io~local-volume";
const NFS: &str = "kubernetes.io~nfs";
const NONE: Option<&str> = None;

/// Held while mirrors change, because the worker of one pod can make the mirrors of all pods
/// writable or read-only.
static CHANGING: Mutex<()> = Mutex::new(());

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// A directory that is deleted with its pod.
    Ephemeral,
    Persistent,
    /// A persistent volume that must never be examined with `stat`, which blocks if the NFS server
    /// is unreachable.
    Nfs,
    Device,
}

#[derive(Debug)]
struct Mirror {
    kind: Kind,
    source: PathBuf,
    /// Relative to the pod's directory.
    path: PathBuf,
}

impl VolumeManager {
    /// Creates the mirrors that a pod lacks, and replaces those whose volume now has another
    /// directory.
    pub(super) fn ensure_mirrors(&self, pod: &Pod) {
        static HAS_WARNED: AtomicBool = AtomicBool::new(false);
        let root = self.csi.root();
        if !kubelet_dir::has_entered(root, &self.node) {
            return;
        }
        // Leave the directory alone if a kubelet uses it, because a kubelet empties the volumes of
        // pods that it does not know.
        if kubelet_dir::has_kubelet(root) {
            if !HAS_WARNED.swap(true, Ordering::Relaxed) {
                let file = root.join(kubelet_dir::KUBELET_STATE);
                tracing::warn!(
                    file = %file.display(),
                    "backup tools will not find volumes in the kubelet's directory, because a \
                     kubelet uses it. If no kubelet runs here any more, remove the file and \
                     restart the agent."
                );
            }
            return;
        }
        let _guard = CHANGING.lock();
        for mirror in self.mirrors(pod) {
            let Err(error) = self.ensure_mirror(pod, &mirror) else {
                continue;
            };
            let path = mirror.path.display();
            if error.kind() != io::ErrorKind::PermissionDenied {
                tracing::warn!(
                    %error,
                    pod = log_name(pod),
                    %path,
                    "failed to mirror a volume into the kubelet's directory"
                );
            } else if !HAS_WARNED.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    %error,
                    "the agent is not permitted to mount volumes in the kubelet's directory, so \
                     backup tools will not find them there"
                );
            }
        }
    }

    fn ensure_mirror(&self, pod: &Pod, mirror: &Mirror) -> io::Result<()> {
        let dir = self.mirror_dir(pod.uid());
        let target = dir.join(&mirror.path);
        if !mirror.is_outdated(&target)? {
            return Ok(());
        }
        if !dir.join(self.marker()).exists() {
            self.mark(&dir)?;
        }
        unmount(&target)?;
        if mirror.kind == Kind::Device {
            target.parent().map_or(Ok(()), fs::create_dir_all)?;
            remove_entry(&target)?;
            return symlink(&mirror.source, &target);
        }
        // Make the directory a shared mount first. Doing so later would copy its mounts and hide
        // the originals, which could then never be removed.
        let _lock = kubelet_dir::share(self.csi.root())?;
        fs::create_dir_all(&target)?;
        let is_read_only = mirror.is_persistent() && !self.has_writer();
        mirror.bind(&target, is_read_only).inspect_err(|_| {
            // Remove the mount point, because a backup tool would take an empty directory for an
            // empty volume. The caller reports the error of `bind`.
            let _ = unmount(&target).and_then(|()| fs::remove_dir(&target));
        })
    }

    /// Marks a pod's directory as belonging to this agent. Fails if another agent has marked it,
    /// which is possible because static pods of two clusters can have the same uid.
    fn mark(&self, dir: &Path) -> io::Result<()> {
        if files::list(dir).any(|path| file_name(&path).starts_with(MARKER_PREFIX)) {
            return Err(io::Error::other("another agent of this machine has a pod with this uid"));
        }
        dirs::make_dir(dir, 0o750)?;
        fs::write(dir.join(self.marker()), "")
    }

    /// Removes the mirrors of a pod. After a failure, [`Self::sweep_mirrors`] tries again once the
    /// pod is gone.
    pub fn remove_mirrors(&self, pod_uid: &str) {
        if let Err(error) = self.try_remove_mirrors(pod_uid) {
            tracing::warn!(
                %error,
                pod = pod_uid,
                "failed to remove a pod's volumes from the kubelet's directory"
            );
        }
    }

    fn try_remove_mirrors(&self, pod_uid: &str) -> Result<(), PathError> {
        let _guard = CHANGING.lock();
        let dir = self.mirror_dir(pod_uid);
        let marker = dir.join(self.marker());
        if !marker.exists() {
            return Ok(());
        }
        for top in [dir.join(VOLUMES), dir.join(DEVICES)] {
            for plugin in files::list(&top) {
                for volume in files::list(&plugin) {
                    remove_mirror(&volume).map_err(with_path(&volume))?;
                }
                remove_entry(&plugin).map_err(with_path(&plugin))?;
            }
            remove_entry(&top).map_err(with_path(&top))?;
        }
        fs::remove_file(&marker).and_then(|()| remove_entry(&dir)).map_err(with_path(&dir))
    }

    /// Removes the mirrors of pods that are gone, and makes the remaining mirrors writable or
    /// read-only as needed.
    pub fn sweep_mirrors(&self, is_known: impl Fn(&str) -> bool) {
        for uid in self.mirrored_pods().iter().filter(|uid| !is_known(uid)) {
            self.remove_mirrors(uid);
        }
        self.update_access();
    }

    pub fn remove_all_mirrors(&self) -> Result<(), PathError> {
        self.mirrored_pods().iter().try_for_each(|uid| self.try_remove_mirrors(uid))
    }

    /// Prepares the kubelet's directory for a container that is about to get these mounts.
    pub fn prepare_kubelet_mounts(&self, pod: &Pod, mounts: &mut [Mount]) -> Result<(), PathError> {
        let root = self.csi.root();
        let share = || kubelet_dir::share_with_containers(root, &self.node);
        for mount in mounts {
            let source = Path::new(&mount.source);
            if !mount.propagation.is_empty() && source.starts_with(root) {
                share()?;
            } else if needs_later_mirrors(root, mount) && share().is_ok() {
                mount.propagation = "rslave";
            }
        }
        if is_writer(root, pod) {
            self.update_access();
        }
        Ok(())
    }

    /// Makes the mirrors of persistent data writable if a pod needs that, and otherwise read-only.
    fn update_access(&self) {
        let _guard = CHANGING.lock();
        let mut persistent = Vec::new();
        for (uid, pod) in self.cache.desired_pods() {
            let dir = self.mirror_dir(&uid);
            if dir.join(self.marker()).exists() {
                let mirrors = self.mirrors(&pod).filter(Mirror::is_persistent);
                persistent.extend(mirrors.map(|mirror| (dir.clone(), mirror)));
            }
        }
        if persistent.is_empty() {
            return;
        }
        let table = match MountTable::read() {
            Ok(table) => table,
            Err(error) => {
                tracing::warn!(%error, "failed to list the machine's mounts");
                return;
            }
        };
        let is_read_only = !self.has_writer();
        for (dir, mirror) in persistent {
            if let Err(error) = mirror.set_access(&dir, &table, is_read_only) {
                let path = dir.join(&mirror.path);
                tracing::warn!(
                    %error,
                    path = %path.display(),
                    is_read_only,
                    "failed to change the access to a volume"
                );
            }
        }
    }

    fn has_writer(&self) -> bool {
        let pods = self.cache.desired_pods();
        pods.values().any(|pod| !pod.phase().is_terminal() && is_writer(self.csi.root(), pod))
    }

    fn mirrors<'a>(&'a self, pod: &'a Pod) -> impl Iterator<Item = Mirror> + 'a {
        pod.used_volumes().into_iter().filter_map(move |volume| {
            let (kind, path) = self.mirror_path(pod, volume)?;
            Some(Mirror { kind, source: self.source(pod, volume), path })
        })
    }

    /// The kind of a volume's mirror, and its path in the pod's directory. Returns `None` for host
    /// paths and images, which a kubelet does not put there either, and for the file systems of CSI
    /// drivers, which are there already.
    fn mirror_path(&self, pod: &Pod, volume: &Volume) -> Option<(Kind, PathBuf)> {
        let path = |top: &str, plugin: &str, name: &str| Path::new(top).join(plugin).join(name);
        let Some(claim) = claims::name(pod, volume) else {
            let plugin = inline_plugin(volume)?;
            let kind = if plugin == NFS { Kind::Nfs } else { Kind::Ephemeral };
            return Some((kind, path(VOLUMES, plugin, &volume.name)));
        };
        let found = claims::volume(&self.cache, pod, &claim).ok()?;
        let name = found.metadata.name.as_deref()?;
        let spec = found.spec.as_ref()?;
        if local_path::handle(&self.node, &found).is_some()
            || local_path::path_on_sibling(&self.node, &found).is_some()
        {
            // Backup tools must not find a superseded directory.
            copies::check_current(&self.node, &found).ok()?;
            return Some((Kind::Persistent, path(VOLUMES, CSI, name).join("mount")));
        }
        let is_block = spec.volume_mode.as_deref() == Some("Block");
        if spec.local.is_some() {
            let (kind, top) =
                if is_block { (Kind::Device, DEVICES) } else { (Kind::Persistent, VOLUMES) };
            return Some((kind, path(top, LOCAL, name)));
        }
        if spec.nfs.is_some() {
            return Some((Kind::Nfs, path(VOLUMES, NFS, name)));
        }
        (is_block && spec.csi.is_some()).then(|| (Kind::Device, path(DEVICES, CSI, name)))
    }

    fn mirrored_pods(&self) -> Vec<String> {
        let marker = self.marker();
        files::list(&self.csi.root().join(PODS))
            .filter(|dir| dir.join(&marker).exists())
            .map(|dir| file_name(&dir).to_owned())
            .collect()
    }

    fn mirror_dir(&self, pod_uid: &str) -> PathBuf {
        self.csi.root().join(PODS).join(pod_uid)
    }

    fn marker(&self) -> String {
        format!("{MARKER_PREFIX}{}", owner_id(&self.node))
    }
}

impl Mirror {
    fn is_persistent(&self) -> bool {
        matches!(self.kind, Kind::Persistent | Kind::Nfs)
    }

    /// Whether the source is ready, but is not mirrored at `target`.
    fn is_outdated(&self, target: &Path) -> io::Result<bool> {
        if self.kind == Kind::Nfs {
            return Ok(dirs::is_mount_point(&self.source)? && !dirs::is_mount_point(target)?);
        }
        let inode = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
        Ok(inode(&self.source).is_some_and(|source| inode(target) != Some(source)))
    }

    fn bind(&self, target: &Path, is_read_only: bool) -> io::Result<()> {
        mount(Some(&self.source), target, NONE, MsFlags::MS_BIND, NONE)?;
        if self.is_persistent() {
            // Make the mirror a slave mount. If it were a peer of the source, unmounting it would
            // also unmount the host's mounts within the source.
            mount(NONE, target, NONE, MsFlags::MS_SLAVE, NONE)?;
        }
        if is_read_only { remount_read_only(target) } else { Ok(()) }
    }

    fn set_access(&self, pod_dir: &Path, table: &MountTable, is_read_only: bool) -> io::Result<()> {
        let target = pod_dir.canonicalize()?.join(&self.path);
        let current = table.containing(&target).filter(|it| it.point == target);
        if current.is_none_or(|it| it.is_read_only == is_read_only) {
            return Ok(());
        }
        if is_read_only {
            return remount_read_only(&target);
        }
        if table.containing(&self.source.canonicalize()?).is_some_and(|it| it.is_read_only) {
            return Ok(());
        }
        // Mount the mirror again. Unlike a remount, a new mount gets the source's flags, and
        // reaches running containers.
        unmount(&target)?;
        self.bind(&target, false)
    }
}

fn inline_plugin(volume: &Volume) -> Option<&'static str> {
    let plugins = [
        (volume.empty_dir.is_some(), "kubernetes.io~empty-dir"),
        (volume.config_map.is_some(), "kubernetes.io~configmap"),
        (volume.secret.is_some(), "kubernetes.io~secret"),
        (volume.downward_api.is_some(), "kubernetes.io~downward-api"),
        (volume.projected.is_some(), "kubernetes.io~projected"),
        (volume.nfs.is_some(), NFS),
    ];
    plugins.into_iter().find_map(|(is_used, plugin)| is_used.then_some(plugin))
}

/// Whether a mount contains the `pods` directory and needs propagation to see the mirrors of later
/// pods. With a kubelet, such a mount shows later `emptyDir` volumes even without propagation,
/// because those are plain directories. Recursively read-only mounts are excluded, because they
/// cannot have propagation.
fn needs_later_mirrors(root: &Path, mount: &Mount) -> bool {
    let source = Path::new(&mount.source);
    (source == root || source == root.join(PODS))
        && mount.propagation.is_empty()
        && mount.recursion == RecursiveReadOnly::Disabled
}

/// Whether a pod mounts the kubelet's directory, or a path within `pods`, for writing.
fn is_writer(root: &Path, pod: &Pod) -> bool {
    let shows_volumes = |volume: &&Volume| {
        let path = volume.host_path.as_ref().map(|host| Path::new(&host.path));
        path.is_some_and(|path| path == root || path.starts_with(root.join(PODS)))
    };
    let spec = pod.spec();
    spec.volumes.iter().flatten().filter(shows_volumes).any(|volume| {
        let lasting = pod.init_containers().iter().chain(&spec.containers);
        let ephemeral = spec.ephemeral_containers.iter().flatten();
        lasting
            .map(|container| &container.volume_mounts)
            .chain(ephemeral.map(|container| &container.volume_mounts))
            .flatten()
            .flatten()
            .any(|mount| mount.name == volume.name && mount.read_only != Some(true))
    })
}

/// Remounts a mirror read-only. All restricting flags are set, because a remount clears the flags
/// that it omits, which a user namespace may forbid.
fn remount_read_only(target: &Path) -> io::Result<()> {
    let restrictions =
        MsFlags::MS_RDONLY | MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    Ok(mount(NONE, target, NONE, MsFlags::MS_REMOUNT | MsFlags::MS_BIND | restrictions, NONE)?)
}

/// Removes an entry of a plugin's directory, unless a CSI driver has published it. Removing the
/// mount point also detaches the copies of the mount in the namespaces of containers.
fn remove_mirror(volume: &Path) -> io::Result<()> {
    if volume.parent().is_some_and(|plugin| plugin.ends_with(Path::new(VOLUMES).join(CSI))) {
        if csi::is_published(volume) {
            return Ok(());
        }
        let target = volume.join("mount");
        unmount(&target).and_then(|()| remove_entry(&target))?;
    }
    unmount(volume).and_then(|()| remove_entry(volume))
}

/// Detaches the mount at a path, if there is one.
fn unmount(target: &Path) -> io::Result<()> {
    match umount2(target, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
        // An agent that may not unmount has not mounted anything.
        Ok(()) | Err(Errno::EINVAL | Errno::ENOENT | Errno::ENOTDIR | Errno::EPERM) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Removes a link or an empty directory. Anything else was not created by this module, and is kept.
fn remove_entry(path: &Path) -> io::Result<()> {
    use io::ErrorKind::{DirectoryNotEmpty, NotADirectory, NotFound};
    match if path.is_symlink() { fs::remove_file(path) } else { fs::remove_dir(path) } {
        Err(error) if matches!(error.kind(), NotFound | DirectoryNotEmpty | NotADirectory) => {
            Ok(())
        }
        removed => removed,
    }
}

fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}
