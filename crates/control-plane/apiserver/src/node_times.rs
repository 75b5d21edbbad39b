//! Node data that is only kept in memory and added to responses: heartbeat times, and the Lease that a kubelet would renew.
//!
//! Lists have the leases on their last page; watches show what is stored. Only the leader and the replica that has a
//! node's session tell its time.

use std::sync::Arc;

use kontiki_apimachinery::time;
use kontiki_base::status::Status;
use kontiki_registry::render;
use kontiki_state::{Header, Key, Object};
use serde_json::{Value, json};

use crate::options::{ListOptions, Page, Target};
use crate::selection::Selection;
use crate::server::ApiServer;

const LEASES: &str = "leases.coordination.k8s.io";
const NAMESPACE: &str = "kube-node-lease";
/// What a kubelet puts down.
const LEASE_SECONDS: u32 = 40;

impl ApiServer {
    /// The Lease of a node that renews none itself.
    pub(crate) fn node_lease(&self, target: &Target) -> Option<Arc<Object>> {
        if &**target.kind.resource() != LEASES || target.namespace != NAMESPACE {
            return None;
        }
        let node = self.store().snapshot().find("nodes", "", &target.name)?;
        let mut spec =
            json!({"holderIdentity": target.name, "leaseDurationSeconds": LEASE_SECONDS});
        if let Some(heard_ms) = self.heard_ms(&target.name) {
            spec["renewTime"] = time::rfc3339_micro(heard_ms).into();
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
        let key = Key::new(LEASES, NAMESPACE, target.name.as_str());
        let header = Header {
            uid: Arc::clone(&node.header.uid),
            ..Header::default()
        };
        Some(render(key, header, value, node.revision, node.created))
    }

    /// The last page of a list of Leases, with those of nodes that renew none themselves.
    pub(crate) fn with_node_leases(
        &self,
        target: &Target,
        options: &ListOptions,
        mut page: Page,
    ) -> Result<Page, Status> {
        let is_here = &**target.kind.resource() == LEASES
            && matches!(target.namespace.as_str(), "" | NAMESPACE);
        if !is_here || !page.continue_.is_empty() {
            return Ok(page);
        }
        let selection = Selection::parse(
            target,
            options.label_selector.as_deref(),
            options.field_selector.as_deref(),
        )?;
        let snapshot = self.store().snapshot();
        let nodes = snapshot.list("nodes", None, None).filter(|node| {
            let stored = snapshot.find(LEASES, NAMESPACE, &node.key.name);
            stored.is_none()
        });
        let leases = nodes.filter_map(|node| {
            self.node_lease(&Target {
                namespace: NAMESPACE.to_owned(),
                name: node.key.name.to_string(),
                ..target.clone()
            })
        });
        let mut items: Vec<_> = page.items.walk().collect();
        items.extend(leases.filter(|lease| selection.matches(lease)));
        items.sort_by(|a, b| a.key.cmp(&b.key));
        page.items = items.into();
        Ok(page)
    }

    /// A node with when it was last heard of; everything else as it is stored.
    pub(crate) fn with_heartbeat(&self, object: Arc<Object>) -> Arc<Object> {
        if &*object.key.resource != "nodes" {
            return object;
        }
        let Some(heard_ms) = self.heard_ms(&object.key.name) else {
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
            if stored_ms.is_some_and(|stored_ms| stored_ms < heard_ms) {
                condition["lastHeartbeatTime"] = time::rfc3339(heard_ms).into();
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

    fn heard_ms(&self, node: &str) -> Option<u64> {
        self.options().liveness.last_heartbeat_unix_ms(node)
    }
}
