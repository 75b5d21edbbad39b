//! The messages of the Container Storage Interface (`csi.v1`) and of its registration (`pluginregistration`), as far as they
//! are used. Numbers and names are those of the specifications.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::core::v1::PersistentVolumeSpec;
use kontiki_apimachinery::volumes::driver_access_mode;
use serde::{Deserialize, Serialize};
use tokio::net::UnixStream;
use tonic::Status;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic_prost::ProstCodec;

/// Longest wait for a driver (kubelet's `csiTimeout`).
const ANSWER: Duration = Duration::from_secs(120);
/// Of the capabilities: volumes are staged first.
const STAGES: i32 = 1;

type Map = BTreeMap<String, String>;

macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident { $($body:tt)* })*) => {
        $(
            $(#[$doc])*
            #[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
            #[serde(default)]
            pub(crate) struct $name { $($body)* }
        )*
    };
}

messages! {
    /// Nothing to say.
    Nothing {}
    /// How a volume is to be used.
    Capability {
        #[prost(message, optional, tag = "1")] pub block: Option<Nothing>,
        #[prost(message, optional, tag = "2")] pub mount: Option<Mount>,
        #[prost(message, optional, tag = "3")] pub access_mode: Option<AccessMode>,
    }
    /// As a file system.
    Mount {
        #[prost(string, tag = "1")] pub fs_type: String,
        #[prost(string, repeated, tag = "2")] pub mount_flags: Vec<String>,
    }
    /// By whom.
    AccessMode { #[prost(int32, tag = "1")] pub mode: i32, }
    /// `NodeStageVolume`.
    Stage {
        #[prost(string, tag = "1")] pub volume_id: String,
        #[prost(btree_map = "string, string", tag = "2")] pub publish_context: Map,
        #[prost(string, tag = "3")] pub staging_target_path: String,
        #[prost(message, optional, tag = "4")] pub volume_capability: Option<Capability>,
        #[prost(btree_map = "string, string", tag = "5")] pub secrets: Map,
        #[prost(btree_map = "string, string", tag = "6")] pub volume_context: Map,
    }
    /// `NodePublishVolume`.
    Publish {
        #[prost(string, tag = "1")] pub volume_id: String,
        #[prost(btree_map = "string, string", tag = "2")] pub publish_context: Map,
        #[prost(string, tag = "3")] pub staging_target_path: String,
        #[prost(string, tag = "4")] pub target_path: String,
        #[prost(message, optional, tag = "5")] pub volume_capability: Option<Capability>,
        #[prost(bool, tag = "6")] pub readonly: bool,
        #[prost(btree_map = "string, string", tag = "7")] pub secrets: Map,
        #[prost(btree_map = "string, string", tag = "8")] pub volume_context: Map,
    }
    /// `NodeUnpublishVolume` and `NodeUnstageVolume`.
    Back {
        #[prost(string, tag = "1")] pub volume_id: String,
        #[prost(string, tag = "2")] pub path: String,
    }
    /// `CreateVolume`.
    Create {
        #[prost(string, tag = "1")] pub name: String,
        #[prost(message, optional, tag = "2")] pub capacity_range: Option<Range>,
        #[prost(message, repeated, tag = "3")] pub volume_capabilities: Vec<Capability>,
        #[prost(btree_map = "string, string", tag = "4")] pub parameters: Map,
        #[prost(btree_map = "string, string", tag = "5")] pub secrets: Map,
        #[prost(message, optional, tag = "7")] pub accessibility_requirements: Option<Places>,
    }
    /// How large a volume is to be.
    Range {
        #[prost(int64, tag = "1")] pub required_bytes: i64,
        #[prost(int64, tag = "2")] pub limit_bytes: i64,
    }
    /// Where it has to be reached from.
    Places {
        #[prost(message, repeated, tag = "1")] pub requisite: Vec<Topology>,
        #[prost(message, repeated, tag = "2")] pub preferred: Vec<Topology>,
    }
    /// Its answer.
    Created { #[prost(message, optional, tag = "1")] pub volume: Option<Volume>, }
    /// A volume.
    Volume {
        #[prost(int64, tag = "1")] pub capacity_bytes: i64,
        #[prost(string, tag = "2")] pub volume_id: String,
        #[prost(btree_map = "string, string", tag = "3")] pub volume_context: Map,
        #[prost(message, repeated, tag = "5")] pub accessible_topology: Vec<Topology>,
    }
    /// `DeleteVolume`.
    Delete {
        #[prost(string, tag = "1")] pub volume_id: String,
        #[prost(btree_map = "string, string", tag = "2")] pub secrets: Map,
    }
    /// `ControllerPublishVolume`.
    Attach {
        #[prost(string, tag = "1")] pub volume_id: String,
        #[prost(string, tag = "2")] pub node_id: String,
        #[prost(message, optional, tag = "3")] pub volume_capability: Option<Capability>,
        #[prost(bool, tag = "4")] pub readonly: bool,
        #[prost(btree_map = "string, string", tag = "5")] pub secrets: Map,
        #[prost(btree_map = "string, string", tag = "6")] pub volume_context: Map,
    }
    /// Its answer.
    Attached { #[prost(btree_map = "string, string", tag = "1")] pub publish_context: Map, }
    /// `ControllerUnpublishVolume`.
    Detach {
        #[prost(string, tag = "1")] pub volume_id: String,
        #[prost(string, tag = "2")] pub node_id: String,
        #[prost(btree_map = "string, string", tag = "3")] pub secrets: Map,
    }
    /// `ControllerExpandVolume`.
    Expand {
        #[prost(string, tag = "1")] pub volume_id: String,
        #[prost(message, optional, tag = "2")] pub capacity_range: Option<Range>,
        #[prost(btree_map = "string, string", tag = "3")] pub secrets: Map,
        #[prost(message, optional, tag = "4")] pub volume_capability: Option<Capability>,
    }
    /// `NodeExpandVolume`.
    ExpandHere {
        #[prost(string, tag = "1")] pub volume_id: String,
        #[prost(string, tag = "2")] pub volume_path: String,
        #[prost(message, optional, tag = "3")] pub capacity_range: Option<Range>,
        #[prost(string, tag = "4")] pub staging_target_path: String,
        #[prost(message, optional, tag = "5")] pub volume_capability: Option<Capability>,
        #[prost(btree_map = "string, string", tag = "6")] pub secrets: Map,
    }
    /// The answer of both.
    Expanded {
        #[prost(int64, tag = "1")] pub capacity_bytes: i64,
        #[prost(bool, tag = "2")] pub node_expansion_required: bool,
    }
    /// What a driver can do on a node.
    Capabilities { #[prost(message, repeated, tag = "1")] pub capabilities: Vec<NodeCapability>, }
    /// One of them.
    NodeCapability { #[prost(message, optional, tag = "1")] pub rpc: Option<Rpc>, }
    /// Its number.
    Rpc { #[prost(int32, tag = "1")] pub kind: i32, }
    /// What the driver calls this node.
    NodeInfo {
        #[prost(string, tag = "1")] pub node_id: String,
        #[prost(int64, tag = "2")] pub max_volumes_per_node: i64,
        #[prost(message, optional, tag = "3")] pub accessible_topology: Option<Topology>,
    }
    /// Where volumes can be reached from.
    Topology { #[prost(btree_map = "string, string", tag = "1")] pub segments: Map, }
    /// What a plugin says of itself.
    PluginInfo {
        #[prost(string, tag = "1")] pub kind: String,
        #[prost(string, tag = "2")] pub name: String,
        #[prost(string, tag = "3")] pub endpoint: String,
        #[prost(string, repeated, tag = "4")] pub supported_versions: Vec<String>,
    }
    /// What became of its registration.
    Registered {
        #[prost(bool, tag = "1")] pub plugin_registered: bool,
        #[prost(string, tag = "2")] pub error: String,
    }
}

impl Capability {
    fn mount(fs_type: Option<&str>, mount_flags: Vec<String>, mode: i32) -> Self {
        let fs_type = fs_type.unwrap_or_default().to_owned();
        Self {
            block: None,
            mount: Some(Mount {
                fs_type,
                mount_flags,
            }),
            access_mode: Some(AccessMode { mode }),
        }
    }

    /// Whether it has a file system that one node alone writes.
    pub(super) fn is_for_one_node(&self) -> bool {
        let has_type = self.mount.as_ref().is_some_and(|it| !it.fs_type.is_empty());
        let mode = self.access_mode.as_ref().map(|it| it.mode);
        // Others may read it, or not.
        has_type && matches!(mode, Some(1 | 4))
    }

    /// Of a volume that lives and dies with its pod.
    pub(super) fn of_pod(fs_type: Option<&str>) -> Self {
        Self::mount(fs_type, Vec::new(), 1)
    }

    /// Of a persistent volume.
    pub(super) fn of_volume(fs_type: Option<&str>, spec: &PersistentVolumeSpec) -> Self {
        let modes = spec.access_modes.as_deref().unwrap_or_default();
        if spec.volume_mode.as_deref() == Some("Block") {
            return Self {
                block: Some(Nothing {}),
                mount: None,
                access_mode: Some(AccessMode {
                    mode: driver_access_mode(modes),
                }),
            };
        }
        Self::mount(
            fs_type,
            spec.mount_options.clone().unwrap_or_default(),
            driver_access_mode(modes),
        )
    }
}

/// A connection to a plugin's socket.
pub(crate) async fn connect(socket: &Path) -> Result<Channel, String> {
    let failed = |error: &dyn std::fmt::Display| format!("{}: {error}", socket.display());
    let path = socket.to_owned();
    let connector = tower::service_fn(move |_: Uri| {
        let path = path.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    });
    let endpoint = Endpoint::from_static("http://plugin").timeout(ANSWER);
    let connected = endpoint.connect_with_connector(connector).await;
    connected.map_err(|error| failed(&error))
}

/// One call; the driver's own error.
pub(super) async fn ask<Q, A>(channel: Channel, path: &'static str, request: Q) -> Result<A, Status>
where
    Q: prost::Message + Default + 'static,
    A: prost::Message + Default + 'static,
{
    let mut client = Grpc::new(channel);
    let ready = client.ready().await;
    ready.map_err(|error| Status::unavailable(error.to_string()))?;
    let codec = ProstCodec::<Q, A>::default();
    let path = PathAndQuery::from_static(path);
    let answer = client
        .unary(tonic::Request::new(request), path, codec)
        .await;
    answer.map(tonic::Response::into_inner)
}

/// One call; an error in words.
pub(crate) async fn call<Q, A>(
    channel: Channel,
    path: &'static str,
    request: Q,
) -> Result<A, String>
where
    Q: prost::Message + Default + 'static,
    A: prost::Message + Default + 'static,
{
    let answer = ask(channel, path, request).await;
    answer.map_err(|status| {
        format!(
            "rpc error: code = {:?} desc = {}",
            status.code(),
            status.message()
        )
    })
}

/// A driver that registered.
#[derive(Debug, Clone)]
pub(super) struct Driver {
    /// Its name.
    pub name: String,
    /// Where it listens.
    pub socket: PathBuf,
    /// Whether it stages volumes before it publishes them.
    pub stages: bool,
    /// What it calls this node.
    pub info: NodeInfo,
}

impl Driver {
    /// Asks a driver what it can do here.
    pub(super) async fn meet(name: String, socket: PathBuf) -> Result<Self, String> {
        let channel = connect(&socket).await?;
        let path = "/csi.v1.Node/NodeGetCapabilities";
        let able: Capabilities = call(channel.clone(), path, Nothing {}).await?;
        let mut able = able.capabilities.into_iter().filter_map(|it| it.rpc);
        let stages = able.any(|rpc| rpc.kind == STAGES);
        let info = call(channel, "/csi.v1.Node/NodeGetInfo", Nothing {}).await?;
        Ok(Self {
            name,
            socket,
            stages,
            info,
        })
    }

    async fn ask<Q: prost::Message + Default + 'static>(
        &self,
        path: &'static str,
        request: Q,
    ) -> Result<(), String> {
        let channel = connect(&self.socket).await?;
        call::<Q, Nothing>(channel, path, request).await.map(drop)
    }

    pub(super) async fn stage(&self, request: Stage) -> Result<(), String> {
        self.ask("/csi.v1.Node/NodeStageVolume", request).await
    }

    pub(super) async fn publish(&self, request: Publish) -> Result<(), String> {
        self.ask("/csi.v1.Node/NodePublishVolume", request).await
    }

    pub(super) async fn unpublish(&self, handle: &str, place: &Path) -> Result<(), String> {
        self.ask("/csi.v1.Node/NodeUnpublishVolume", back(handle, place))
            .await
    }

    pub(super) async fn unstage(&self, handle: &str, staged: &Path) -> Result<(), String> {
        self.ask("/csi.v1.Node/NodeUnstageVolume", back(handle, staged))
            .await
    }
}

fn back(handle: &str, path: &Path) -> Back {
    Back {
        volume_id: handle.to_owned(),
        path: path.to_string_lossy().into_owned(),
    }
}
