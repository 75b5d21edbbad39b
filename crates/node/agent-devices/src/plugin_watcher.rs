//! Registers CSI drivers, DRA drivers and device plugins when their sockets appear in
//! `plugins_registry`, and maintains the CSINode object.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use k8s_openapi::api::core::v1::Node as NodeObject;
use kontiki_agent_core::api_client::ApiClient;
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::files;
use kontiki_agent_core::kubelet_plugin::{
    self, Empty, PluginInfo, REGISTRATION_TIMEOUT, RegistrationStatus, call, connect,
};
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_volumes::csi::CsiDrivers;
use kontiki_agent_volumes::kubelet_dir;
use kontiki_base::resources;

use crate::DraDrivers;
use crate::plugins::DevicePlugins;
use crate::stale_slices::StaleSlices;

/// Interval at which the directory is scanned. A kubelet registers plugins as often.
const SCAN_PERIOD: Duration = Duration::from_secs(1);
/// Interval at which failed steps are repeated, and the DRA drivers are checked.
const PERIOD: Duration = Duration::from_secs(5);
const DEVICE_PLUGIN: &str = "DevicePlugin";

/// A socket and its creation time, which changes when a driver is restarted.
type Socket = (PathBuf, SystemTime);

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{0}: registration timed out")]
    RegistrationTimeout(PathBuf),
    #[error("unsupported plugin type {0}")]
    UnsupportedPlugin(String),
    #[error(transparent)]
    DevicePlugin(Box<crate::plugins::Error>),
    #[error(transparent)]
    Plugin(#[from] kubelet_plugin::Error),
}

/// Watches the directory in which kubelet plugins register.
pub struct PluginWatcher {
    pub node: Arc<NodeInfo>,
    pub cache: Arc<ObjectCache>,
    pub csi: Arc<CsiDrivers>,
    pub devices: Arc<DraDrivers>,
    pub device_plugins: Arc<DevicePlugins>,
    pub api_client: Arc<ApiClient>,
}

impl PluginWatcher {
    /// Creates the kubelet's directories before returning, so that the first pod finds them. The
    /// returned future registers drivers until the agent stops.
    pub fn run(self) -> impl Future<Output = ()> + Send + 'static {
        if let Err(error) = kubelet_dir::enter(self.csi.root(), &self.node) {
            tracing::warn!(
                %error,
                "failed to create the kubelet's directories. CSI drivers, device plugins and \
                 backup tools will not work."
            );
        }
        async move {
            tokio::join!(
                self.device_plugins.serve(),
                self.scan(),
                self.delete_stale_slices(),
                self.retry_unstaging()
            );
        }
    }

    async fn retry_unstaging(&self) {
        loop {
            tokio::time::sleep(PERIOD).await;
            self.csi.retry_unstaging(&self.node).await;
        }
    }

    async fn delete_stale_slices(&self) {
        let mut slices = StaleSlices::load(&self.node);
        loop {
            slices.update(self.devices.take_alive().await, &*self.api_client).await;
            tokio::time::sleep(PERIOD).await;
        }
    }

    async fn scan(&self) {
        let dir = self.csi.root().join(kubelet_dir::PLUGINS_REGISTRY);
        let mut plugins: BTreeMap<Socket, Plugin> = BTreeMap::new();
        // The uid of the Node whose CSINode object is up to date. After a restart, the object may
        // list drivers that are gone.
        let mut synced_uid: Option<String> = None;
        let mut limits_due_ms = BTreeMap::new();
        loop {
            let sockets = sockets_in(&dir);
            if self.remove_gone(&mut plugins, &sockets) {
                synced_uid = None;
            }
            let new = sockets.iter().filter(|it| !plugins.contains_key(it)).cloned();
            let registered = join_all(new.map(|socket| self.try_register(socket))).await;
            for (socket, plugin) in registered.into_iter().flatten() {
                if matches!(plugin, Plugin::Volumes(_)) {
                    synced_uid = None;
                }
                plugins.insert(socket, plugin);
            }
            if self.csi.update_limits(&self.node, &self.api_client, &mut limits_due_ms).await {
                synced_uid = None;
            }
            let node: Option<NodeObject> = self.cache.get(resources::NODES, "", &self.node.name);
            let uid = node.and_then(|node| node.metadata.uid);
            if let Some(uid) = uid.filter(|uid| synced_uid.as_ref() != Some(uid)) {
                match self.csi.update_csi_node(&self.node, &self.api_client, &uid).await {
                    Ok(()) => synced_uid = Some(uid),
                    Err(error) => tracing::warn!(%error, "failed to update the CSINode object"),
                }
            }
            let _ = tokio::time::timeout(PERIOD, changed(&dir, &sockets)).await;
        }
    }

    /// Removes drivers whose sockets no longer exist. Returns whether any of them was a CSI driver.
    fn remove_gone(
        &self,
        registered: &mut BTreeMap<Socket, Plugin>,
        sockets: &BTreeSet<Socket>,
    ) -> bool {
        let gone = registered.keys().filter(|socket| !sockets.contains(socket));
        let gone: Vec<Socket> = gone.cloned().collect();
        let mut any = false;
        for socket in gone {
            match registered.remove(&socket) {
                Some(Plugin::Volumes(name)) => {
                    self.csi.forget(&name);
                    // If the driver has another socket, forget that too, so that it is registered
                    // again.
                    registered
                        .retain(|_, it| !matches!(it, Plugin::Volumes(other) if *other == name));
                    any = true;
                }
                Some(Plugin::Claims) => self.devices.forget(&socket.0),
                Some(Plugin::Devices(endpoint)) => self.device_plugins.forget(&endpoint),
                None => {}
            }
        }
        any
    }

    /// Registers the plugin that listens on a socket; `None` if this has to be retried.
    async fn try_register(&self, socket: Socket) -> Option<(Socket, Plugin)> {
        let registered = tokio::time::timeout(REGISTRATION_TIMEOUT, self.register(&socket.0)).await;
        let timed_out = |_| Err(Error::RegistrationTimeout(socket.0.clone()));
        match registered.unwrap_or_else(timed_out) {
            Ok(None) => None,
            Ok(Some(plugin)) => {
                tracing::info!(?plugin, socket = %socket.0.display(), "registered a driver");
                Some((socket, plugin))
            }
            Err(error) => {
                tracing::warn!(%error, "failed to register a plugin; retrying");
                None
            }
        }
    }

    /// Returns `None` for a device plugin that is left to another agent of this machine.
    async fn register(&self, socket: &Path) -> Result<Option<Plugin>, Error> {
        let channel = connect(socket).await?;
        let path = "/pluginregistration.Registration/GetInfo";
        let info: PluginInfo =
            call(channel.clone(), path, Empty {}).await.map_err(kubelet_plugin::Error::Rpc)?;
        if info.kind == DEVICE_PLUGIN && !self.device_plugins.is_serving() {
            return Ok(None);
        }
        let result = self.add_plugin(socket, &info).await;
        let answer = RegistrationStatus {
            plugin_registered: result.is_ok(),
            error: result.as_ref().err().map_or_else(String::new, Error::to_string),
        };
        let path = "/pluginregistration.Registration/NotifyRegistrationStatus";
        let _: Empty = call(channel, path, answer).await.map_err(kubelet_plugin::Error::Rpc)?;
        result.map(Some)
    }

    async fn add_plugin(&self, socket: &Path, info: &PluginInfo) -> Result<Plugin, Error> {
        match info.kind.as_str() {
            "CSIPlugin" => {
                self.csi.register(info).await?;
                Ok(Plugin::Volumes(info.name.clone()))
            }
            "DRAPlugin" => {
                self.devices.register(socket, info)?;
                Ok(Plugin::Claims)
            }
            DEVICE_PLUGIN => {
                // A plugin that names no endpoint serves on the socket that it registered with.
                let endpoint = match info.endpoint.as_str() {
                    "" => socket,
                    endpoint => Path::new(endpoint),
                };
                let versions = &info.supported_versions;
                let registered = self.device_plugins.register(&info.name, versions, endpoint).await;
                registered.map_err(|error| Error::DevicePlugin(error.into()))?;
                Ok(Plugin::Devices(endpoint.to_owned()))
            }
            other => Err(Error::UnsupportedPlugin(other.to_owned())),
        }
    }
}

fn sockets_in(dir: &Path) -> BTreeSet<Socket> {
    files::list(dir).filter_map(socket).collect()
}

/// Waits until a directory has other sockets than the `known` ones.
async fn changed(dir: &Path, known: &BTreeSet<Socket>) {
    loop {
        tokio::time::sleep(SCAN_PERIOD).await;
        if sockets_in(dir) != *known {
            return;
        }
    }
}

fn socket(path: PathBuf) -> Option<Socket> {
    use std::os::unix::fs::FileTypeExt as _;
    let found = std::fs::metadata(&path).ok()?;
    let modified = found.modified().ok()?;
    found.file_type().is_socket().then_some((path, modified))
}

#[derive(Debug)]
enum Plugin {
    Volumes(String),
    /// A DRA driver.
    Claims,
    /// A device plugin, with the socket that it serves on.
    Devices(PathBuf),
}
