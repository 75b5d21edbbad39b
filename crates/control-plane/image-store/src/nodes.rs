//! What the placement of images needs to know about nodes.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use kontiki_base::resources::NODES;
use kontiki_cluster_images::{Description, FEATURE, HOST};
use kontiki_state::{Object, Snapshot};

/// The fields of a Node that matter for placing images.
#[derive(Debug, Default)]
pub(crate) struct NodeView {
    pub(crate) name: String,
    pub(crate) os: String,
    pub(crate) architecture: String,
    /// Identifies the node's machine by its boot ID and address. The machine ID is unsuitable,
    /// because clones of a disk share it.
    machine: String,
    pub(crate) is_capable: bool,
    /// Whether the agent is reachable, which means that the `Ready` condition is not `Unknown`. A
    /// node that is not ready may still be connected.
    pub(crate) is_connected: bool,
    pub(crate) is_ready: bool,
    pub(crate) is_cordoned: bool,
    pub(crate) has_room: bool,
    /// Whether the node's status lists an image from the cluster's image store.
    pub(crate) lists_images: bool,
}

impl NodeView {
    fn of(node: &Object) -> Arc<Self> {
        let decode =
            |it: &Object| kontiki_base::json::from_slice(&it.json_without_managed_fields());
        // A Node that cannot be decoded gets no images. The health checks report it.
        node.project(|it| decode(it).map(Self::new)).unwrap_or_default()
    }

    fn new(node: Node) -> Self {
        let status = node.status.unwrap_or_default();
        let info = status.node_info.unwrap_or_default();
        let condition = |name: &str| {
            let found = status.conditions.iter().flatten().find(|it| it.type_ == name);
            found.map_or("Unknown", |it| it.status.as_str())
        };
        let address = status.addresses.iter().flatten().find(|it| it.type_ == "InternalIP");
        let mut images = status.images.iter().flatten().flat_map(|it| it.names.iter().flatten());
        Self {
            name: node.metadata.name.unwrap_or_default(),
            machine: format!("{} {}", info.boot_id, address.map_or("", |it| it.address.as_str())),
            is_capable: status.declared_features.iter().flatten().any(|it| it == FEATURE),
            is_connected: condition("Ready") != "Unknown",
            is_ready: condition("Ready") == "True",
            is_cordoned: node.spec.and_then(|it| it.unschedulable) == Some(true),
            has_room: condition("DiskPressure") != "True",
            lists_images: images.any(|name| name.split('/').next() == Some(HOST)),
            os: info.operating_system,
            architecture: info.architecture,
        }
    }

    pub(crate) fn has_platform_of(&self, image: &Description) -> bool {
        self.os == image.os && self.architecture == image.architecture
    }

    /// Whether the node can take a copy of the image now.
    pub(crate) fn accepts(&self, image: &Description) -> bool {
        self.is_capable && self.is_ready && self.has_room && self.has_platform_of(image)
    }
}

/// The nodes in a snapshot of the cluster's state.
#[derive(Clone, Copy)]
pub(crate) struct Nodes<'a> {
    snapshot: &'a Snapshot,
    is_local: bool,
}

impl<'a> Nodes<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot, is_local: bool) -> Self {
        Self { snapshot, is_local }
    }

    pub(crate) fn get(self, name: &str) -> Option<Arc<NodeView>> {
        self.snapshot.find(NODES, "", name).map(|node| NodeView::of(&node))
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = Arc<NodeView>> + use<'a> {
        self.snapshot.list(NODES, None, None).map(|node| NodeView::of(&node))
    }

    /// A value that is equal for all nodes on the same machine.
    pub(crate) fn machine_of(self, node: &NodeView) -> &str {
        if self.is_local { "" } else { &node.machine }
    }
}
