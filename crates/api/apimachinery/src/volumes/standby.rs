//! Constants for the StorageClass `standby`. A volume of this class is local to one node, and has a
//! standby copy on a second node that can take over after a failure.
//!
//! These volumes use the same driver as the class `local-path`. A suffix in the volume handle tells
//! the driver that a volume is a btrfs file system instead of a plain directory.

use serde_json::Value;

use super::LOCAL_PATH;

pub const STANDBY_CLASS: &str = "standby";
/// The provisioner of the class. It differs from the provisioner of `local-path`, so that a control
/// plane of an earlier release does not provision a plain directory for a claim of this class.
pub const STANDBY_PROVISIONER: &str = "standby.kontiki.io";
pub const BTRFS_SUFFIX: &str = ".btrfs";
/// The UDP port on which the node with the standby copy grants leases. The volume's node needs such
/// a lease to keep serving, so that both copies are never in use at once. The port is opened on the
/// node's address in the pod network.
pub const LEASE_PORT: u16 = 8474;

pub fn is_btrfs_handle(handle: &str) -> bool {
    handle.starts_with("pvc-") && handle.ends_with(BTRFS_SUFFIX)
}

pub fn is_btrfs_volume(volume: &Value) -> bool {
    let source = &volume["spec"]["csi"];
    source["driver"] == LOCAL_PATH && source["volumeHandle"].as_str().is_some_and(is_btrfs_handle)
}
