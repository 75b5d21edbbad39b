//! The fields of Services and Nodes that are sent to nodes.

use std::convert::Infallible;

use bytes::Bytes;
use kontiki_apimachinery::meta::{AUTHORITIES_ANNOTATION, PROXY_NAME_LABEL};
use kontiki_base::resources::{NODES, SERVICES};
use kontiki_pod_options::NETWORKS_ANNOTATION;
use kontiki_state::Object;
use serde_json::{Map, Value, json};

use crate::assignment::probed;

/// The annotations of a Service that nodes read.
const SERVICE_ANNOTATIONS: [&str; 2] = [AUTHORITIES_ANNOTATION, NETWORKS_ANNOTATION];
/// The fields of a Service's spec that nodes read, each with the value that they assume if it is
/// missing.
const SPEC_FIELDS: [(&str, Option<&str>); 11] = [
    ("clusterIP", None),
    ("clusterIPs", None),
    ("externalIPs", None),
    ("externalName", None),
    ("externalTrafficPolicy", Some("Cluster")),
    ("healthCheckNodePort", None),
    ("internalTrafficPolicy", Some("Cluster")),
    ("loadBalancerSourceRanges", None),
    ("sessionAffinity", Some("None")),
    ("sessionAffinityConfig", None),
    ("type", Some("ClusterIP")),
];
const PORT_FIELDS: [(&str, Option<&str>); 5] = [
    ("appProtocol", None),
    ("name", None),
    ("nodePort", None),
    ("port", None),
    ("protocol", Some("TCP")),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// The messages of `feed.proto`.
    Compact,
    /// Services and EndpointSlices as they are stored, for agents that do not ask for the compact
    /// form.
    Whole,
}

impl Form {
    pub(super) fn json(self, object: &Object) -> Bytes {
        match (&object.key.resource, self) {
            (NODES, _) => route_json(object),
            (SERVICES, Self::Compact) => service_json(object),
            _ => object.json_without_managed_fields(),
        }
    }
}

fn service_json(object: &Object) -> Bytes {
    let stored = object.json_without_managed_fields();
    let stored: Value = serde_json::from_slice(&stored).unwrap_or_default();
    let mut spec = pick(&stored["spec"], &SPEC_FIELDS);
    if stored["spec"]["clusterIPs"] == json!([stored["spec"]["clusterIP"]]) {
        spec.remove("clusterIPs");
    }
    if let Some(ports) = stored["spec"]["ports"].as_array() {
        let ports = ports.iter().map(|it| Value::Object(pick(it, &PORT_FIELDS)));
        spec.insert("ports".to_owned(), ports.collect());
    }
    let namespace = &*object.key.namespace;
    let name = &*object.key.name;
    let mut service = json!({"metadata": {"namespace": namespace, "name": name}, "spec": spec});
    for name in SERVICE_ANNOTATIONS {
        if let Some(text) = stored["metadata"]["annotations"].get(name) {
            service["metadata"]["annotations"][name] = text.clone();
        }
    }
    if let Some(proxy) = stored["metadata"]["labels"].get(PROXY_NAME_LABEL) {
        service["metadata"]["labels"][PROXY_NAME_LABEL] = proxy.clone();
    }
    if let Some(ingress) = stored.pointer("/status/loadBalancer/ingress") {
        service["status"]["loadBalancer"]["ingress"] = ingress.clone();
    }
    service.to_string().into()
}

/// The given fields of an object, except those that have their default.
fn pick(object: &Value, fields: &[(&str, Option<&str>)]) -> Map<String, Value> {
    fields
        .iter()
        .filter_map(|(name, default)| {
            let value = object.get(name)?;
            let is_default = default.is_some() && value.as_str() == *default;
            (!is_default).then(|| ((*name).to_owned(), value.clone()))
        })
        .collect()
}

struct RouteJson(Bytes);

/// The name, pod CIDRs and addresses of a node: enough for a route. Every change goes to all nodes,
/// so heartbeats and conditions are left out, except that a node that answers probes is marked as
/// ready.
fn route_json(node: &Object) -> Bytes {
    let Ok(route) = node.project(|node| {
        let value = node.value();
        let take = |pointer: &str| value.pointer(pointer);
        let mut route = json!({
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"name": take("/metadata/name"), "uid": take("/metadata/uid"), "annotations": crate::announcement::for_peers(&value)},
            "spec": {"podCIDR": take("/spec/podCIDR"), "podCIDRs": take("/spec/podCIDRs")},
            "status": {"addresses": take("/status/addresses")},
        });
        if probed::answers_probes(&value) {
            route["status"]["conditions"] = json!([{"type": "Ready", "status": "True"}]);
        }
        Ok::<_, Infallible>(RouteJson(route.to_string().into()))
    });
    route.0.clone()
}
