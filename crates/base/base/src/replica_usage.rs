//! How full the replicas' disks and the store are. The response to `GetStatus` carries both in its
//! gRPC metadata, because existing messages never change.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The key of [`FreeBytes`], which are written as `ID=BYTES`, separated by commas.
pub const FREE_BYTES_KEY: &str = "kontiki-free-bytes";
/// The key of [`StoreUsage`], which is written as JSON.
pub const STORE_USAGE_KEY: &str = "kontiki-store-usage-bin";

/// Free bytes by replica id. Replicas that are unreachable or do not report the value are missing.
pub type FreeBytes = BTreeMap<u64, u64>;

/// How full the store is. `kontiki status` prints this as its field `store`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct StoreUsage {
    pub size_bytes: u64,
    pub quota_bytes: u64,
    /// The name of the replica with the smallest quota.
    pub limited_by: String,
    pub events_size_bytes: u64,
    pub events_quota_bytes: u64,
}
