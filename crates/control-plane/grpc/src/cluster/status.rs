//! `GetStatus` in its second version, which adds the replicas' free disk space and the store's
//! size.

use std::collections::BTreeMap;

use futures::future::{join, join_all};
use kontiki_consensus::Consensus;
use kontiki_internal_proto::cluster::cluster_service_server::ClusterService;
use kontiki_internal_proto::cluster::{GetStatusRequest, GetStatusResponse, StoreUsage};
use kontiki_replication::ReplicaId;
use kontiki_state::Store;
use tonic::Request;

use super::{RpcResult, Service};

#[tonic::async_trait]
impl ClusterService for Service {
    async fn get_status(&self, request: Request<GetStatusRequest>) -> RpcResult<GetStatusResponse> {
        // Audit policies and FlowSchemas match this name, so both versions use it.
        let method = "/kontiki.cluster.v1.ClusterService/GetStatus";
        let gather = async {
            let (summary, free_bytes) = join(self.status(), free_space(&self.consensus)).await;
            let store = store_usage(self.consensus.store());
            Ok(GetStatusResponse { summary: Some(summary), free_bytes, store })
        };
        self.interceptor.as_admin(method, &request, gather).await
    }
}

async fn free_space(consensus: &Consensus) -> BTreeMap<ReplicaId, u64> {
    let calls = consensus
        .members()
        .into_iter()
        .map(|member| async move { Some((member.id, consensus.free_bytes(member.id).await?)) });
    join_all(calls).await.into_iter().flatten().collect()
}

fn store_usage(store: &Store) -> Option<StoreUsage> {
    let limit = store.quota().limit()?;
    let stored = store.snapshot().usage();
    Some(StoreUsage {
        size_bytes: stored.object_bytes as u64,
        quota_bytes: limit.size_bytes as u64,
        limited_by: limit.replica.to_string(),
        events_size_bytes: stored.event_bytes as u64,
        events_quota_bytes: limit.event_bytes() as u64,
    })
}
