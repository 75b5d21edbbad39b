//! Registers drivers of volumes and devices when their sockets appear in `plugins_registry`, and maintains the CSINode object,
//! which lists the drivers of volumes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::join_all;
use k8s_openapi::api::core::v1::Node as NodeObject;
use serde_json::json;

use super::messages::{Driver, Nothing, PluginInfo, Registered, call, connect};
use crate::mirror::resource as ids;
use crate::node::Node;

/// How often the folder is looked at.
const PERIOD: Duration = Duration::from_secs(5);
/// The timeout of a registration, after which it is retried with the next scan. Other plugins have to wait in the meantime.
const GREETING: Duration = Duration::from_secs(30);

/// A socket and its creation time, which changes when a driver is restarted.
type Socket = (PathBuf, SystemTime);

/// Registers drivers, for ever.
pub async fn watch(node: Arc<Node>) {
    if !node.writes_files {
        return;
    }
    let folder = node.csi.root.join("plugins_registry");
    let mut known: BTreeMap<Socket, Plugin> = BTreeMap::new();
    // The uid of the Node whose CSINode object is up to date. The object of an earlier agent may contain drivers that no longer
    // exist.
    let mut told: Option<String> = None;
    loop {
        let entries = std::fs::read_dir(&folder).into_iter().flatten().flatten();
        let sockets: Vec<Socket> = entries.filter_map(|entry| socket(entry.path())).collect();
        if forget_gone(&node, &mut known, &sockets) {
            told = None;
        }
        let new = sockets.into_iter().filter(|it| !known.contains_key(it));
        let greeted = join_all(new.map(|socket| greet(&node, socket))).await;
        for (socket, plugin) in greeted.into_iter().flatten() {
            if matches!(plugin, Plugin::Volumes(_)) {
                told = None;
            }
            known.insert(socket, plugin);
        }
        let own = node.mirror.get::<NodeObject>(ids::NODES, "", &node.name);
        let own = own.and_then(|own| own.metadata.uid);
        if let Some(uid) = own.filter(|uid| told.as_ref() != Some(uid)) {
            match update_csi_node(&node, &uid).await {
                Ok(()) => told = Some(uid),
                Err(error) => tracing::warn!(error, "the CSINode object cannot be updated"),
            }
        }
        tokio::time::sleep(PERIOD).await;
    }
}

fn socket(path: PathBuf) -> Option<Socket> {
    use std::os::unix::fs::FileTypeExt as _;
    let found = std::fs::metadata(&path).ok()?;
    let made = found.modified().ok()?;
    found.file_type().is_socket().then_some((path, made))
}

/// Removes drivers whose sockets no longer exist. Returns whether any of them was a driver of volumes.
fn forget_gone(node: &Node, known: &mut BTreeMap<Socket, Plugin>, sockets: &[Socket]) -> bool {
    let gone = known.keys().filter(|socket| !sockets.contains(socket));
    let gone: Vec<Socket> = gone.cloned().collect();
    let mut any = false;
    for socket in gone {
        match known.remove(&socket) {
            Some(Plugin::Volumes(name)) => {
                node.csi.known.lock().remove(&name);
                // Another socket of the same driver has to register it again.
                known.retain(|_, it| !matches!(it, Plugin::Volumes(other) if *other == name));
                any = true;
            }
            Some(Plugin::Devices) => node.devices.forget(&socket.0),
            None => {}
        }
    }
    any
}

/// Registers the plugin that listens on a socket; `None` if this has to be retried.
async fn greet(node: &Node, socket: Socket) -> Option<(Socket, Plugin)> {
    let registered = tokio::time::timeout(GREETING, register(node, &socket.0)).await;
    let silent = |_| Err(format!("{}: no answer yet", socket.0.display()));
    match registered.unwrap_or_else(silent) {
        Ok(plugin) => {
            tracing::info!(?plugin, socket = %socket.0.display(), "a driver registered");
            Some((socket, plugin))
        }
        Err(error) => {
            tracing::warn!(error, "a plugin cannot be registered; trying again");
            None
        }
    }
}

/// The type of a plugin.
#[derive(Debug)]
enum Plugin {
    /// A driver of volumes, by name.
    Volumes(String),
    /// A driver of devices.
    Devices,
}

async fn register(node: &Node, socket: &Path) -> Result<Plugin, String> {
    let channel = connect(socket).await?;
    let path = "/pluginregistration.Registration/GetInfo";
    let info: PluginInfo = call(channel.clone(), path, Nothing {}).await?;
    let met = meet(node, socket, &info).await;
    let answer = Registered {
        plugin_registered: met.is_ok(),
        error: met.as_ref().err().cloned().unwrap_or_default(),
    };
    let path = "/pluginregistration.Registration/NotifyRegistrationStatus";
    let _: Nothing = call(channel, path, answer).await?;
    met
}

async fn meet(node: &Node, socket: &Path, info: &PluginInfo) -> Result<Plugin, String> {
    match info.kind.as_str() {
        "CSIPlugin" => {
            let driver = Driver::meet(info.name.clone(), PathBuf::from(&info.endpoint)).await?;
            let known = &node.csi.known;
            known.lock().insert(info.name.clone(), Arc::new(driver));
            Ok(Plugin::Volumes(info.name.clone()))
        }
        "DRAPlugin" => {
            node.devices.register(socket, info)?;
            Ok(Plugin::Devices)
        }
        other => Err(format!("no {other} is taken here")),
    }
}

/// Updates the CSINode object, which lists the drivers. It is owned by the node, which has this uid.
async fn update_csi_node(node: &Node, own_uid: &str) -> Result<(), String> {
    let known = node.csi.known.lock().clone();
    let places = known
        .values()
        .filter_map(|driver| driver.info.accessible_topology.clone());
    let labels: BTreeMap<String, String> = places.flat_map(|place| place.segments).collect();
    if !labels.is_empty() {
        // By these the scheduler finds the nodes that reach a volume.
        let object = json!({
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"name": node.name, "labels": labels},
        });
        node.objects.apply("", "nodes", &node.name, &object).await?;
    }
    let drivers = known.iter().map(|(name, driver)| {
        let topology = driver.info.accessible_topology.clone().unwrap_or_default();
        let mut told = json!({
            "name": name,
            "nodeID": driver.info.node_id,
            "topologyKeys": topology.segments.keys().collect::<Vec<_>>(),
        });
        if driver.info.max_volumes_per_node > 0 {
            told["allocatable"]["count"] = driver.info.max_volumes_per_node.into();
        }
        told
    });
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": node.name, "uid": own_uid});
    let object = json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "CSINode",
        "metadata": {"name": node.name, "ownerReferences": [owner]},
        "spec": {"drivers": drivers.collect::<Vec<_>>()},
    });
    node.objects
        .apply("storage.k8s.io", "csinodes", &node.name, &object)
        .await
}
