//! The downward API: a pod's fields and a container's resources as text.

use k8s_openapi::api::core::v1::{Container, Pod, ResourceFieldSelector};
use kontiki_apimachinery::quantity::{cpu_milli, memory_bytes};

use crate::node::NodeInfo;
use crate::pod::{PodExt as _, entries};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodAddresses {
    /// The pod's address, empty before it has one.
    pub pod_ip: String,
    pub host_ip: String,
    /// Empty if the pod has no IPv6 address.
    pub pod_ipv6: String,
    /// Empty if the node has no IPv6 address.
    pub host_ipv6: String,
}

impl PodAddresses {
    pub fn pod_ips(&self) -> impl Iterator<Item = &String> {
        [&self.pod_ip, &self.pod_ipv6]
            .into_iter()
            .filter(|ip| !ip.is_empty())
    }

    pub fn host_ips(&self) -> impl Iterator<Item = &String> {
        [&self.host_ip, &self.host_ipv6]
            .into_iter()
            .filter(|ip| !ip.is_empty())
    }
}

pub fn field(pod: &Pod, addresses: &PodAddresses, path: &str) -> Result<String, String> {
    let meta = &pod.metadata;
    if let Some((map, key)) = subscript(path) {
        let map = match map {
            "metadata.labels" => meta.labels.as_ref(),
            "metadata.annotations" => meta.annotations.as_ref(),
            _ => return Err(format!("invalid subscript in field path {path:?}")),
        };
        return Ok(map
            .and_then(|map| map.get(key))
            .cloned()
            .unwrap_or_default());
    }
    Ok(match path {
        "metadata.name" => pod.name().to_owned(),
        "metadata.namespace" => pod.namespace().to_owned(),
        "metadata.uid" => pod.uid().to_owned(),
        "metadata.labels" => lines(entries(meta.labels.as_ref())),
        "metadata.annotations" => lines(entries(meta.annotations.as_ref())),
        "spec.nodeName" => pod.spec().node_name.clone().unwrap_or_default(),
        "spec.serviceAccountName" => pod.spec().service_account_name.clone().unwrap_or_default(),
        "status.hostIP" => addresses.host_ip.clone(),
        "status.hostIPs" => joined(addresses.host_ips()),
        "status.podIP" => addresses.pod_ip.clone(),
        "status.podIPs" => joined(addresses.pod_ips()),
        _ => return Err(format!("unsupported fieldPath: {path}")),
    })
}

fn joined<'a>(ips: impl Iterator<Item = &'a String>) -> String {
    let ips: Vec<&str> = ips.map(String::as_str).collect();
    ips.join(",")
}

/// Splits `metadata.labels['app']` into the map and the key.
fn subscript(path: &str) -> Option<(&str, &str)> {
    let (map, key) = path.strip_suffix("']")?.split_once("['")?;
    Some((map, key))
}

/// Formats a map as the `key="value"` lines of a downward API file.
fn lines<'a>(map: impl Iterator<Item = (&'a String, &'a String)>) -> String {
    map.map(|(key, value)| format!("{key}={value:?}"))
        .collect::<Vec<_>>()
        .join("\n")
}

/// The value of a `resourceFieldRef`, divided and rounded up. Limits default to the node's allocatable resources.
pub fn resource(
    node: &NodeInfo,
    container: &Container,
    selector: &ResourceFieldSelector,
) -> Result<String, String> {
    let resources = container.resources.clone().unwrap_or_default();
    let (kind, name) = selector.resource.split_once('.').unwrap_or(("", ""));
    let from = match kind {
        "limits" => resources.limits,
        "requests" => resources.requests,
        _ => {
            let resource = &selector.resource;
            return Err(format!("unsupported container resource : {resource}"));
        }
    };
    let text = from
        .and_then(|map| map.get(name).cloned())
        .map(|quantity| quantity.0);
    let allocatable = &node.allocatable;
    let to_error = |error: kontiki_apimachinery::quantity::Error| error.to_string();
    let is_limit = kind == "limits";
    let amount = match (name, text) {
        ("cpu", Some(text)) => cpu_milli(&text).map_err(to_error)?,
        ("cpu", None) if is_limit => i128::from(allocatable.cpu_milli),
        (_, Some(text)) => memory_bytes(&text).map_err(to_error)? * 1000,
        ("memory", None) if is_limit => i128::from(allocatable.memory_bytes) * 1000,
        ("ephemeral-storage", None) if is_limit => {
            i128::from(allocatable.ephemeral_storage_bytes) * 1000
        }
        _ => 0,
    };
    let divisor = match selector.divisor.as_ref().map(|divisor| divisor.0.as_str()) {
        None | Some("" | "0") => 1000,
        Some(text) => cpu_milli(text).map_err(to_error)?.max(1),
    };
    Ok(((amount + divisor - 1) / divisor).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolves_field_paths() {
        let pod: Pod = serde_json::from_value(serde_json::json!({
            "metadata": { "name": "p", "namespace": "d", "labels": { "app": "web", "v": "1" } },
            "spec": { "nodeName": "n1", "containers": [] },
        }))
        .unwrap();
        let addresses = PodAddresses {
            pod_ip: "10.1.1.1".into(),
            host_ip: "192.0.2.1".into(),
            pod_ipv6: "fd00::2".into(),
            ..PodAddresses::default()
        };
        let get = |path| field(&pod, &addresses, path);
        assert_eq!(get("status.podIP").unwrap(), "10.1.1.1");
        assert_eq!(get("status.podIPs").unwrap(), "10.1.1.1,fd00::2");
        assert_eq!(get("status.hostIPs").unwrap(), "192.0.2.1");
        assert_eq!(get("metadata.labels['app']").unwrap(), "web");
        assert_eq!(get("metadata.labels").unwrap(), "app=\"web\"\nv=\"1\"");
        assert_eq!(get("status.podIP").unwrap(), "10.1.1.1");
        assert_eq!(get("metadata.annotations['x']").unwrap(), "");
        assert!(get("spec.nonsense").is_err());
    }

    #[test]
    fn missing_limits_default_to_node_allocatable() {
        let mut node = crate::testing::default_node_info();
        node.allocatable.cpu_milli = 1500;
        node.allocatable.memory_bytes = 512 << 20;
        let value = |resource: &str, divisor: &str| {
            let selector = serde_json::json!({"resource": resource, "divisor": divisor});
            let selector = serde_json::from_value(selector).unwrap();
            super::resource(&node, &Container::default(), &selector).unwrap()
        };
        assert_eq!(value("limits.cpu", "1m"), "1500");
        assert_eq!(value("limits.memory", "1Mi"), "512");
        assert_eq!(value("requests.cpu", "1m"), "0");
    }
}
