//! Names for the local volumes of the StorageClass `standby`. These volumes use the same driver as
//! `local-path`. A suffix of the volume handle marks a volume as a btrfs file system instead of a
//! plain directory.

use serde_json::Value;

use super::LOCAL_PATH;

pub const STANDBY_CLASS: &str = "standby";
/// The provisioner of the class. It differs from the provisioner of `local-path`, so that replicas
/// of earlier releases do not provision plain directories for these claims.
pub const STANDBY_PROVISIONER: &str = "standby.kontiki.io";
pub const BTRFS_SUFFIX: &str = ".btrfs";
/// The UDP port on which a standby grants leases. It listens on its node's address in the pod
/// network.
pub const LEASE_PORT: u16 = 8474;

pub fn is_btrfs_handle(handle: &str) -> bool {
    handle.starts_with("pvc-") && handle.ends_with(BTRFS_SUFFIX)
}

pub fn is_btrfs_volume(volume: &Value) -> bool {
    let source = &volume["spec"]["csi"];
    source["driver"] == LOCAL_PATH && source["volumeHandle"].as_str().is_some_and(is_btrfs_handle)
}
