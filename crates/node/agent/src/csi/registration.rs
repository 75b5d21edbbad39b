//! Registers CSI drivers, DRA drivers and device plugins when their sockets appear in
//! `plugins_registry`, and maintains the CSINode object.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use k8s_openapi::api::core::v1::Node as NodeObject;
use k8s_openapi::api::storage::v1::CSIDriver;
use kontiki_base::resources;
use serde_json::json;

use super::messages::{Driver, Empty, PluginInfo, RegistrationStatus, call, connect};
use crate::cache::ObjectCache;
use crate::csi::{CsiDrivers, Error};
use crate::devices::DraDrivers;
use crate::devices::plugins::DevicePlugins;
use crate::kubelet_dir;
use crate::node::NodeInfo;
use crate::session::api_client::{self, ApiClient, Objects as _};

/// Interval at which the directory is scanned.
const PERIOD: Duration = Duration::from_secs(5);
/// The timeout of a registration, after which it is retried with the next scan. Other plugins have
/// to wait in the meantime.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a CSIDriver without `nodeAllocatableUpdatePeriodSeconds` is read, to see whether that
/// field has been set.
const NO_UPDATE_PERIOD_S: u64 = 300;
const DEVICE_PLUGIN: &str = "DevicePlugin";

/// A socket and its creation time, which changes when a driver is restarted.
type Socket = (PathBuf, SystemTime);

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
    /// Creates the kubelet's directories at once, so that the first pod finds them. The future
    /// registers drivers until the agent stops.
    pub fn run(self) -> impl Future<Output = ()> + Send + 'static {
        if self.node.writes_files
            && let Err(error) = kubelet_dir::enter(&self.csi.root, &self.node)
        {
            tracing::warn!(%error, "failed to create the kubelet's directories; CSI drivers, device plugins and backup tools will not work");
        }
        async move {
            if self.node.writes_files {
                tokio::join!(self.device_plugins.serve(), self.scan());
            }
        }
    }

    async fn scan(&self) {
        let dir = self.csi.root.join(kubelet_dir::PLUGINS_REGISTRY);
        let mut plugins: BTreeMap<Socket, Plugin> = BTreeMap::new();
        // The uid of the Node whose CSINode object is up to date. After a restart, the object may
        // list drivers that are gone.
        let mut synced_uid: Option<String> = None;
        let mut limits_due_ms = BTreeMap::new();
        loop {
            let sockets: Vec<Socket> = crate::files::list(&dir).filter_map(socket).collect();
            if self.remove_gone(&mut plugins, &sockets) {
                synced_uid = None;
            }
            let new = sockets.into_iter().filter(|it| !plugins.contains_key(it));
            let registered = join_all(new.map(|socket| self.try_register(socket))).await;
            for (socket, plugin) in registered.into_iter().flatten() {
                if matches!(plugin, Plugin::Volumes(_)) {
                    synced_uid = None;
                }
                plugins.insert(socket, plugin);
            }
            if self.update_limits(&mut limits_due_ms).await {
                synced_uid = None;
            }
            let node: Option<NodeObject> = self.cache.get(resources::NODES, "", &self.node.name);
            let uid = node.and_then(|node| node.metadata.uid);
            if let Some(uid) = uid.filter(|uid| synced_uid.as_ref() != Some(uid)) {
                match self.update_csi_node(&uid).await {
                    Ok(()) => synced_uid = Some(uid),
                    Err(error) => tracing::warn!(%error, "failed to update the CSINode object"),
                }
            }
            tokio::time::sleep(PERIOD).await;
        }
    }

    /// Asks each driver whose update is due how many volumes the node can attach now. Returns
    /// whether a limit has changed.
    async fn update_limits(&self, due_ms: &mut BTreeMap<String, u64>) -> bool {
        let (registered, now_ms) = (self.csi.registered.lock().clone(), self.node.monotonic_ms());
        due_ms.retain(|name, at_ms| now_ms < *at_ms && registered.contains_key(name));
        let mut has_changed = false;
        for (name, driver) in registered {
            if due_ms.contains_key(&name) {
                continue;
            }
            // Without an answer, the next scan tries again.
            let Ok(object) = self.api_client.find::<CSIDriver>("", &name).await else {
                continue;
            };
            let period_s = object.and_then(|it| it.spec.node_allocatable_update_period_seconds);
            let wait_s = period_s.map_or(NO_UPDATE_PERIOD_S, i64::unsigned_abs);
            due_ms.insert(name.clone(), now_ms.saturating_add(wait_s.saturating_mul(1000)));
            if period_s.is_none() {
                continue;
            }
            let query = Driver::query(name.clone(), driver.socket.clone());
            let Ok(Ok(fresh)) = tokio::time::timeout(REGISTRATION_TIMEOUT, query).await else {
                tracing::warn!(
                    driver = name,
                    "failed to ask a CSI driver for its limit of volumes"
                );
                continue;
            };
            if fresh.info.max_volumes_per_node != driver.info.max_volumes_per_node {
                self.csi.registered.lock().insert(name, Arc::new(fresh));
                has_changed = true;
            }
        }
        has_changed
    }

    /// Removes drivers whose sockets no longer exist. Returns whether any of them was a CSI driver.
    fn remove_gone(&self, registered: &mut BTreeMap<Socket, Plugin>, sockets: &[Socket]) -> bool {
        let gone = registered.keys().filter(|socket| !sockets.contains(socket));
        let gone: Vec<Socket> = gone.cloned().collect();
        let mut any = false;
        for socket in gone {
            match registered.remove(&socket) {
                Some(Plugin::Volumes(name)) => {
                    self.csi.registered.lock().remove(&name);
                    // Another socket of the same driver has to register it again.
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
        let info: PluginInfo = call(channel.clone(), path, Empty {}).await?;
        if info.kind == DEVICE_PLUGIN && !self.device_plugins.is_serving() {
            return Ok(None);
        }
        let result = self.add_plugin(socket, &info).await;
        let answer = RegistrationStatus {
            plugin_registered: result.is_ok(),
            error: result.as_ref().err().map_or_else(String::new, Error::to_string),
        };
        let path = "/pluginregistration.Registration/NotifyRegistrationStatus";
        let _: Empty = call(channel, path, answer).await?;
        result.map(Some)
    }

    async fn add_plugin(&self, socket: &Path, info: &PluginInfo) -> Result<Plugin, Error> {
        match info.kind.as_str() {
            "CSIPlugin" => {
                let driver =
                    Arc::new(Driver::query(info.name.clone(), info.endpoint.clone().into()).await?);
                self.csi.registered.lock().insert(info.name.clone(), driver);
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

    /// Updates the CSINode object, which lists the drivers. It is owned by the node, which has this
    /// uid.
    async fn update_csi_node(&self, own_uid: &str) -> Result<(), api_client::Error> {
        let registered = self.csi.registered.lock().clone();
        let topologies =
            registered.values().filter_map(|driver| driver.info.accessible_topology.clone());
        let labels: BTreeMap<String, String> =
            topologies.flat_map(|topology| topology.segments).collect();
        if !labels.is_empty() {
            // The scheduler uses these labels to find the nodes that can access a volume.
            let object = json!({
                "apiVersion": "v1",
                "kind": "Node",
                "metadata": {"name": self.node.name, "labels": labels},
            });
            self.api_client.apply("", "nodes", &self.node.name, &object).await?;
        }
        let drivers = registered.iter().map(|(name, driver)| {
            let topology = driver.info.accessible_topology.clone().unwrap_or_default();
            let mut entry = json!({
                "name": name,
                "nodeID": driver.info.node_id,
                "topologyKeys": topology.segments.keys().collect::<Vec<_>>(),
            });
            if driver.info.max_volumes_per_node > 0 {
                entry["allocatable"]["count"] = driver.info.max_volumes_per_node.into();
            }
            entry
        });
        let owner =
            json!({"apiVersion": "v1", "kind": "Node", "name": self.node.name, "uid": own_uid});
        let object = json!({
            "apiVersion": "storage.k8s.io/v1",
            "kind": "CSINode",
            "metadata": {"name": self.node.name, "ownerReferences": [owner]},
            "spec": {"drivers": drivers.collect::<Vec<_>>()},
        });
        self.api_client.apply("storage.k8s.io", "csinodes", &self.node.name, &object).await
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
