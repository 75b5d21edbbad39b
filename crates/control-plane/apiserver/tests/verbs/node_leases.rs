//! Tests of watches of the Leases that are computed from heartbeats.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::StreamExt as _;
use kontiki_apiserver::testing::{MemoryStore, admin, collection, server_with};
use kontiki_apiserver::{NodeLiveness, WatchEvent, WatchOptions, WatchStream};

use super::{create_empty, list_as, remove};

const LEASES: &str = "leases.coordination.k8s.io";

/// The time of every node's last heartbeat.
struct Heartbeat(AtomicU64);

impl NodeLiveness for Heartbeat {
    fn last_heartbeat_unix_ms(&self, _: &str) -> Option<u64> {
        Some(self.0.load(Ordering::Relaxed))
    }
}

/// The type of the next event, the name of its Lease, and the seconds of its `renewTime`.
async fn next(events: &mut WatchStream) -> String {
    let (sign, lease) = match events.next().await.unwrap().unwrap() {
        WatchEvent::Added(lease) => ('+', lease),
        WatchEvent::Modified(lease) => ('~', lease),
        WatchEvent::Deleted(lease) => ('-', lease),
        WatchEvent::Bookmark { .. } => return "bookmark".to_owned(),
    };
    let value = lease.value();
    let seconds = value["spec"]["renewTime"].as_str().map(|time| &time[17..19]);
    format!("{sign}{} {}", lease.key.name, seconds.unwrap_or("stored"))
}

#[tokio::test(start_paused = true)]
async fn watch_shows_renewals_that_cost_no_write() {
    let memory = MemoryStore::default();
    let heartbeat = Arc::new(Heartbeat(10_000.into()));
    let server = server_with(memory.clone(), heartbeat.clone()).await;
    create_empty(&server, "nodes", "", "a").await;
    let user = admin();
    let target = collection(LEASES, "");
    let options = WatchOptions::default();
    let mut events = server.watch(&user, &target, &options).await.unwrap();
    assert_eq!(next(&mut events).await, "+a 10");

    let n_writes = memory.lanes().len();
    heartbeat.0.store(20_000, Ordering::Relaxed);
    assert_eq!(next(&mut events).await, "~a 20");
    assert_eq!(memory.lanes().len(), n_writes);

    create_empty(&server, "nodes", "", "b").await;
    assert_eq!(next(&mut events).await, "+b 20");
    create_empty(&server, "namespaces", "", "kube-node-lease").await;
    create_empty(&server, LEASES, "kube-node-lease", "b").await;
    assert_eq!(next(&mut events).await, "+b stored");
    remove(&server, "nodes", "", "a").await;
    assert_eq!(next(&mut events).await, "-a 20");
}

#[tokio::test(start_paused = true)]
async fn watch_after_a_list_shows_a_node_that_went_in_between() {
    let server = server_with(MemoryStore::default(), Arc::new(Heartbeat(10_000.into()))).await;
    create_empty(&server, "nodes", "", "a").await;
    let user = admin();
    let target = collection(LEASES, "kube-node-lease");
    let page = list_as(&server, &user, &target).await.unwrap();
    remove(&server, "nodes", "", "a").await;
    let options = WatchOptions {
        resource_version: Some(page.revision.to_string()),
        ..WatchOptions::default()
    };
    let mut events = server.watch(&user, &target, &options).await.unwrap();
    assert!(next(&mut events).await.starts_with("-a"));
}
