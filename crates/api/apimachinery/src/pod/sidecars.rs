//! Which containers run as long as their pod: regular containers and restartable init containers.

use k8s_openapi::api::core::v1::{Container, ContainerPort, PodSpec};

/// Whether an init container continues to run next to the regular containers.
pub fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

/// The containers that run as long as their pod.
pub fn long_running_containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    let init = spec.init_containers.iter().flatten();
    let sidecars = init.filter(|container| is_sidecar(container));
    spec.containers.iter().chain(sidecars)
}

/// The ports of containers that run as long as the pod. Others cannot be reached by services.
pub fn long_running_ports(spec: &PodSpec) -> impl Iterator<Item = &ContainerPort> {
    long_running_containers(spec).flat_map(|container| container.ports.iter().flatten())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_sidecars_among_init_containers_expose_ports() {
        let container = |name: &str, port: i32, policy: Value| json!({"name": name, "restartPolicy": policy, "ports": [{"containerPort": port}]});
        let spec = json!({
            "containers": [container("web", 80, Value::Null)],
            "initContainers": [container("setup", 81, Value::Null), container("proxy", 82, "Always".into())],
        });
        let spec: PodSpec = serde_json::from_value(spec).unwrap();
        let ports: Vec<i32> = long_running_ports(&spec).map(|port| port.container_port).collect();
        assert_eq!(ports, [80, 82]);
    }
}
