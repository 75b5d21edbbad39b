//! Tests of many clients that write one object at the same time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use kontiki_apiserver::testing::{self, MemoryStore, admin, collection, create, object, pod};
use kontiki_apiserver::{ApiServer, Body, Operation, Outcome, PatchType, WriteOptions};
use kontiki_base::resources::CONFIG_MAPS;
use kontiki_base::status::Reason;
use kontiki_replication::{Lane, ProposeError, ReadError, ReplicatedStore};
use kontiki_scheme::kind::Subresource;
use kontiki_state::{Key, Op, OpResult, Precondition, Proposal, Revision, Store};
use serde_json::json;

use super::quotas::quota;
use super::{apply, create_empty, delete, fetch, merge, patch, post, put};

/// A store that delays each proposal, as Raft replication would. Other requests can run during the
/// delay.
#[derive(Clone)]
struct SlowStore {
    memory: MemoryStore,
    delay: Duration,
    /// How many of the next proposals lose a race for the last object that they update.
    n_to_lose: Arc<AtomicUsize>,
}

impl SlowStore {
    fn new(memory: &MemoryStore) -> Self {
        let delay = Duration::from_millis(5);
        Self { memory: memory.clone(), delay, n_to_lose: Arc::default() }
    }

    fn lose_next(&self, n_races: usize) {
        self.n_to_lose.store(n_races, Ordering::SeqCst);
    }

    /// Gives the object a new revision just before the proposal is applied.
    fn overtake(&self, proposal: &Proposal) {
        let update = proposal.ops.iter().rfind(|op| matches!(op, Op::Update { .. })).unwrap();
        let stored = self.store().snapshot().get(update.key()).unwrap();
        let mut value = stored.value();
        value["metadata"]["annotations"] = json!({"rival": stored.revision.to_string()});
        value["metadata"].as_object_mut().unwrap().remove("resourceVersion");
        self.memory.overtake_next(Proposal::batch(vec![Op::Update {
            key: stored.key.clone(),
            pre: Precondition::NONE,
            header: stored.header.clone(),
            bytes: value.to_string().into(),
        }]));
    }
}

impl ReplicatedStore for SlowStore {
    fn propose(
        &self,
        proposal: Proposal,
        lane: Lane,
    ) -> BoxFuture<'_, Result<Vec<OpResult>, ProposeError>> {
        Box::pin(async move {
            tokio::time::sleep(self.delay).await;
            if let Some(n_left) = self.n_to_lose.load(Ordering::SeqCst).checked_sub(1) {
                self.lose_next(n_left);
                self.overtake(&proposal);
            }
            self.memory.propose(proposal, lane).await
        })
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<(), ReadError>> {
        self.memory.read_barrier()
    }

    fn wait_revision(
        &self,
        revision: Revision,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(), ReadError>> {
        self.memory.wait_revision(revision, timeout)
    }

    fn store(&self) -> &Store {
        self.memory.store()
    }
}

#[tokio::test(start_paused = true)]
async fn writes_without_a_revision_all_succeed() {
    const N_CLIENTS: usize = 60;
    let memory = MemoryStore::default();
    let server = testing::server_over(memory.clone()).await;
    create_empty(&server, "configmaps", "default", "shared").await;
    let new_replica = || ApiServer::new(SlowStore::new(&memory), server.options().clone());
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

#[tokio::test(start_paused = true)]
async fn busy_client_of_the_leader_does_not_starve_a_follower() {
    let memory = MemoryStore::default();
    let server = testing::server_over(memory.clone()).await;
    create_empty(&server, "configmaps", "default", "shared").await;
    let [leader, follower] = [5, 10].map(|delay_ms| {
        let store = SlowStore { delay: Duration::from_millis(delay_ms), ..SlowStore::new(&memory) };
        ApiServer::new(store, server.options().clone())
    });
    let target = object("configmaps", "default", "shared");
    let busy_client = async {
        for count in 0..1000 {
            merge(&leader, &target, json!({"data": {"count": count.to_string()}})).await;
        }
    };
    tokio::select! {
        () = busy_client => panic!("the leader has won every race"),
        written = merge(&follower, &target, json!({"data": {"follower": "done"}})) => {
            assert_eq!(written["data"]["follower"], "done");
        }
    }
}

async fn contended_server() -> (ApiServer, SlowStore) {
    let memory = MemoryStore::default();
    let server = testing::server_over(memory.clone()).await;
    let store = SlowStore::new(&memory);
    (ApiServer::new(store.clone(), server.options().clone()), store)
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_write_survives_lost_races() {
    const N_RACES: usize = 10;
    let (server, store) = contended_server().await;
    let mut held = pod("web");
    held["metadata"]["finalizers"] = json!(["example.com/hold"]);
    create(&server, "pods", "default", held).await;
    create(&server, "deployments.apps", "default", testing::deployment("web", 1)).await;
    create_empty(&server, "configmaps", "default", "shared").await;
    let map = object("configmaps", "default", "shared");
    let web = object("pods", "default", "web");
    let of_pod = |subresource| web.clone().with(subresource);
    let scale = object("deployments.apps", "default", "web").with(Subresource::Scale);
    let patches = [
        (&map, PatchType::Merge, json!({"metadata": {"resourceVersion": ""}, "data": {"a": "1"}})),
        (&map, PatchType::Strategic, json!({"data": {"b": "2"}})),
        (&map, PatchType::Json, json!([{"op": "add", "path": "/data/c", "value": "3"}])),
        (&of_pod(Subresource::Status), PatchType::Merge, json!({"status": {"message": "hello"}})),
        (&scale, PatchType::Merge, json!({"spec": {"replicas": 2}})),
    ];
    for (target, format, body) in patches {
        store.lose_next(N_RACES);
        patch(&server, target, format, body).await.unwrap();
    }
    store.lose_next(N_RACES);
    put(&server, &map, json!({"metadata": {"name": "shared"}})).await.unwrap();
    for (subresource, body) in [
        (Subresource::Binding, json!({"metadata": {"name": "web"}, "target": {"name": "n1"}})),
        (Subresource::Eviction, json!({"metadata": {"name": "web"}})),
    ] {
        store.lose_next(N_RACES);
        post(&server, &of_pod(subresource), body).await.unwrap();
    }
    let held = json!({"metadata": {"name": "held", "finalizers": ["example.com/hold"]}});
    create(&server, "configmaps", "default", held).await;
    store.lose_next(N_RACES);
    delete(&server, &object("configmaps", "default", "held")).await.unwrap();
    assert_eq!(store.n_to_lose.load(Ordering::SeqCst), 0);
}

#[tokio::test(start_paused = true)]
async fn write_is_retried_until_its_deadline() {
    let (server, store) = contended_server().await;
    create_empty(&server, "configmaps", "default", "shared").await;
    let map = object("configmaps", "default", "shared");
    store.lose_next(1100);
    patch(&server, &map, PatchType::Merge, json!({"data": {"a": "1"}})).await.unwrap();
    store.lose_next(usize::MAX);
    let starved = patch(&server, &map, PatchType::Merge, json!({"data": {"a": "2"}})).await;
    assert_eq!(starved.unwrap_err().reason, Reason::Timeout);
}

#[tokio::test(start_paused = true)]
async fn creates_and_batches_survive_lost_races_for_their_quota() {
    const N_RACES: usize = 100;
    let (server, store) = contended_server().await;
    quota(&server, json!({"pods": "10"})).await;
    let target = collection("pods", "default");
    store.lose_next(N_RACES);
    post(&server, &target, pod("alone")).await.unwrap();
    store.lose_next(N_RACES);
    let body = Body::from(pod("batched"));
    let batch = vec![Operation::Create { target, body, options: WriteOptions::default() }];
    let outcomes = server.transact(&admin(), batch).await.unwrap();
    assert!(matches!(outcomes[..], [Outcome::Done(_)]), "{outcomes:?}");
    let quota = fetch(&server, "resourcequotas", "default", "q").await;
    assert_eq!(quota["status"]["used"]["pods"], "2");
}

#[tokio::test]
async fn apply_that_loses_against_a_deletion_creates_the_object() {
    let memory = MemoryStore::default();
    let server = testing::server_over(memory.clone()).await;
    let first = create_empty(&server, "configmaps", "default", "shared").await;
    let key = Key::new(CONFIG_MAPS, "default", "shared");
    memory.overtake_next(Proposal::batch(vec![Op::Delete { key, pre: Precondition::NONE }]));
    let body = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"a": "1"},
        "metadata": {"name": "shared"}});
    let target = object("configmaps", "default", "shared");
    let applied = apply(&server, &target, "client", body).await.unwrap();
    assert_ne!(applied["metadata"]["uid"], first["metadata"]["uid"]);
}
