//! The size and the quota of the store, which the response to `GetStatus` carries as JSON in its
//! metadata.

use kontiki_base::replica_usage::{STORE_USAGE_KEY, StoreUsage};
use kontiki_state::Store;
use tonic::metadata::{MetadataMap, MetadataValue};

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
    metadata.insert_bin(STORE_USAGE_KEY, MetadataValue::from_bytes(&json));
}
