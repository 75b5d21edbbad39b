//! Device plugins (`v1beta1`): they advertise devices such as GPUs as extended resources, and say
//! how a container gets them (upstream `pkg/kubelet/cm/devicemanager`).
//!
//! A plugin registers at `kubelet.sock` or through `plugins_registry`, and then streams the list of
//! its devices. Devices are allocated before a pod's sandbox is created. The allocation is recorded
//! in the pod's directory, and lasts until the pod has terminated, whatever happens to the agent or
//! the plugin meanwhile. The names of the resources are recorded too, so that a restarted agent
//! waits for their plugins instead of starting pods without devices.
//!
//! Not supported: NUMA topology hints.

mod allocation;
mod messages;
mod record;
mod server;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use http::uri::PathAndQuery;
use k8s_openapi::api::core::v1::Pod;
use kontiki_agent_core::files::PathError;
use kontiki_agent_core::kubelet_plugin::{self, Empty, call, connect};
use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_volumes::kubelet_dir::DEVICE_PLUGINS;
use kontiki_apimachinery::pod::resources;
use kontiki_apimachinery::quantity::{Format, Quantity};
use kontiki_base::retry::{Policy, retry};
use kontiki_base::task::{TaskKind, spawn};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tonic::client::Grpc;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

use self::messages::{DeviceIds, ListAndWatchResponse, Options};
pub use self::record::{ContainerDevices, release};

const VERSION: &str = "v1beta1";
/// How long the node waits for a plugin that is gone (the kubelet's `endpointStopGracePeriod`).
/// Meanwhile, the plugin's devices still count as capacity, and pods wait for them.
const GRACE: Duration = Duration::from_secs(300);
/// How long a plugin has to answer after it has registered.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_PAUSE: Duration = Duration::from_millis(100);
/// The kubelet's timeout of `PreStartContainer`.
const PRE_START_TIMEOUT: Duration = Duration::from_secs(30);
/// The most resources that a node keeps track of.
const MAX_RESOURCES: usize = 1000;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("device plugin API version {0:?} is not supported: expected {VERSION}")]
    UnsupportedVersion(String),
    #[error("invalid resource name {0:?}: expected an extended resource, such as example.com/gpu")]
    InvalidName(String),
    #[error("invalid endpoint {0:?}: expected the name of a socket next to kubelet.sock")]
    InvalidEndpoint(String),
    #[error("the node already has the maximum of {MAX_RESOURCES} device plugin resources")]
    TooManyResources,
    #[error("the device plugins of this machine are already managed by {0}")]
    Taken(String),
    #[error("the device plugin for {0} is not registered")]
    NotRegistered(String),
    #[error(
        "requested number of devices unavailable for {resource}. Requested: {requested}, Available: {available}"
    )]
    Unavailable { resource: String, requested: usize, available: usize },
    #[error("{0} of the device plugin for {1} timed out")]
    Timeout(&'static str, String),
    #[error("the device plugin for {0} sent no response for the container")]
    NoResponse(String),
    #[error(transparent)]
    Call(#[from] kubelet_plugin::Error),
    #[error(transparent)]
    Path(#[from] PathError),
}

impl Error {
    /// Whether the plugin is restarting, so that a pod should wait instead of being rejected.
    pub fn is_temporary(&self) -> bool {
        match self {
            Self::NotRegistered(_) => true,
            // A status that has a source comes from a broken connection, not from the plugin.
            Self::Call(kubelet_plugin::Error::Rpc(status)) => {
                std::error::Error::source(status).is_some()
            }
            _ => false,
        }
    }
}

impl From<Status> for Error {
    fn from(status: Status) -> Self {
        Self::Call(status.into())
    }
}

/// The numbers of devices by resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeviceCounts {
    pub capacity: BTreeMap<String, usize>,
    /// The number of healthy devices.
    pub allocatable: BTreeMap<String, usize>,
}

impl DeviceCounts {
    /// Adds the resources to a node's status.
    pub fn added_to(&self, mut status: Value) -> Value {
        for (list, counts) in [("capacity", &self.capacity), ("allocatable", &self.allocatable)] {
            for (name, count) in counts {
                let count = i64::try_from(*count).unwrap_or(i64::MAX);
                status[list][name] =
                    Quantity::from_units(count, Format::DecimalSi).to_string().into();
            }
        }
        status
    }
}

pub struct DevicePlugins {
    node: Arc<NodeInfo>,
    /// The directory of `kubelet.sock` and of the plugins' sockets.
    dir: PathBuf,
    resources: Mutex<BTreeMap<String, Resource>>,
    /// Held while the devices of a pod are chosen and recorded.
    allocating: tokio::sync::Mutex<()>,
    /// Whether this agent serves device plugins. Only one agent per machine does.
    is_serving: watch::Sender<bool>,
    /// Notified when [`Self::counts`] may have changed.
    pub changed: Notify,
}

struct Resource {
    /// `None` while no plugin streams the devices.
    plugin: Option<Plugin>,
    /// When the plugin was last lost, or the agent started.
    lost_at: Instant,
    healthy: BTreeSet<String>,
    n_devices: usize,
    watch: Option<Watch>,
}

/// The task that receives the devices from the plugin that registered last.
struct Watch {
    socket: PathBuf,
    /// Distinguishes this task from the task that it replaced, which may still be running.
    generation: u64,
    task: AbortOnDropHandle<()>,
}

#[derive(Clone)]
struct Plugin {
    channel: Channel,
    options: Options,
}

impl Resource {
    fn new() -> Self {
        Self {
            plugin: None,
            lost_at: Instant::now(),
            healthy: BTreeSet::new(),
            n_devices: 0,
            watch: None,
        }
    }

    fn disconnect(&mut self) {
        self.plugin = None;
        self.lost_at = Instant::now();
        self.healthy.clear();
    }

    fn is_expired(&self) -> bool {
        self.plugin.is_none() && self.lost_at.elapsed() > GRACE
    }
}

impl DevicePlugins {
    /// `kubelet_dir` is the kubelet's root directory.
    pub fn new(node: &Arc<NodeInfo>, kubelet_dir: &Path) -> Self {
        let names = record::read_resources(node).into_iter();
        let resources = Mutex::new(names.map(|name| (name, Resource::new())).collect());
        Self { resources, ..Self::empty(node, kubelet_dir) }
    }

    /// Like [`Self::new`], without the resources that earlier agents have recorded.
    pub fn empty(node: &Arc<NodeInfo>, kubelet_dir: &Path) -> Self {
        Self {
            node: Arc::clone(node),
            dir: kubelet_dir.join(DEVICE_PLUGINS),
            resources: Mutex::default(),
            allocating: tokio::sync::Mutex::default(),
            is_serving: watch::Sender::new(false),
            changed: Notify::new(),
        }
    }

    /// Counts the devices of each resource. A resource whose plugin is gone is reported with a
    /// count of zero, because the control plane keeps the extended resources that a node does not
    /// mention.
    pub fn counts(&self) -> DeviceCounts {
        let mut counts = DeviceCounts::default();
        for (name, resource) in self.resources.lock().iter() {
            let capacity = if resource.is_expired() { 0 } else { resource.n_devices };
            counts.capacity.insert(name.clone(), capacity);
            counts.allocatable.insert(name.clone(), resource.healthy.len());
        }
        counts
    }

    pub(crate) fn is_serving(&self) -> bool {
        *self.is_serving.borrow()
    }

    /// Waits until [`Self::is_serving`] has this value.
    pub(crate) async fn wait_until_serving(&self, expected: bool) {
        let mut receiver = self.is_serving.subscribe();
        // The sender outlives this call.
        let _ = receiver.wait_for(|is_serving| *is_serving == expected).await;
    }

    /// The resource and the id of each healthy device, whether or not a pod has it.
    pub(crate) fn healthy_devices(&self) -> Vec<(String, String)> {
        let mut devices = Vec::new();
        for (name, resource) in self.resources.lock().iter() {
            devices.extend(resource.healthy.iter().map(|id| (name.clone(), id.clone())));
        }
        devices
    }

    /// Connects to a plugin and follows its devices. It replaces an earlier plugin of the same
    /// resource.
    pub async fn register(
        self: &Arc<Self>,
        name: &str,
        versions: &[String],
        socket: &Path,
    ) -> Result<(), Error> {
        if !versions.iter().any(|version| version == VERSION) {
            return Err(Error::UnsupportedVersion(versions.join(", ")));
        }
        if !resources::is_extended(name) {
            return Err(Error::InvalidName(name.to_owned()));
        }
        let plugin = Plugin::connect(name, socket).await?;
        let mut resources = self.resources.lock();
        if !resources.contains_key(name) {
            if resources.len() >= MAX_RESOURCES {
                return Err(Error::TooManyResources);
            }
            let names = resources.keys().cloned().chain([name.to_owned()]);
            record::write_resources(&self.node, names.collect())?;
        }
        let resource = resources.entry(name.to_owned()).or_insert_with(Resource::new);
        resource.disconnect();
        let generation = resource.watch.as_ref().map_or(0, |it| it.generation + 1);
        let watch = Arc::clone(self).watch(name.to_owned(), generation, plugin);
        resource.watch = Some(Watch {
            socket: socket.to_owned(),
            generation,
            task: AbortOnDropHandle::new(spawn(TaskKind::Agent, watch)),
        });
        tracing::info!(resource = name, socket = %socket.display(), "registered a device plugin");
        Ok(())
    }

    /// Disconnects the plugin at a socket, whose registration in `plugins_registry` is gone.
    pub fn forget(&self, socket: &Path) {
        for resource in self.resources.lock().values_mut() {
            if let Some(watch) = resource.watch.as_mut().filter(|it| it.socket == socket) {
                watch.generation += 1;
                watch.task.abort();
                resource.disconnect();
                self.changed.notify_one();
            }
        }
    }

    async fn watch(self: Arc<Self>, name: String, generation: u64, plugin: Plugin) {
        let update = |change: &mut dyn FnMut(&mut Resource)| {
            let is_current = |it: &&mut Resource| {
                it.watch.as_ref().is_some_and(|it| it.generation == generation)
            };
            if let Some(resource) = self.resources.lock().get_mut(&name).filter(is_current) {
                change(resource);
                self.changed.notify_one();
            }
        };
        let ended = async {
            let mut lists = plugin.list_and_watch().await?;
            while let Some(ListAndWatchResponse { devices }) = lists.message().await? {
                let health: BTreeMap<_, _> =
                    devices.into_iter().map(|it| (it.id, it.health)).collect();
                update(&mut |resource| {
                    let healthy = health.iter().filter(|(_, health)| *health == "Healthy");
                    resource.healthy = healthy.map(|(id, _)| id.clone()).collect();
                    resource.n_devices = health.len();
                    resource.plugin = Some(plugin.clone());
                });
            }
            Ok::<_, Status>(())
        };
        let error = ended.await.err().map(|status| status.message().to_owned());
        tracing::warn!(
            resource = name,
            error,
            "lost a device plugin. Its devices count as unhealthy until the plugin registers \
             again."
        );
        update(&mut Resource::disconnect);
    }

    /// Calls `PreStartContainer` on the plugins that require it. Runs before each start of a
    /// container.
    pub async fn pre_start(&self, pod: &Pod, container: &str) -> Result<(), Error> {
        let devices = ContainerDevices::read(&self.node, pod, container);
        for allocation in devices.0.into_iter().filter(|it| it.needs_pre_start) {
            let name = allocation.resource;
            let plugin = self.resources.lock().get(&name).and_then(|it| it.plugin.clone());
            let plugin = plugin.ok_or_else(|| Error::NotRegistered(name.clone()))?;
            let request = DeviceIds { ids: allocation.ids };
            let prepared = call::<_, Empty>(plugin.channel, messages::PRE_START_CONTAINER, request);
            let prepared = tokio::time::timeout(PRE_START_TIMEOUT, prepared).await;
            prepared.map_err(|_| Error::Timeout("PreStartContainer", name))??;
        }
        Ok(())
    }
}

impl Plugin {
    /// Some plugins register a moment before they listen, so this retries.
    async fn connect(name: &str, socket: &Path) -> Result<Self, Error> {
        let policy = Policy::within(CONNECT_TIMEOUT, CONNECT_PAUSE);
        let channel = retry(policy, |_| true, || connect(socket)).await?;
        let options = call(channel.clone(), messages::GET_OPTIONS, Empty {});
        let options = tokio::time::timeout(CONNECT_TIMEOUT, options)
            .await
            .map_err(|_| Error::Timeout("GetDevicePluginOptions", name.to_owned()))??;
        Ok(Self { channel, options })
    }

    async fn list_and_watch(&self) -> Result<tonic::Streaming<ListAndWatchResponse>, Status> {
        let mut client = Grpc::new(self.channel.clone());
        client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let path = PathAndQuery::from_static(messages::LIST_AND_WATCH);
        let request = tonic::Request::new(Empty {});
        let lists = client.server_streaming(request, path, ProstCodec::default());
        Ok(lists.await?.into_inner())
    }
}
