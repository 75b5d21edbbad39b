//! Reads what other nodes announce about their end of the pod network.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Node;
use kontiki_apimachinery::meta::POD_NETWORK_ANNOTATION;
use kontiki_network::Announcement;
use parking_lot::Mutex;

/// The most announcements that are remembered, far more than a cluster has nodes. The map is
/// cleared at this size, which drops the entries of deleted nodes.
const MAX_REMEMBERED: usize = 50_000;

/// The last announcement of each node, by name. Replicas that predate announcements send nodes
/// without any annotations, and a failover to one of them during an upgrade must not change the
/// paths.
#[derive(Default)]
pub struct Announcements(Mutex<BTreeMap<String, Announcement>>);

impl Announcements {
    pub fn of(&self, node: &Node) -> Option<Announcement> {
        let name = node.metadata.name.as_ref()?;
        let mut known = self.0.lock();
        let Some(annotations) = &node.metadata.annotations else {
            return known.get(name).copied();
        };
        let Some(text) = annotations.get(POD_NETWORK_ANNOTATION) else {
            known.remove(name);
            return None;
        };
        match text.parse() {
            Ok(announcement) => {
                if known.len() >= MAX_REMEMBERED {
                    known.clear();
                }
                known.insert(name.clone(), announcement);
            }
            Err(error) => {
                tracing::warn!(%error, node = name, "ignoring an invalid annotation {POD_NETWORK_ANNOTATION}");
            }
        }
        known.get(name).copied()
    }
}

#[cfg(test)]
mod tests {
    use kontiki_network::Backend;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_a_replica_that_knows_announcements_can_withdraw_one() {
        let announcements = Announcements::default();
        let backend = |annotations: Value| {
            let node = json!({"metadata": {"name": "n1", "annotations": annotations}});
            let found = announcements.of(&serde_json::from_value(node).unwrap());
            found.map(|it| it.backend)
        };
        let encrypted = Some(Backend::WireGuard);
        assert_eq!(backend(Value::Null), None);
        assert_eq!(
            backend(json!({POD_NETWORK_ANNOTATION: r#"{"backend":"wireguard"}"#})),
            encrypted
        );
        assert_eq!(backend(Value::Null), encrypted);
        assert_eq!(backend(json!({POD_NETWORK_ANNOTATION: "{"})), encrypted);
        assert_eq!(backend(json!({})), None);
        assert_eq!(backend(Value::Null), None);
    }
}
