//! Keeps the list of registered CSI drivers, and publishes it in the CSINode object.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::storage::v1::CSIDriver;
use kontiki_agent_core::api_client::{self, ApiClient, Objects as _};
use kontiki_agent_core::kubelet_plugin::{self, PluginInfo, REGISTRATION_TIMEOUT};
use kontiki_agent_core::node::NodeInfo;
use serde_json::json;

use super::CsiDrivers;
use super::messages::Driver;

/// If a CSIDriver does not set `nodeAllocatableUpdatePeriodSeconds`, it is read again at this
/// interval, in case the field is added later.
const NO_UPDATE_PERIOD_S: u64 = 300;

impl CsiDrivers {
    /// Asks a driver for its capabilities and its view of the node, and adds it to the list.
    pub async fn register(&self, info: &PluginInfo) -> Result<(), kubelet_plugin::Error> {
        let driver = Driver::query(info.name.clone(), info.endpoint.clone().into()).await?;
        self.registered.lock().insert(info.name.clone(), Arc::new(driver));
        Ok(())
    }

    /// Removes a driver whose socket is gone.
    pub fn forget(&self, name: &str) {
        self.registered.lock().remove(name);
    }

    /// Asks drivers how many volumes the node can attach now. `due_ms` holds the time of each
    /// driver's next update. Returns whether a limit has changed.
    pub async fn update_limits(
        &self,
        node: &NodeInfo,
        api_client: &ApiClient,
        due_ms: &mut BTreeMap<String, u64>,
    ) -> bool {
        let registered = self.registered.lock().clone();
        let now_ms = node.monotonic_ms();
        due_ms.retain(|name, at_ms| now_ms < *at_ms && registered.contains_key(name));
        for name in std::mem::take(&mut *self.exhausted.lock()) {
            due_ms.remove(&name);
        }
        let mut has_changed = false;
        for (name, driver) in registered {
            if due_ms.contains_key(&name) {
                continue;
            }
            let object = match api_client.find::<CSIDriver>("", &name).await {
                Ok(object) => object,
                Err(error) => {
                    // The next scan tries again.
                    tracing::debug!(%error, driver = name, "failed to read a CSIDriver");
                    continue;
                }
            };
            let period_s = object.and_then(|it| it.spec.node_allocatable_update_period_seconds);
            let wait_s = period_s.map_or(NO_UPDATE_PERIOD_S, i64::unsigned_abs);
            due_ms.insert(name.clone(), now_ms.saturating_add(wait_s.saturating_mul(1000)));
            if period_s.is_none() {
                continue;
            }
            let query = Driver::query(name.clone(), driver.socket.clone());
            let fresh = match tokio::time::timeout(REGISTRATION_TIMEOUT, query).await {
                Ok(Ok(fresh)) => fresh,
                Ok(Err(error)) => {
                    tracing::warn!(
                        %error,
                        driver = name,
                        "failed to get the volume limit from a CSI driver"
                    );
                    continue;
                }
                Err(_) => {
                    tracing::warn!(
                        driver = name,
                        "timed out getting the volume limit from a CSI driver"
                    );
                    continue;
                }
            };
            if fresh.info.max_volumes_per_node != driver.info.max_volumes_per_node {
                self.registered.lock().insert(name, Arc::new(fresh));
                has_changed = true;
            }
        }
        has_changed
    }

    /// Updates the CSINode object, which lists the drivers. `own_uid` is the uid of the Node, which
    /// owns that object.
    pub async fn update_csi_node(
        &self,
        node: &NodeInfo,
        api_client: &ApiClient,
        own_uid: &str,
    ) -> Result<(), api_client::Error> {
        let registered = self.registered.lock().clone();
        let topologies =
            registered.values().filter_map(|driver| driver.info.accessible_topology.clone());
        let labels: BTreeMap<String, String> =
            topologies.flat_map(|topology| topology.segments).collect();
        if !labels.is_empty() {
            // The scheduler uses these labels to find the nodes that can access a volume.
            let object = json!({
                "apiVersion": "v1",
                "kind": "Node",
                "metadata": {"name": node.name, "labels": labels},
            });
            api_client.apply("", "nodes", &node.name, &object).await?;
        }
        let drivers = registered.iter().map(|(name, driver)| {
            let topology = driver.info.accessible_topology.clone().unwrap_or_default();
            let mut entry = json!({
                "name": name,
                "nodeID": driver.info.node_id,
                "topologyKeys": topology.segments.keys().collect::<Vec<_>>(),
            });
            if driver.info.max_volumes_per_node > 0 {
                entry["allocatable"]["count"] = driver.info.max_volumes_per_node.into();
            }
            entry
        });
        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": node.name, "uid": own_uid});
        let object = json!({
            "apiVersion": "storage.k8s.io/v1",
            "kind": "CSINode",
            "metadata": {"name": node.name, "ownerReferences": [owner]},
            "spec": {"drivers": drivers.collect::<Vec<_>>()},
        });
        api_client.apply("storage.k8s.io", "csinodes", &node.name, &object).await
    }
}
