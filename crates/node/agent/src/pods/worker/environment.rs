//! Sets up and removes a pod's files, volumes and devices on the machine. The pod's worker decides
//! when that happens. Containers, cgroups and the network are handled elsewhere.
//!
//! `PodEnvironment` is a trait, so that simulated nodes can replace it.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Container, Pod};
use kontiki_agent_core::files;
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::pod::PodExt as _;
use kontiki_agent_core::pod::downward_api::PodAddresses;
use kontiki_agent_core::pod::options::ParsedOptions;
use kontiki_agent_devices::plugins::DevicePlugins;
use kontiki_agent_devices::{self as devices, DraDrivers};
use kontiki_agent_images::{ImageError, ImageManager};
use kontiki_agent_volumes::{
    VolumeError, VolumeManager, csi, dirs, image_volume, kubelet_dir, nfs, ownership,
};
use kontiki_runtime::{Error as RuntimeError, Mount};

pub use super::leftovers::CgroupPattern;
use super::termination_message::read_message;
use crate::containers::{spec, sysctls, user_namespaces};
use crate::network::NetworkManager;

pub trait PodEnvironment: Send + Sync {
    /// Writes the pod's files in `/etc`.
    fn write_etc(
        &self,
        pod: &Pod,
        options: &ParsedOptions,
        addresses: &PodAddresses,
        hostname: &str,
    ) -> io::Result<()>;
    /// Sets the sysctls of a sandbox's network interfaces. The sandbox must already be connected to
    /// the pod network.
    fn configure_interfaces(&self, pod: &Pod, pid: u32) -> io::Result<()>;
    fn prepare_devices<'a>(&'a self, pod: &'a Pod) -> BoxFuture<'a, Result<(), devices::Error>>;
    /// Mounts the pod's NFS volumes. Returns `None` if the pod has none.
    fn mount_nfs_volumes<'a>(
        &'a self,
        pod: &'a Pod,
    ) -> Option<BoxFuture<'a, Result<(), VolumeError>>>;
    /// Mounts a container's image volumes. Returns `None` if the container has none.
    fn mount_image_volumes<'a>(
        &'a self,
        pod: &'a Pod,
        container: &'a Container,
    ) -> Option<BoxFuture<'a, Result<(), ImageError>>>;
    /// Fetches tokens and certificates, and asks CSI drivers to publish their volumes. Returns
    /// whether this has to be repeated periodically.
    fn fetch_volumes<'a>(&'a self, pod: &'a Pod) -> BoxFuture<'a, Result<bool, VolumeError>>;
    /// Creates or updates the volumes that the agent provides itself.
    fn write_volumes<'a>(
        &'a self,
        pod: &'a Pod,
        addresses: &'a PodAddresses,
        options: &'a ParsedOptions,
    ) -> BoxFuture<'a, Result<(), VolumeError>>;
    fn apply_fs_group<'a>(&'a self, pod: &'a Pod) -> BoxFuture<'a, Result<(), VolumeError>>;
    /// Prepares mount propagation and devices for a container that is about to be created. If the
    /// pod uses volumes of the class `standby`, also sets up the firewall rules that cut off the
    /// pod's network before such a volume fails over.
    fn prepare_container<'a>(
        &'a self,
        pod: &'a Pod,
        name: &'a str,
        mounts: &'a mut [Mount],
    ) -> BoxFuture<'a, Result<(), RuntimeError>>;
    /// Kills the processes in a container's cgroup. Returns whether there were any.
    fn kill_processes(&self, cgroup: CgroupPattern) -> BoxFuture<'_, io::Result<bool>>;
    /// Reads the first `max_bytes` of a container's termination message file. Returns `None` on a
    /// simulated node, whose containers have no output.
    fn termination_message(
        &self,
        pod: &Pod,
        name: &str,
        attempt: u32,
        max_bytes: usize,
    ) -> Option<Vec<u8>>;
    fn unprepare_devices<'a>(
        &'a self,
        pod_uid: &'a str,
    ) -> BoxFuture<'a, Result<(), devices::Error>>;
    /// Asks CSI drivers to unmount the pod's volumes. Also releases volumes of the class `standby`,
    /// so that they can move to another node.
    fn unpublish_volumes<'a>(
        &'a self,
        pod_uid: &'a str,
    ) -> BoxFuture<'a, Result<(), kontiki_agent_volumes::Error>>;
    fn release_user_namespace(&self, pod_uid: &str);
    /// Removes the volumes of a pod whose containers are kept for their logs.
    fn remove_volumes(&self, pod_uid: &str) -> io::Result<()>;
    /// Removes all files of a pod. A failure is only logged, and [`Self::sweep`] tries again later.
    fn remove_pod(&self, pod_uid: &str);
    /// The uids of the pods for which a CSI or DRA driver still holds volumes or devices.
    fn pods_of_drivers(&self) -> BTreeSet<String>;
    /// Removes the files of all pods except those whose uid `is_known` accepts.
    fn sweep(&self, is_known: &dyn Fn(&str) -> bool);
    /// Removes the files of all pods, the sockets for device plugins and the kubelet's directory.
    /// Call this after the containers are removed.
    fn remove_all(&self) -> anyhow::Result<()>;
}

/// The real `PodEnvironment`, which acts on the machine on which the agent runs.
pub struct LocalEnvironment {
    pub node: Arc<NodeInfo>,
    pub network: Arc<NetworkManager>,
    pub images: Arc<ImageManager>,
    pub volumes: Arc<VolumeManager>,
    pub devices: Arc<DraDrivers>,
    pub device_plugins: Arc<DevicePlugins>,
}

impl PodEnvironment for LocalEnvironment {
    fn write_etc(
        &self,
        pod: &Pod,
        options: &ParsedOptions,
        addresses: &PodAddresses,
        hostname: &str,
    ) -> io::Result<()> {
        spec::write_etc(&self.volumes.events, &self.network, pod, options, addresses, hostname)
    }

    fn configure_interfaces(&self, pod: &Pod, pid: u32) -> io::Result<()> {
        sysctls::set_for_interfaces(pod, pid)
    }

    fn prepare_devices<'a>(&'a self, pod: &'a Pod) -> BoxFuture<'a, Result<(), devices::Error>> {
        Box::pin(devices::prepare(&self.node, &self.volumes.cache, &self.devices, pod))
    }

    fn mount_nfs_volumes<'a>(
        &'a self,
        pod: &'a Pod,
    ) -> Option<BoxFuture<'a, Result<(), VolumeError>>> {
        let cache = &self.volumes.cache;
        let has_any = pod.used_volumes().into_iter().any(|volume| nfs::is_nfs(cache, pod, volume));
        has_any.then(|| nfs::ensure(&self.node, cache, pod).boxed())
    }

    fn mount_image_volumes<'a>(
        &'a self,
        pod: &'a Pod,
        container: &'a Container,
    ) -> Option<BoxFuture<'a, Result<(), ImageError>>> {
        let has_any = image_volume::mounted_by(pod, container).next().is_some();
        has_any.then(|| image_volume::ensure(&self.images, pod, container).boxed())
    }

    fn fetch_volumes<'a>(&'a self, pod: &'a Pod) -> BoxFuture<'a, Result<bool, VolumeError>> {
        Box::pin(async move {
            let tokens = self.volumes.tokens.prepare(&self.node, pod).await;
            let has_certificates = self.volumes.prepare_certificates(pod).await;
            let changes = csi::publish(&self.volumes, pod).await;
            tokens?;
            Ok(has_certificates? | changes?)
        })
    }

    fn write_volumes<'a>(
        &'a self,
        pod: &'a Pod,
        addresses: &'a PodAddresses,
        options: &'a ParsedOptions,
    ) -> BoxFuture<'a, Result<(), VolumeError>> {
        let devices = options.device_volumes();
        Box::pin(async move { self.volumes.ensure(pod, addresses, &devices).await })
    }

    fn apply_fs_group<'a>(&'a self, pod: &'a Pod) -> BoxFuture<'a, Result<(), VolumeError>> {
        Box::pin(ownership::apply_fs_group(&self.volumes, pod))
    }

    fn prepare_container<'a>(
        &'a self,
        pod: &'a Pod,
        name: &'a str,
        mounts: &'a mut [Mount],
    ) -> BoxFuture<'a, Result<(), RuntimeError>> {
        Box::pin(async move {
            self.volumes.prepare_kubelet_mounts(pod, mounts).map_err(|error| {
                RuntimeError::Refused(format!("failed to enable mount propagation for {error}"))
            })?;
            let fenced = self.volumes.standby.fence(pod).await;
            fenced.map_err(|error| RuntimeError::Refused(format!("{error:#}")))?;
            let prepared = self.device_plugins.pre_start(pod, name).await;
            prepared.map_err(|error| {
                RuntimeError::Refused(format!("failed to prepare devices: {error}"))
            })
        })
    }

    fn kill_processes(&self, cgroup: CgroupPattern) -> BoxFuture<'_, io::Result<bool>> {
        Box::pin(async { tokio::task::spawn_blocking(move || cgroup.kill_all()).await? })
    }

    fn termination_message(
        &self,
        pod: &Pod,
        name: &str,
        attempt: u32,
        max_bytes: usize,
    ) -> Option<Vec<u8>> {
        let file = spec::message_file(&self.node, pod, name, attempt);
        Some(read_message(&file, max_bytes).unwrap_or_default())
    }

    fn unprepare_devices<'a>(
        &'a self,
        pod_uid: &'a str,
    ) -> BoxFuture<'a, Result<(), devices::Error>> {
        Box::pin(devices::unprepare(&self.node, &self.devices, pod_uid))
    }

    fn unpublish_volumes<'a>(
        &'a self,
        pod_uid: &'a str,
    ) -> BoxFuture<'a, Result<(), kontiki_agent_volumes::Error>> {
        Box::pin(async move {
            let unpublished = csi::unpublish(&self.volumes.csi, pod_uid).await;
            let released = self.volumes.standby.release(pod_uid).await;
            released.map_err(kontiki_agent_volumes::Error::FileSystem)?;
            Ok(unpublished?)
        })
    }

    fn release_user_namespace(&self, pod_uid: &str) {
        user_namespaces::release(&self.node, pod_uid);
    }

    fn remove_volumes(&self, pod_uid: &str) -> io::Result<()> {
        self.volumes.remove_mirrors(pod_uid);
        let pod_dir = self.node.pod_dir(pod_uid);
        [dirs::SUB_PATHS, dirs::VOLUMES]
            .iter()
            .try_for_each(|name| dirs::remove(&pod_dir.join(name)))
    }

    fn remove_pod(&self, pod_uid: &str) {
        self.volumes.remove_mirrors(pod_uid);
        remove_pod_dir(&self.node.pod_dir(pod_uid));
    }

    fn pods_of_drivers(&self) -> BTreeSet<String> {
        let with_volumes = csi::pods(&self.node, &self.volumes.csi);
        with_volumes.into_iter().chain(devices::pods(&self.node)).collect()
    }

    fn sweep(&self, is_known: &dyn Fn(&str) -> bool) {
        self.volumes.sweep_mirrors(is_known);
        for dir in files::list(&self.node.data_dir.join("pods")) {
            if !is_known(&dir.file_name().unwrap_or_default().to_string_lossy()) {
                remove_pod_dir(&dir);
            }
        }
    }

    fn remove_all(&self) -> anyhow::Result<()> {
        self.volumes.remove_all_mirrors()?;
        csi::forget_all(&self.node, &self.volumes.csi)?;
        dirs::remove(&self.node.data_dir.join("pods"))?;
        self.volumes.standby.unmount_all()?;
        self.device_plugins.clean_up();
        let root = self.volumes.csi.root();
        kubelet_dir::leave(root, &self.node)
            .with_context(|| format!("failed to clean up {}", root.display()))
    }
}

fn remove_pod_dir(dir: &Path) {
    if let Err(error) = dirs::remove(dir) {
        tracing::warn!(%error, dir = %dir.display(), "failed to remove a pod's directory");
    }
}
