//! The local volumes of the class `standby`. They have the driver of `local-path`, and the handle
//! tells that a volume is a btrfs file system instead of a directory.

use serde_json::Value;

use super::LOCAL_PATH;

pub const STANDBY_CLASS: &str = "standby";
/// A name of its own, so that replicas of earlier releases do not provision plain directories.
pub const STANDBY_PROVISIONER: &str = "standby.kontiki.io";
pub const BTRFS_SUFFIX: &str = ".btrfs";
/// The UDP port at which standbys grant leases, on their node's address in the pod network.
pub const LEASE_PORT: u16 = 8474;

pub fn is_btrfs_handle(handle: &str) -> bool {
    handle.starts_with("pvc-") && handle.ends_with(BTRFS_SUFFIX)
}

pub fn is_btrfs_volume(volume: &Value) -> bool {
    let source = &volume["spec"]["csi"];
    source["driver"] == LOCAL_PATH && source["volumeHandle"].as_str().is_some_and(is_btrfs_handle)
}
