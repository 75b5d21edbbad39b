//! Tests of many clients that write one object at the same time.

use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use kontiki_apiserver::testing::{self, MemoryStore, object};
use kontiki_apiserver::{ApiServer, PatchType};
use kontiki_replication::{Lane, ProposeError, ReadError, ReplicatedStore};
use kontiki_state::{OpResult, Proposal, Revision, Store};
use serde_json::json;

use super::{apply, create_empty, fetch, patch};

/// A store that delays each proposal, as Raft replication would. Other requests can run during the
/// delay.
struct SlowStore(MemoryStore);

impl ReplicatedStore for SlowStore {
    fn propose(
        &self,
        proposal: Proposal,
        lane: Lane,
    ) -> BoxFuture<'_, Result<Vec<OpResult>, ProposeError>> {
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(5)).await;
            self.0.propose(proposal, lane).await
        })
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<(), ReadError>> {
        self.0.read_barrier()
    }

    fn wait_revision(
        &self,
        revision: Revision,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(), ReadError>> {
        self.0.wait_revision(revision, timeout)
    }

    fn store(&self) -> &Store {
        self.0.store()
    }
}

#[tokio::test(start_paused = true)]
async fn writes_without_a_revision_all_succeed() {
    const N_CLIENTS: usize = 60;
    let memory = MemoryStore::default();
    let server = testing::server_over(memory.clone()).await;
    create_empty(&server, "configmaps", "default", "shared").await;
    let new_replica = || ApiServer::new(SlowStore(memory.clone()), server.options().clone());
    let replicas = [new_replica(), new_replica(), new_replica()];
    let target = object("configmaps", "default", "shared");
    let write = async |client: usize| {
        let replica = &replicas[client % replicas.len()];
        let name = format!("client-{client}");
        let body = json!({"apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": "shared"}, "data": {&name: "done"}});
        match client % 2 {
            0 => patch(replica, &target, PatchType::Merge, body).await,
            _ => apply(replica, &target, &name, body).await,
        }
    };
    let n_proposals_before = memory.lanes().len();
    for written in join_all((0..N_CLIENTS).map(write)).await {
        written.unwrap();
    }
    let stored = fetch(&server, "configmaps", "default", "shared").await;
    assert_eq!(stored["data"].as_object().unwrap().len(), N_CLIENTS);
    // After the first attempts, only one write of each replica competes.
    let n_proposals = memory.lanes().len() - n_proposals_before;
    assert!(n_proposals <= N_CLIENTS * (1 + replicas.len()), "{n_proposals}");
}
