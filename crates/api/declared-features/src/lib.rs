//! Decides which features a node must list in `status.declaredFeatures` to run or resize a pod
//! (upstream `component-helpers/nodedeclaredfeatures`).
//!
//! Upstream has two more features: user namespaces on the host's network, and resizes of pod-level
//! resources. Kontiki's API rejects both, so no pod can require them.

use k8s_openapi::api::core::v1::{Container, Node, PodSpec};

/// The node follows restart rules with the action [`RESTART_ALL_ACTION`].
pub const RESTART_ALL_CONTAINERS: &str = "RestartAllContainersOnContainerExits";
/// The node resizes init containers that are not sidecars.
pub const INIT_CONTAINER_RESIZE: &str = "InPlacePodVerticalScalingInitContainers";

/// The action of a restart rule that restarts all containers of the pod.
pub const RESTART_ALL_ACTION: &str = "RestartAllContainers";

/// Whether any container of a pod has a restart rule that restarts all of the pod's containers.
pub fn may_restart_all_containers(spec: &PodSpec) -> bool {
    let containers = spec.init_containers.iter().flatten().chain(&spec.containers);
    let mut rules = containers.flat_map(|it| it.restart_policy_rules.iter().flatten());
    rules.any(|rule| rule.action == RESTART_ALL_ACTION)
}

/// The features that a node needs to run a pod.
pub fn required_to_run(spec: &PodSpec) -> Vec<&'static str> {
    let mut required = Vec::new();
    if may_restart_all_containers(spec) {
        required.push(RESTART_ALL_CONTAINERS);
    }
    required
}

/// The features that a node needs to carry out the resize of a pod.
pub fn required_to_resize(old: &PodSpec, new: &PodSpec) -> Vec<&'static str> {
    let resources = |container: &Container| container.resources.clone().unwrap_or_default();
    let is_resized = |(old, new): (&Container, &Container)| {
        old.restart_policy.as_deref() != Some("Always") && resources(old) != resources(new)
    };
    let mut inits = old.init_containers.iter().flatten().zip(new.init_containers.iter().flatten());
    let mut required = Vec::new();
    if inits.any(is_resized) {
        required.push(INIT_CONTAINER_RESIZE);
    }
    required
}

/// The features that a Node declares. Nodes of earlier releases declare none.
pub fn declared_by(node: &Node) -> &[String] {
    let status = node.status.as_ref();
    status.and_then(|status| status.declared_features.as_deref()).unwrap_or_default()
}

/// The `required` features that are not `declared`.
pub fn missing(required: &[&'static str], declared: &[impl AsRef<str>]) -> Vec<&'static str> {
    let is_declared = |feature: &str| declared.iter().any(|it| it.as_ref() == feature);
    required.iter().copied().filter(|feature| !is_declared(feature)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn with_init_container(container: Value) -> PodSpec {
        serde_json::from_value(json!({"containers": [], "initContainers": [container]})).unwrap()
    }

    #[test]
    fn only_a_rule_that_restarts_all_containers_needs_a_feature() {
        let required = |action: &str| {
            let container = json!({"name": "a", "restartPolicyRules": [{"action": action}]});
            required_to_run(&with_init_container(container))
        };
        assert!(required("Restart").is_empty());
        assert_eq!(required(RESTART_ALL_ACTION), [RESTART_ALL_CONTAINERS]);
    }

    #[test]
    fn resize_of_a_sidecar_needs_no_feature() {
        let required = |policy: Option<&str>, cpu: &str| {
            let spec = |cpu: &str| {
                let resources = json!({"requests": {"cpu": cpu}});
                with_init_container(
                    json!({"name": "a", "restartPolicy": policy, "resources": resources}),
                )
            };
            required_to_resize(&spec("1"), &spec(cpu))
        };
        assert!(required(Some("Always"), "2").is_empty());
        assert!(required(None, "1").is_empty());
        assert_eq!(required(None, "2"), [INIT_CONTAINER_RESIZE]);
    }
}
