//! Keeps an agent that implements Kubernetes 1.35 from starting a pod without the certificates that
//! its volumes ask for.
//!
//! Such an agent silently skips the sources `clusterTrustBundle` and `podCertificate`. The
//! dispatcher replaces them with a reference to a ConfigMap that cannot exist, so the pod waits
//! until the agent is upgraded, and the pod's events say why.

use bytes::Bytes;
use kontiki_apimachinery::json::{child_mut, items_mut, object_mut};
use kontiki_apimachinery::version::is_agent_of_1_35;
use kontiki_base::resources::PODS;
use kontiki_internal_proto::node::Hello;
use kontiki_proto::node::AssignmentChange;
use serde_json::{Value, json};

const SOURCES: [&str; 2] = ["clusterTrustBundle", "podCertificate"];

pub(crate) fn is_old(hello: &Hello) -> bool {
    let node: Value = serde_json::from_slice(&hello.node_json).unwrap_or_default();
    node["status"]["nodeInfo"]["kubeletVersion"].as_str().is_some_and(is_agent_of_1_35)
}

pub(crate) fn hold_back(changes: &mut [AssignmentChange]) {
    for change in changes.iter_mut().filter(|change| change.resource == PODS.as_str()) {
        if let Some(json) = replace_certificate_sources(&change.object_json) {
            change.object_json = json;
        }
    }
}

/// The pod with its certificate sources replaced; `None` if it needs no change. A running pod is
/// not changed: it has started without these files, and its tokens must stay fresh.
fn replace_certificate_sources(json: &[u8]) -> Option<Bytes> {
    let mut pod: Value = serde_json::from_slice(json).ok()?;
    if pod["status"]["phase"] != "Pending" {
        return None;
    }
    let volumes = items_mut(child_mut(object_mut(&mut pod), "spec")?, "volumes");
    let projected = volumes.filter_map(|volume| child_mut(volume, "projected"));
    let mut has_changed = false;
    for source in projected.flat_map(|it| items_mut(it, "sources")) {
        if let Some(kind) = SOURCES.into_iter().find(|kind| source.remove(*kind).is_some()) {
            let name = format!("(upgrade the agent of this node: it cannot mount a {kind})");
            source.insert("configMap".to_owned(), json!({"name": name}));
            has_changed = true;
        }
    }
    has_changed.then(|| pod.to_string().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_pods_with_certificates_are_held_back() {
        let pod = |phase: &str, source: &Value| {
            let volumes = json!([{"name": "v", "projected": {"sources": [source]}}]);
            json!({"spec": {"volumes": volumes}, "status": {"phase": phase}}).to_string()
        };
        let certificate = json!({"podCertificate": {"keyPath": "key"}});
        let missing = json!({"configMap": {"name": "(upgrade the agent of this node: it cannot mount a podCertificate)"}});
        assert_eq!(
            replace_certificate_sources(pod("Pending", &certificate).as_bytes()),
            Some(pod("Pending", &missing).into())
        );
        assert_eq!(replace_certificate_sources(pod("Running", &certificate).as_bytes()), None);
        assert_eq!(
            replace_certificate_sources(
                pod("Pending", &json!({"secret": {"name": "s"}})).as_bytes()
            ),
            None
        );
    }
}
