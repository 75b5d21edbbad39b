//! The free disk space of each replica, which the response to `GetStatus` carries as metadata: `ID=BYTES`, separated by commas.

use futures::future::join_all;
use kontiki_base::replica_usage::{FREE_BYTES_KEY, FreeBytes};
use kontiki_consensus::Consensus;
use tonic::metadata::MetadataMap;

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
        metadata.insert(FREE_BYTES_KEY, value);
    }
}
