//! The size and the quota of the store, which the response to `GetStatus` carries as JSON in its
//! metadata.

use kontiki_state::Store;
use serde::{Deserialize, Serialize};
use tonic::metadata::{MetadataMap, MetadataValue};

const KEY: &str = "kontiki-store-usage-bin";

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

pub(super) fn write(store: &Store, metadata: &mut MetadataMap) {
    let Some(limit) = store.quota().limit() else {
        return;
    };
    let stored = store.snapshot().usage();
    let usage = StoreUsage {
        size_bytes: stored.object_bytes as u64,
        quota_bytes: limit.size_bytes as u64,
        limited_by: limit.replica.to_string(),
        events_size_bytes: stored.event_bytes as u64,
        events_quota_bytes: limit.event_bytes() as u64,
    };
    let json = serde_json::to_vec(&usage).expect("numbers and strings serialize to JSON");
    metadata.insert_bin(KEY, MetadataValue::from_bytes(&json));
}

/// Parses the metadata of a `GetStatus` response; `None` if the replica's version has no quota.
pub fn read(metadata: &MetadataMap) -> Option<StoreUsage> {
    serde_json::from_slice(&metadata.get_bin(KEY)?.to_bytes().ok()?).ok()
}
