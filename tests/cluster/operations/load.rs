//! A background writer that runs during the operational procedures.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_client::https::Client;
use kontiki_client::kubeconfig;
use kontiki_tests::{CONFIG_MAPS, LocalCluster, eventually};
use serde_json::json;

/// Name prefix of the writer's ConfigMaps.
const PREFIX: &str = "load-";
/// Acknowledged writes that count as progress.
const WRITES: usize = 10;
/// Delay after a rejected write.
const BACKOFF: Duration = Duration::from_millis(10);

#[derive(Default)]
struct State {
    acknowledged: Mutex<BTreeSet<String>>,
    rejected: AtomicUsize,
    stop: AtomicBool,
}

/// Writes through any replica that responds, and records which writes were acknowledged.
pub struct Load {
    state: Arc<State>,
    task: tokio::task::JoinHandle<()>,
}

impl Load {
    pub async fn start(cluster: &LocalCluster) -> Self {
        let state = Arc::new(State::default());
        let path = cluster.kubeconfig();
        let shared = state.clone();
        let work = async move {
            for n in 0.. {
                if shared.stop.load(Ordering::Relaxed) {
                    return;
                }
                // Zero-padded, so that the names sort in the order of the writes.
                let name = format!("{PREFIX}{n:06}");
                if create(&path, &name).await == Some(201) {
                    shared.acknowledged.lock().unwrap().insert(name);
                } else {
                    shared.rejected.fetch_add(1, Ordering::Relaxed);
                    tokio::time::sleep(BACKOFF).await;
                }
            }
        };
        let load = Self { state, task: spawn(TaskKind::Command, work) };
        load.wait_for_progress().await;
        load
    }

    pub fn acknowledged(&self) -> BTreeSet<String> {
        self.state.acknowledged.lock().unwrap().clone()
    }

    /// Waits until more writes are acknowledged.
    pub async fn wait_for_progress(&self) {
        let written = || self.state.acknowledged.lock().unwrap().len();
        let before = written();
        eventually("more writes are acknowledged", || async {
            (written() >= before + WRITES).then_some(())
        })
        .await;
    }

    /// Stops the writer, checks that no acknowledged write is lost and few were rejected, and
    /// returns the stored names.
    pub async fn end(mut self, cluster: &LocalCluster) -> BTreeSet<String> {
        self.state.stop.store(true, Ordering::Relaxed);
        (&mut self.task).await.unwrap();
        let written = self.acknowledged();
        let stored = names(&cluster.client()).await;
        let lost: Vec<_> = written.difference(&stored).collect();
        assert!(lost.is_empty(), "{lost:?}");
        let rejected = self.state.rejected.load(Ordering::Relaxed);
        let written = written.len();
        assert!(rejected * 10 < written, "{rejected} writes rejected, {written} acknowledged");
        stored
    }
}

/// Creates a ConfigMap, and reads the kubeconfig afresh as a user's command would.
pub async fn create(kubeconfig: &Path, name: &str) -> Option<u16> {
    let client = Client::new(kubeconfig::read(kubeconfig).ok()?).ok()?;
    let body = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
    let mut connection = client.connect().await.ok()?;
    let sent = connection.send("POST", CONFIG_MAPS, Bytes::from(body.to_string()));
    sent.await.ok().map(|response| response.code)
}

/// The names of all ConfigMaps in the `default` namespace.
pub async fn names(client: &Client) -> BTreeSet<String> {
    let list = client.get(CONFIG_MAPS).await.unwrap().json().unwrap();
    let items = list["items"].as_array().unwrap().iter();
    items.map(|item| item["metadata"]["name"].as_str().unwrap().to_owned()).collect()
}

/// The names that the writer created, oldest first.
pub fn written_by_load(names: &BTreeSet<String>) -> Vec<&String> {
    let names = names.iter();
    names.filter(|name| name.starts_with(PREFIX)).collect()
}
