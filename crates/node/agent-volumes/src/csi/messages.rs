//! The messages of `csi.v1` that the agent uses, and a client for them.
//! Field numbers and names follow the specification.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use kontiki_agent_core::kubelet_plugin::{self, Empty, call, connect};
use serde::{Deserialize, Serialize};

use super::Error;
use super::request::VolumeRequest;

/// The capabilities of a driver's node service that affect how the agent calls it.
#[derive(Clone, Copy)]
pub(super) enum Capability {
    StageUnstageVolume = 1,
    GetVolumeStats = 2,
    SingleNodeMultiWriter = 5,
    VolumeMountGroup = 6,
}

enum Mode {
    SingleNodeWriter = 1,
    MultiNodeReaderOnly = 3,
    MultiNodeMultiWriter = 5,
    SingleNodeSingleWriter = 6,
    SingleNodeMultiWriter = 7,
}

/// The units of a `VolumeUsage`.
const BYTES: i32 = 1;
const INODES: i32 = 2;

type Map = BTreeMap<String, String>;

macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident { $($body:tt)* })*) => {
        $(
            $(#[$doc])*
            #[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
            #[serde(default)]
            pub struct $name { $($body)* }
        )*
    };
}

messages! {
    VolumeCapability {
        #[prost(message, optional, tag = "1")] pub block: Option<Empty>,
        #[prost(message, optional, tag = "2")] pub mount: Option<Mount>,
        #[prost(message, optional, tag = "3")] pub access_mode: Option<AccessMode>,
    }
    Mount {
        #[prost(string, tag = "1")] pub fs_type: String,
        #[prost(string, repeated, tag = "2")] pub mount_flags: Vec<String>,
        #[prost(string, tag = "3")] pub volume_mount_group: String,
    }
    AccessMode { #[prost(int32, tag = "1")] pub mode: i32, }
    NodeStageVolumeRequest {
        #[prost(string, tag = "1")] pub volume_id: String,
        #[prost(btree_map = "string, string", tag = "2")] pub publish_context: Map,
        #[prost(string, tag = "3")] pub staging_target_path: String,
        #[prost(message, optional, tag = "4")] pub volume_capability: Option<VolumeCapability>,
        #[prost(btree_map = "string, string", tag = "5")] pub secrets: Map,
        #[prost(btree_map = "string, string", tag = "6")] pub volume_context: Map,
    }
    NodePublishVolumeRequest {
        #[prost(string, tag = "1")] pub volume_id: String,
        #[prost(btree_map = "string, string", tag = "2")] pub publish_context: Map,
        #[prost(string, tag = "3")] pub staging_target_path: String,
        #[prost(string, tag = "4")] pub target_path: String,
        #[prost(message, optional, tag = "5")] pub volume_capability: Option<VolumeCapability>,
        #[prost(bool, tag = "6")] pub readonly: bool,
        #[prost(btree_map = "string, string", tag = "7")] pub secrets: Map,
        #[prost(btree_map = "string, string", tag = "8")] pub volume_context: Map,
    }
    /// The request of `NodeUnpublishVolume`, `NodeUnstageVolume` and `NodeGetVolumeStats`.
    VolumePathRequest {
        #[prost(string, tag = "1")] pub volume_id: String,
        #[prost(string, tag = "2")] pub path: String,
    }
    CreateVolumeRequest {
        #[prost(string, tag = "1")] pub name: String,
        #[prost(message, optional, tag = "2")] pub capacity_range: Option<CapacityRange>,
        #[prost(message, repeated, tag = "3")] pub volume_capabilities: Vec<VolumeCapability>,
        #[prost(btree_map = "string, string", tag = "4")] pub parameters: Map,
        #[prost(btree_map = "string, string", tag = "5")] pub secrets: Map,
        #[prost(message, optional, tag = "7")] pub accessibility_requirements: Option<TopologyRequirement>,
    }
    CapacityRange {
        #[prost(int64, tag = "1")] pub required_bytes: i64,
        #[prost(int64, tag = "2")] pub limit_bytes: i64,
    }
    TopologyRequirement {
        #[prost(message, repeated, tag = "1")] pub requisite: Vec<Topology>,
        #[prost(message, repeated, tag = "2")] pub preferred: Vec<Topology>,
    }
    CreateVolumeResponse { #[prost(message, optional, tag = "1")] pub volume: Option<Volume>, }
    Volume {
        #[prost(int64, tag = "1")] pub capacity_bytes: i64,
        #[prost(string, tag = "2")] pub volume_id: String,
        #[prost(btree_map = "string, string", tag = "3")] pub volume_context: Map,
        #[prost(message, repeated, tag = "5")] pub accessible_topology: Vec<Topology>,
    }
    DeleteVolumeRequest {
        #[prost(string, tag = "1")] pub volume_id: String,
        #[prost(btree_map = "string, string", tag = "2")] pub secrets: Map,
    }
    ControllerPublishVolumeRequest {
        #[prost(string, tag = "1")] pub volume_id: String,
        #[prost(string, tag = "2")] pub node_id: String,
        #[prost(message, optional, tag = "3")] pub volume_capability: Option<VolumeCapability>,
        #[prost(bool, tag = "4")] pub readonly: bool,
        #[prost(btree_map = "string, string", tag = "5")] pub secrets: Map,
        #[prost(btree_map = "string, string", tag = "6")] pub volume_context: Map,
    }
    ControllerPublishVolumeResponse { #[prost(btree_map = "string, string", tag = "1")] pub publish_context: Map, }
    ControllerUnpublishVolumeRequest {
        #[prost(string, tag = "1")] pub volume_id: String,
        #[prost(string, tag = "2")] pub node_id: String,
        #[prost(btree_map = "string, string", tag = "3")] pub secrets: Map,
    }
    ControllerExpandVolumeRequest {
        #[prost(string, tag = "1")] pub volume_id: String,
        #[prost(message, optional, tag = "2")] pub capacity_range: Option<CapacityRange>,
        #[prost(btree_map = "string, string", tag = "3")] pub secrets: Map,
        #[prost(message, optional, tag = "4")] pub volume_capability: Option<VolumeCapability>,
    }
    NodeExpandVolumeRequest {
        #[prost(string, tag = "1")] pub volume_id: String,
        #[prost(string, tag = "2")] pub volume_path: String,
        #[prost(message, optional, tag = "3")] pub capacity_range: Option<CapacityRange>,
        #[prost(string, tag = "4")] pub staging_target_path: String,
        #[prost(message, optional, tag = "5")] pub volume_capability: Option<VolumeCapability>,
        #[prost(btree_map = "string, string", tag = "6")] pub secrets: Map,
    }
    /// The response of both `ControllerExpandVolume` and `NodeExpandVolume`.
    ExpandVolumeResponse {
        #[prost(int64, tag = "1")] pub capacity_bytes: i64,
        #[prost(bool, tag = "2")] pub node_expansion_required: bool,
    }
    NodeGetVolumeStatsResponse { #[prost(message, repeated, tag = "1")] pub usage: Vec<VolumeUsage>, }
    VolumeUsage {
        #[prost(uint64, tag = "1")] pub available: u64,
        #[prost(uint64, tag = "2")] pub total: u64,
        #[prost(uint64, tag = "3")] pub used: u64,
        #[prost(int32, tag = "4")] pub unit: i32,
    }
    NodeGetCapabilitiesResponse { #[prost(message, repeated, tag = "1")] pub capabilities: Vec<NodeCapability>, }
    NodeCapability { #[prost(message, optional, tag = "1")] pub rpc: Option<Rpc>, }
    Rpc { #[prost(int32, tag = "1")] pub kind: i32, }
    NodeGetInfoResponse {
        #[prost(string, tag = "1")] pub node_id: String,
        #[prost(int64, tag = "2")] pub max_volumes_per_node: i64,
        #[prost(message, optional, tag = "3")] pub accessible_topology: Option<Topology>,
    }
    Topology { #[prost(btree_map = "string, string", tag = "1")] pub segments: Map, }
}

#[derive(Debug, Clone)]
pub(super) struct Driver {
    pub name: String,
    pub socket: PathBuf,
    capabilities: Vec<i32>,
    /// The driver's view of this node.
    pub info: NodeGetInfoResponse,
}

impl Driver {
    pub(super) async fn query(
        name: String,
        socket: PathBuf,
    ) -> Result<Self, kubelet_plugin::Error> {
        let channel = connect(&socket).await?;
        let path = "/csi.v1.Node/NodeGetCapabilities";
        let response: NodeGetCapabilitiesResponse = call(channel.clone(), path, Empty {}).await?;
        let rpcs = response.capabilities.into_iter().filter_map(|it| it.rpc);
        let capabilities = rpcs.map(|rpc| rpc.kind).collect();
        let info = call(channel, "/csi.v1.Node/NodeGetInfo", Empty {}).await?;
        Ok(Self { name, socket, capabilities, info })
    }

    pub(super) fn has(&self, capability: Capability) -> bool {
        self.capabilities.contains(&(capability as i32))
    }

    /// Describes how a pod uses a volume, with the features that this driver supports. As with a
    /// kubelet, only the volume's first access mode counts.
    pub(super) fn capability_of(&self, volume: &VolumeRequest) -> VolumeCapability {
        let counts_writers = self.has(Capability::SingleNodeMultiWriter);
        let mode = match volume.access_modes.first().map(String::as_str) {
            Some("ReadOnlyMany") => Mode::MultiNodeReaderOnly,
            Some("ReadWriteMany") => Mode::MultiNodeMultiWriter,
            _ if !counts_writers => Mode::SingleNodeWriter,
            Some("ReadWriteOncePod") => Mode::SingleNodeSingleWriter,
            _ => Mode::SingleNodeMultiWriter,
        };
        let group = if self.has(Capability::VolumeMountGroup) { volume.fs_group } else { None };
        VolumeCapability {
            block: volume.is_block.then_some(Empty {}),
            mount: (!volume.is_block).then(|| Mount {
                fs_type: volume.fs_type.clone(),
                mount_flags: volume.mount_options.clone(),
                volume_mount_group: group.map_or(String::new(), |group| group.to_string()),
            }),
            access_mode: Some(AccessMode { mode: mode as i32 }),
        }
    }

    /// Asks for the usage of a published volume in bytes and in inodes. A figure that the driver
    /// does not report is zero.
    pub(super) async fn stats(
        &self,
        handle: &str,
        target: &Path,
    ) -> Result<[VolumeUsage; 2], kubelet_plugin::Error> {
        let path = "/csi.v1.Node/NodeGetVolumeStats";
        let request = volume_path_request(handle, target);
        let stats: NodeGetVolumeStatsResponse =
            call(connect(&self.socket).await?, path, request).await?;
        let find = |unit| stats.usage.iter().find(|it| it.unit == unit).cloned();
        Ok([BYTES, INODES].map(|unit| find(unit).unwrap_or_default()))
    }

    async fn unary<Q: prost::Message + Default + 'static>(
        &self,
        path: &'static str,
        request: Q,
    ) -> Result<(), Error> {
        let channel = connect(&self.socket).await?;
        let _: Empty = call(channel, path, request).await.map_err(kubelet_plugin::Error::Rpc)?;
        Ok(())
    }

    pub(super) async fn stage(&self, request: NodeStageVolumeRequest) -> Result<(), Error> {
        self.unary("/csi.v1.Node/NodeStageVolume", request).await
    }

    pub(super) async fn publish(&self, request: NodePublishVolumeRequest) -> Result<(), Error> {
        self.unary("/csi.v1.Node/NodePublishVolume", request).await
    }

    pub(super) async fn unpublish(&self, handle: &str, target: &Path) -> Result<(), Error> {
        self.unary("/csi.v1.Node/NodeUnpublishVolume", volume_path_request(handle, target)).await
    }

    pub(super) async fn unstage(&self, handle: &str, staged: &Path) -> Result<(), Error> {
        self.unary("/csi.v1.Node/NodeUnstageVolume", volume_path_request(handle, staged)).await
    }
}

fn volume_path_request(handle: &str, path: &Path) -> VolumePathRequest {
    VolumePathRequest { volume_id: handle.to_owned(), path: path.to_string_lossy().into_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn access_mode_and_group_follow_the_capabilities_of_the_driver() {
        for (capabilities, modes, expected) in [
            (vec![], "ReadWriteOncePod", (1, "")),
            (vec![], "ReadWriteOnce ReadOnlyMany", (1, "")),
            (vec![5], "ReadWriteOncePod", (6, "")),
            (vec![5], "ReadWriteOnce", (7, "")),
            (vec![5, 6], "ReadWriteMany", (5, "2000")),
        ] {
            let (name, socket, info) = Default::default();
            let access_modes = modes.split(' ').map(String::from).collect();
            let volume = VolumeRequest { access_modes, fs_group: Some(2000), ..Default::default() };
            let sent = Driver { name, socket, capabilities, info }.capability_of(&volume);
            assert_eq!(
                (sent.access_mode.unwrap().mode, &*sent.mount.unwrap().volume_mount_group),
                expected
            );
        }
    }
}
