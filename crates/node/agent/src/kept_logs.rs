//! Keeps the last log lines of failed and deleted pods, because the runtime removes the logs
//! together with the containers.
//!
//! Each pod's worker decides what to keep. This module runs the operations of the [`Store`] on a
//! blocking thread, one at a time. Each operation has a timeout, in case the disk hangs.

mod store;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use kontiki_agent_core::node::NodeInfo;
use kontiki_agent_core::node_pressure::disk_levels;
use kontiki_kept_logs::{Filter, KeptLogList, KeptPod};
use tokio::sync::Mutex;

use self::store::Store;

const DIR: &str = "kept-logs";
/// How long an operation may take, including the wait for earlier operations.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which expired logs are removed. Every other operation removes them too, so this
/// only matters while no pods end.
const SWEEP_PERIOD: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub struct KeptLogs {
    node: Arc<NodeInfo>,
    /// `None` until the first operation has read the directory.
    store: Arc<Mutex<Option<Store>>>,
}

impl KeptLogs {
    pub fn new(node: Arc<NodeInfo>) -> Self {
        Self { node, store: Arc::default() }
    }

    /// Whether the logs of this pod should be stored. Returns false if they are already stored or
    /// have expired.
    pub async fn wants(&self, pod: &KeptPod) -> io::Result<bool> {
        let pod = pod.clone();
        self.with_store(move |store, node| Ok(store.wants(&pod, node.now_ms()))).await
    }

    pub async fn add(&self, pod: KeptPod) -> io::Result<()> {
        self.with_store(|store, node| {
            if disk_levels(node, &node.data_dir).iter().any(|level| level.is_low()) {
                let message = "the disk of the data directory is nearly full";
                return Err(io::Error::new(io::ErrorKind::StorageFull, message));
            }
            store.add(pod)
        })
        .await
    }

    pub async fn list(&self, filter: Filter) -> io::Result<KeptLogList> {
        self.with_store(move |store, _| store.list(&filter)).await
    }

    /// Removes old logs until the agent stops.
    pub async fn sweep_periodically(self) {
        loop {
            tokio::time::sleep(SWEEP_PERIOD).await;
            if let Err(error) = self.with_store(|_, _| Ok(())).await {
                tracing::warn!(%error, "failed to remove old logs of deleted pods");
            }
        }
    }

    /// Removes the expired logs, and then runs `work` on a blocking thread.
    async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Store, &NodeInfo) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let node = Arc::clone(&self.node);
        let run = async {
            // The blocking thread keeps the lock even after a timeout, so a hanging disk blocks at
            // most one thread.
            let mut guard = Arc::clone(&self.store).lock_owned().await;
            let done = tokio::task::spawn_blocking(move || {
                let store = guard.get_or_insert_with(|| Store::open(node.data_dir.join(DIR)));
                store.expire(node.now_ms());
                work(store, &node)
            });
            done.await?
        };
        tokio::time::timeout(TIMEOUT, run).await?
    }
}
