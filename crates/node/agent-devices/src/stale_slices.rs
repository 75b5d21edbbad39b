//! Deletes the node's ResourceSlices when their DRA driver is gone, so that the scheduler stops
//! allocating devices that cannot be prepared.
//!
//! A kubelet deletes all slices of its node whenever it starts, and relies on the drivers to
//! publish them again. The agent instead records which drivers it has seen, so that restarting the
//! agent does not interrupt scheduling.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use kontiki_agent_core::api_client::{self, ApiClient};
use kontiki_agent_core::node::NodeInfo;
use tokio::time::Instant;

use crate::list_file;

/// The name of a file in the data directory. It lists the drivers that may have published slices.
const FILE: &str = "dra-drivers.json";
/// How long a driver may be unreachable before its slices are deleted, for example while its pod is
/// replaced. A kubelet waits equally long.
const GRACE_PERIOD: Duration = Duration::from_secs(30);
const COLLECTION: &str = "/apis/resource.k8s.io/v1/resourceslices";

/// The API server, or a fake in tests.
pub trait SliceApi: Sync {
    fn delete_slices(
        &self,
        field_selector: &str,
    ) -> impl Future<Output = Result<(), api_client::Error>> + Send;
}

impl SliceApi for ApiClient {
    async fn delete_slices(&self, field_selector: &str) -> Result<(), api_client::Error> {
        self.delete_collection(COLLECTION, field_selector).await
    }
}

pub struct StaleSlices {
    node_name: String,
    path: PathBuf,
    /// The drivers that may have slices, each with the time at which it was last reachable.
    last_seen: BTreeMap<String, Instant>,
    /// The driver names that are currently in the file.
    saved: Vec<String>,
}

impl StaleSlices {
    /// Loads the drivers that the agent's previous run recorded. Each gets a full grace period to
    /// register again.
    pub fn load(node: &NodeInfo) -> Self {
        let path = node.data_dir.join(FILE);
        let saved: Vec<String> = list_file::read(&path).unwrap_or_default();
        let last_seen = saved.iter().map(|name| (name.clone(), Instant::now())).collect();
        Self { node_name: node.name.clone(), path, last_seen, saved }
    }

    /// Records which drivers are reachable, and deletes the slices of drivers that have been
    /// unreachable for too long. The next call retries whatever has failed.
    pub async fn update(&mut self, reachable: BTreeSet<String>, api: &impl SliceApi) {
        let now = Instant::now();
        self.last_seen.extend(reachable.into_iter().map(|name| (name, now)));
        let gone = self.last_seen.iter().filter(|(_, seen)| now - **seen >= GRACE_PERIOD);
        let gone: Vec<String> = gone.map(|(name, _)| name.clone()).collect();
        for driver in gone {
            let selector = format!(
                "spec.nodeName={},spec.driver={}",
                escape(&self.node_name),
                escape(&driver)
            );
            match api.delete_slices(&selector).await {
                Ok(()) => {
                    tracing::info!(driver, "deleted the ResourceSlices of a driver that is gone");
                    self.last_seen.remove(&driver);
                }
                Err(api_client::Error::Disconnected) => break,
                Err(error) => {
                    tracing::warn!(driver, %error, "failed to delete the ResourceSlices of a driver that is gone; retrying");
                    break;
                }
            }
        }
        self.save();
    }

    fn save(&mut self) {
        if self.last_seen.keys().eq(&self.saved) {
            return;
        }
        let names: Vec<String> = self.last_seen.keys().cloned().collect();
        match list_file::write(&self.path, names.clone()) {
            Ok(()) => self.saved = names,
            Err(error) => tracing::warn!(%error, "failed to record the DRA drivers; retrying"),
        }
    }
}

/// Escapes a value of a field selector.
fn escape(value: &str) -> String {
    value.replace('\\', r"\\").replace(',', r"\,").replace('=', r"\=")
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use tokio::time::advance;

    use super::*;
    use crate::testing::{TempDir, agent_in};

    /// Records the selectors of deletions.
    #[derive(Default)]
    struct Api(Mutex<Vec<String>>);

    impl SliceApi for Api {
        async fn delete_slices(&self, field_selector: &str) -> Result<(), api_client::Error> {
            self.0.lock().push(field_selector.to_owned());
            Ok(())
        }
    }

    fn names(drivers: &[&str]) -> BTreeSet<String> {
        drivers.iter().map(|name| (*name).to_owned()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn slices_outlast_a_restart_of_their_driver_but_not_its_removal() {
        let dir = TempDir::new();
        let node = agent_in(Some(dir.clone())).node;
        let api = Api::default();
        let mut slices = StaleSlices::load(&node);
        slices.update(names(&["gpu", "nic,a=b"]), &api).await;
        advance(GRACE_PERIOD / 2).await;
        slices.update(names(&[]), &api).await;
        assert!(api.0.lock().is_empty());

        advance(GRACE_PERIOD / 2).await;
        slices.update(names(&["gpu"]), &api).await;
        slices.update(names(&["gpu"]), &api).await;
        let selector = format!(r"spec.nodeName={},spec.driver=nic\,a\=b", node.name);
        assert_eq!(*api.0.lock(), [selector]);
    }

    #[tokio::test(start_paused = true)]
    async fn slices_are_deleted_after_an_outage_of_the_agent_and_of_the_servers() {
        let dir = TempDir::new();
        let node = agent_in(Some(dir.clone())).node;
        let api = Api::default();
        StaleSlices::load(&node).update(names(&["gpu"]), &api).await;
        advance(GRACE_PERIOD).await;

        let mut slices = StaleSlices::load(&node);
        slices.update(names(&[]), &api).await;
        assert!(api.0.lock().is_empty(), "the driver may still register");
        advance(GRACE_PERIOD).await;
        let disconnected = ApiClient::default();
        slices.update(names(&[]), &disconnected).await;
        slices.update(names(&[]), &api).await;
        assert_eq!(*api.0.lock(), [format!("spec.nodeName={},spec.driver=gpu", node.name)]);
        assert!(StaleSlices::load(&node).last_seen.is_empty());
    }
}
