//! Decodes a pod from the API, and removes the parts that the node must not act on.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_proto::node::AssignmentChange;

use crate::pod::{SOURCE, limits, static_pod_uid};

/// Says that the node ignores a pod or a part of it. The warning becomes an event.
pub struct PodWarning {
    pub pod: Arc<Pod>,
    pub reason: &'static str,
    pub message: String,
}

/// Returns the pod to run. If the new version cannot be decoded, returns `previous`, so that the
/// pod's containers are not stopped.
pub(super) fn decode(
    change: &AssignmentChange,
    previous: Option<Arc<Pod>>,
    warnings: &mut Vec<PodWarning>,
) -> Option<Arc<Pod>> {
    let mut pod: Pod = match kontiki_base::json::from_slice(&change.object_json) {
        Ok(pod) => pod,
        Err(error) => {
            let mut pod = Pod::default();
            pod.metadata.namespace = Some(change.namespace.clone());
            pod.metadata.name = Some(change.name.clone());
            pod.metadata.uid = Some(change.uid.clone());
            warnings.push(PodWarning {
                pod: Arc::new(pod),
                reason: "FailedDecode",
                message: format!(
                    "The node ignores this version of the pod, because it cannot decode it: {error}"
                ),
            });
            return previous.filter(|pod| pod.metadata.uid.as_ref() == Some(&change.uid));
        }
    };
    // Any user can set this annotation to pose as a static pod, which preempts other pods and is
    // never evicted. Overwrite the annotation, as the kubelet does.
    if static_pod_uid(&pod).is_none()
        && let Some(source) = pod.metadata.annotations.as_mut().and_then(|all| all.get_mut(SOURCE))
    {
        "api".clone_into(source);
    }
    let excess = limits::remove_excess_ephemeral_containers(&mut pod);
    let pod = Arc::new(pod);
    warnings.extend(excess.map(|excess| PodWarning {
        pod: Arc::clone(&pod),
        reason: limits::REASON,
        message: format!("Some ephemeral containers are not started: {excess}"),
    }));
    Some(pod)
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::PODS;
    use serde_json::{Value, json};

    use super::*;
    use crate::cache::ObjectCache;
    use crate::pod::{MIRROR, PodExt as _, is_critical};
    use crate::testing::change;

    fn pod(namespace: &str, uid: &str, annotations: &Value) -> Value {
        let metadata =
            json!({"namespace": namespace, "name": "web", "uid": uid, "annotations": annotations});
        json!({"metadata": metadata, "spec": {"containers": []}})
    }

    fn assign(cache: &ObjectCache, pod: &Value) {
        let field = |name: &str| pod["metadata"][name].as_str().unwrap();
        cache.apply(false, vec![change(PODS, field("namespace"), "web", field("uid"), pod)]);
    }

    #[test]
    fn annotation_does_not_make_a_pod_static() {
        let cache = ObjectCache::default();
        assign(&cache, &pod("red", "u", &json!({SOURCE: "file"})));
        let assigned = &cache.desired_pods()["u"];
        assert!(!is_critical(assigned));
        assert_eq!(cache.api_uid(assigned).as_deref(), Some("u"));
    }

    #[test]
    fn only_its_own_mirror_pod_leads_to_the_containers_of_a_pod() {
        let cache = ObjectCache::default();
        let from_file = serde_json::from_value(pod("system", "static", &json!({SOURCE: "file"})));
        cache.replace_static_pods([("static".to_owned(), Arc::new(from_file.unwrap()))].into());
        assign(&cache, &pod("blue", "neighbour", &json!({})));
        for (namespace, target, expected) in [
            ("system", "static", "static"),
            ("red", "static", "mirror"),
            ("red", "neighbour", "mirror"),
        ] {
            assign(&cache, &pod(namespace, "mirror", &json!({MIRROR: target})));
            assert_eq!(cache.running_uid("mirror"), expected, "{namespace} {target}");
            assign(&cache, &pod(namespace, "replaced", &json!({})));
        }
    }

    #[test]
    fn undecodable_version_is_reported_and_the_previous_one_stays() {
        let cache = ObjectCache::default();
        let mut pod = pod("red", "u", &json!({}));
        assign(&cache, &pod);
        pod["spec"]["containers"] = "none".into();
        let assignment = vec![change(PODS, "red", "web", "u", &pod)];
        for is_complete in [false, true] {
            cache.apply(is_complete, assignment.clone());
            assert!(cache.desired_pods().contains_key("u"));
            let warnings = cache.take_pod_warnings();
            assert_eq!((warnings[0].reason, warnings[0].pod.uid()), ("FailedDecode", "u"));
        }
        assert!(cache.take_pod_warnings().is_empty());
    }
}
