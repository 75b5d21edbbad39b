//! Decides which of the objects that a release deletes must keep serving until their successors are
//! ready, as when a service gets a new name.

use kontiki_client::json::text;
use serde_json::Value;

const NAME: &str = "app.kubernetes.io/name";

/// Whether a workload starts its new pods before it stops the old ones. The pods of such a workload
/// can also run beside those of its successor, because they need no port or volume for themselves.
pub(super) fn starts_first(object: &Value) -> bool {
    let limit = &object["spec"]["strategy"]["rollingUpdate"]["maxUnavailable"];
    object["kind"] == "Deployment" && *limit == 0
}

/// Returns the position of `object` in the order of deletion if it is deleted last, and `None` if
/// it is deleted before the successors start. `deleted` are all objects that the release deletes.
///
/// An Ingress goes first, so that no request is sent to pods that are stopping. A Service with node
/// ports or a load balancer cannot stay, because the successor may need the same ports.
pub fn late_deletion_rank(object: &Value, deleted: &[&Value]) -> Option<u8> {
    let service = &object["metadata"]["labels"][NAME];
    let mut serving = deleted.iter().filter(|it| starts_first(it)).peekable();
    let is_any_serving = serving.peek().is_some();
    let is_of_serving =
        !service.is_null() && serving.any(|it| it["metadata"]["labels"][NAME] == *service);
    let has_ports = matches!(text(&object["spec"]["type"]), "NodePort" | "LoadBalancer");
    match text(&object["kind"]) {
        "Ingress" if is_of_serving => Some(0),
        "Deployment" if starts_first(object) => Some(1),
        "Service" | "PodDisruptionBudget" | "NetworkPolicy" if is_of_serving && !has_ports => {
            Some(2)
        }
        "ConfigMap" | "Secret" if is_any_serving => Some(2),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_service_that_can_overlap_with_its_successor_is_deleted_last() {
        let object = |kind: &str, service: &str, spec: Value| json!({"kind": kind, "metadata": {"labels": {NAME: service}}, "spec": spec});
        let rolling = json!({"strategy": {"rollingUpdate": {"maxUnavailable": 0}}});
        let objects = [
            object("Ingress", "web", json!({})),
            object("Deployment", "web", rolling),
            object("Service", "web", json!({"type": "ClusterIP"})),
            object("Service", "web", json!({"type": "LoadBalancer"})),
            object("Deployment", "db", json!({"strategy": {"type": "Recreate"}})),
            object("Service", "db", json!({})),
        ];
        let deleted = Vec::from_iter(&objects);
        let ranks = Vec::from_iter(objects.iter().map(|it| late_deletion_rank(it, &deleted)));
        assert_eq!(ranks, [Some(0), Some(1), Some(2), None, None, None]);
    }
}
