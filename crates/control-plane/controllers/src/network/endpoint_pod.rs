//! The parts of a pod that its endpoints are built from. A whole pod takes several times as long
//! to decode, and many times the memory.

use std::sync::Arc;

use k8s_openapi::api::core::v1::ObjectReference;
use kontiki_apimachinery::pod::restart::CONTAINERS_STOPPED;
use serde::Deserialize;

use crate::framework::pods::header_node_name;
use crate::framework::prelude::*;

/// A pod behind a Service.
pub struct EndpointPod {
    pub object: Arc<Object>,
    summary: Arc<Summary>,
}

struct Summary {
    is_ready: bool,
    is_stopped: bool,
    ips: Box<[String]>,
    hostname: Option<String>,
    subdomain: Option<String>,
    /// The named ports of the containers that run as long as the pod.
    ports: Box<[PortParts]>,
}

#[derive(Deserialize)]
struct Parts {
    spec: Option<SpecParts>,
    status: Option<StatusParts>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SpecParts {
    containers: Option<Vec<ContainerParts>>,
    hostname: Option<String>,
    init_containers: Option<Vec<ContainerParts>>,
    subdomain: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ContainerParts {
    ports: Option<Vec<PortParts>>,
    restart_policy: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PortParts {
    container_port: Option<i32>,
    name: Option<String>,
    protocol: Option<String>,
}

#[derive(Default, Deserialize)]
struct StatusParts {
    conditions: Option<Vec<ConditionParts>>,
    #[serde(rename = "podIP")]
    pod_ip: Option<String>,
    #[serde(rename = "podIPs")]
    pod_ips: Option<Vec<IpParts>>,
}

#[derive(Deserialize)]
struct ConditionParts {
    reason: Option<String>,
    status: Option<String>,
    #[serde(rename = "type")]
    type_: Option<String>,
}

#[derive(Deserialize)]
struct IpParts {
    ip: Option<String>,
}

impl From<Parts> for Summary {
    fn from(parts: Parts) -> Self {
        let spec = parts.spec.unwrap_or_default();
        let status = parts.status.unwrap_or_default();
        let mut conditions = status.conditions.into_iter().flatten();
        let ready = conditions.find(|it| it.type_.as_deref() == Some("Ready"));
        let listed = status.pod_ips.into_iter().flatten().filter_map(|it| it.ip);
        let init = spec.init_containers.into_iter().flatten();
        let sidecars = init.filter(|it| it.restart_policy.as_deref() == Some("Always"));
        Self {
            is_stopped: ready.as_ref().and_then(|it| it.reason.as_deref())
                == Some(CONTAINERS_STOPPED),
            is_ready: ready.is_some_and(|it| it.status.as_deref() == Some("True")),
            ips: listed.chain(status.pod_ip).filter(|ip| !ip.is_empty()).collect(),
            hostname: spec.hostname,
            subdomain: spec.subdomain,
            ports: spec
                .containers
                .into_iter()
                .flatten()
                .chain(sidecars)
                .flat_map(|container| container.ports.into_iter().flatten())
                .filter(|port| port.name.is_some())
                .collect(),
        }
    }
}

impl EndpointPod {
    pub fn decode(object: Arc<Object>) -> Result<Self, Error> {
        let summary = object.project(|pod| {
            kontiki_base::json::from_slice::<Parts>(&pod.bytes())
                .map(Summary::from)
                .map_err(|error| Error::Undecodable(format!("{pod:?}: {error}")))
        })?;
        Ok(Self { object, summary })
    }

    pub fn is_ready(&self) -> bool {
        self.summary.is_ready
    }

    /// Whether all of the pod's containers wait for a user to start them.
    pub fn is_stopped(&self) -> bool {
        self.summary.is_stopped
    }

    pub fn has_ip(&self) -> bool {
        !self.summary.ips.is_empty()
    }

    /// The pod's address of a family.
    pub fn ip(&self, v6: bool) -> Option<&str> {
        self.summary.ips.iter().map(String::as_str).find(|ip| ip.contains(':') == v6)
    }

    pub fn node_name(&self) -> Option<String> {
        header_node_name(&self.object).map(str::to_owned)
    }

    /// The pod's hostname, if its `subdomain` is the name of this Service.
    pub fn hostname_in(&self, service: &str) -> Option<String> {
        let is_below = self.summary.subdomain.as_deref() == Some(service);
        let hostname = self.summary.hostname.as_ref();
        hostname.filter(|name| is_below && !name.is_empty()).cloned()
    }

    /// The number of a named port.
    pub fn port(&self, name: &str, protocol: &str) -> Option<i32> {
        let found = self.summary.ports.iter().find(|port| {
            port.name.as_deref() == Some(name)
                && port.protocol.as_deref().unwrap_or("TCP") == protocol
        });
        found.map(|port| port.container_port.unwrap_or(0))
    }

    pub fn reference(&self) -> ObjectReference {
        ObjectReference {
            kind: Some("Pod".into()),
            namespace: Some(self.object.key.namespace.to_string()),
            name: Some(self.object.key.name.to_string()),
            uid: Some(self.object.header.uid.to_string()),
            ..ObjectReference::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use kontiki_base::resources::PODS;
    use kontiki_state::{Header, Key};
    use serde_json::{Value, json};

    use super::*;

    fn decode(pod: &Value) -> Result<EndpointPod, Error> {
        let key = Key::new(PODS, "default", "web");
        let object = Object::new(key, 1, 1, Header::default(), pod.to_string().into());
        EndpointPod::decode(Arc::new(object))
    }

    #[test]
    fn addresses_readiness_hostname_and_ports_are_read() {
        let ports = |name: &str, number: i32| json!([{"name": name, "containerPort": number}]);
        let pod = decode(&json!({
            "spec": {
                "hostname": "web-0", "subdomain": "web",
                "containers": [{"ports": ports("http", 80)}],
                "initContainers": [
                    {"ports": ports("setup", 81)},
                    {"ports": ports("proxy", 82), "restartPolicy": "Always"},
                ],
            },
            "status": {
                "conditions": [{"type": "Initialized", "status": "False"}, {"type": "Ready", "status": "True"}],
                "podIP": "10.0.0.1", "podIPs": [{"ip": "10.0.0.1"}, {"ip": "fd00::1"}],
            },
        }))
        .unwrap();
        assert!(pod.is_ready());
        assert_eq!([pod.ip(false), pod.ip(true)], [Some("10.0.0.1"), Some("fd00::1")]);
        assert_eq!(pod.hostname_in("web").as_deref(), Some("web-0"));
        assert_eq!(pod.hostname_in("other"), None);
        let numbers = ["http", "setup", "proxy"].map(|name| pod.port(name, "TCP"));
        assert_eq!(numbers, [Some(80), None, Some(82)]);
        assert_eq!(pod.port("http", "UDP"), None);
    }

    #[test]
    fn stopped_pod_differs_from_an_unready_one() {
        for (reason, expected) in [(CONTAINERS_STOPPED, true), ("ContainersNotReady", false)] {
            let ready = json!({"type": "Ready", "status": "False", "reason": reason});
            let pod = decode(&json!({"status": {"conditions": [ready]}})).unwrap();
            assert_eq!(pod.is_stopped(), expected);
        }
    }

    #[test]
    fn missing_fields_are_tolerated_and_malformed_ones_are_not() {
        let pod = decode(&json!({})).unwrap();
        assert!(!pod.is_ready() && !pod.has_ip());
        assert!(decode(&json!({"status": {"conditions": "odd"}})).is_err());
    }
}
