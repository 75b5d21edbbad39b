//! Adds the time of a node's last heartbeat, which is only kept in memory, to the Node that a
//! client gets.

use std::sync::Arc;

use kontiki_apimachinery::time;
use kontiki_base::resources;
use kontiki_registry::render;
use kontiki_state::Object;
use serde_json::Value;

use crate::server::ApiServer;

impl ApiServer {
    /// Updates `lastHeartbeatTime` in the conditions of a Node. Other objects are returned
    /// unchanged.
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
            let stored_ms = condition["lastHeartbeatTime"].as_str().and_then(time::parse);
            if stored_ms.is_some_and(|stored_ms| stored_ms < heartbeat_ms) {
                condition["lastHeartbeatTime"] = time::rfc3339(heartbeat_ms).into();
            }
        }
        render(object.key.clone(), object.header.clone(), value, object.revision, object.created)
    }

    pub(super) fn heartbeat_ms(&self, node: &str) -> Option<u64> {
        self.options().liveness.last_heartbeat_unix_ms(node)
    }
}
