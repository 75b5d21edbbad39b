//! Node data that is only kept in memory and added to responses: heartbeat times, and the Lease that a kubelet would renew.
//!
//! Lists include the leases on their last page, and watches only show stored objects. Only the leader and the replica that has
//! a node's session know the time of its last heartbeat.

use std::sync::Arc;

use kontiki_apimachinery::time;
use kontiki_base::resources;
use kontiki_base::status::Status;
use kontiki_registry::render;
use kontiki_state::{Header, Key, Object};
use serde_json::{Value, json};

use crate::request::selection::Selection;
use crate::request::{ListOptions, Page, Target};
use crate::server::ApiServer;

const NAMESPACE: &str = "kube-node-lease";
/// The kubelet's default lease duration.
const LEASE_SECONDS: u32 = 40;

impl ApiServer {
    /// Synthesizes the Lease of a node that does not renew one itself.
    pub(crate) fn node_lease(&self, target: &Target) -> Option<Arc<Object>> {
        if target.kind.resource() != resources::LEASES || target.namespace != NAMESPACE {
            return None;
        }
        let node = self
            .store()
            .snapshot()
            .find(resources::NODES, "", &target.name)?;
        let mut spec =
            json!({"holderIdentity": target.name, "leaseDurationSeconds": LEASE_SECONDS});
        if let Some(heartbeat_ms) = self.heartbeat_ms(&target.name) {
            spec["renewTime"] = time::rfc3339_micro(heartbeat_ms).into();
        }
        let value = json!({
            "apiVersion": target.kind.api_version(),
            "kind": target.kind.kind(),
            "metadata": {
                "name": target.name,
                "namespace": NAMESPACE,
                "uid": &*node.header.uid,
                "creationTimestamp": node.value()["metadata"]["creationTimestamp"],
                "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": target.name,
                    "uid": &*node.header.uid}],
            },
            "spec": spec,
        });
        let key = Key::new(resources::LEASES, NAMESPACE, target.name.as_str());
        let header = Header {
            uid: Arc::clone(&node.header.uid),
            ..Header::default()
        };
        Some(render(key, header, value, node.revision, node.created))
    }

    /// Adds the synthesized leases to the last page of a list of Leases.
    pub(crate) fn with_node_leases(
        &self,
        target: &Target,
        options: &ListOptions,
        mut page: Page,
    ) -> Result<Page, Status> {
        let is_here = target.kind.resource() == resources::LEASES
            && matches!(target.namespace.as_str(), "" | NAMESPACE);
        if !is_here || !page.continue_.is_empty() {
            return Ok(page);
        }
        let selection = Selection::for_list(target, options)?;
        let snapshot = self.store().snapshot();
        let nodes = snapshot.list(resources::NODES, None, None).filter(|node| {
            let stored = snapshot.find(resources::LEASES, NAMESPACE, &node.key.name);
            stored.is_none()
        });
        let leases = nodes.filter_map(|node| {
            self.node_lease(&Target {
                namespace: NAMESPACE.to_owned(),
                name: node.key.name.to_string(),
                ..target.clone()
            })
        });
        let mut items: Vec<_> = page.items.iter_lazy().collect();
        items.extend(leases.filter(|lease| selection.matches(lease)));
        items.sort_by(|a, b| a.key.cmp(&b.key));
        page.items = items.into();
        Ok(page)
    }

    /// Updates `lastHeartbeatTime` in the conditions of a Node. Other objects are returned unchanged.
    pub(crate) fn with_heartbeat(&self, object: Arc<Object>) -> Arc<Object> {
        if object.key.resource != resources::NODES {
            return object;
        }
        let Some(heartbeat_ms) = self.heartbeat_ms(&object.key.name) else {
            return object;
        };
        let mut value = object.value();
        let conditions = value.pointer_mut("/status/conditions");
        let Some(conditions) = conditions.and_then(Value::as_array_mut) else {
            return object;
        };
        for condition in conditions {
            let stored_ms = condition["lastHeartbeatTime"]
                .as_str()
                .and_then(time::parse);
            if stored_ms.is_some_and(|stored_ms| stored_ms < heartbeat_ms) {
                condition["lastHeartbeatTime"] = time::rfc3339(heartbeat_ms).into();
            }
        }
        render(
            object.key.clone(),
            object.header.clone(),
            value,
            object.revision,
            object.created,
        )
    }

    fn heartbeat_ms(&self, node: &str) -> Option<u64> {
        self.options().liveness.last_heartbeat_unix_ms(node)
    }
}
