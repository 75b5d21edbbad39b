//! The free disk space of each replica, which the response to `GetStatus` carries as metadata: `ID=BYTES`, separated by commas.

use std::collections::BTreeMap;

use futures::future::join_all;
use kontiki_consensus::Consensus;
use kontiki_replication::ReplicaId;
use tonic::metadata::MetadataMap;

const KEY: &str = "kontiki-free-bytes";

/// Free bytes by replica. Replicas that are unreachable or do not report the value are missing.
pub type FreeBytes = BTreeMap<ReplicaId, u64>;

pub(super) async fn gather(consensus: &Consensus) -> FreeBytes {
    let calls = consensus
        .members()
        .into_iter()
        .map(|member| async move { Some((member.id, consensus.free_bytes(member.id).await?)) });
    join_all(calls).await.into_iter().flatten().collect()
}

pub(super) fn write(free: &FreeBytes, metadata: &mut MetadataMap) {
    let pairs: Vec<String> = free.iter().map(|(id, bytes)| format!("{id}={bytes}")).collect();
    if let Ok(value) = pairs.join(",").parse() {
        metadata.insert(KEY, value);
    }
}

/// Parses the metadata of a `GetStatus` response.
pub fn read(metadata: &MetadataMap) -> FreeBytes {
    metadata
        .get(KEY)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
        .split(',')
        .filter_map(|pair| {
            let (id, bytes) = pair.split_once('=')?;
            Some((id.parse().ok()?, bytes.parse().ok()?))
        })
        .collect()
}
