//! The pods and ports of a Service, for both Endpoints and EndpointSlices.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ObjectReference, Pod, Service, ServicePort};
use k8s_openapi::api::discovery::v1::{EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::pod::sidecars::long_running_ports;
use kontiki_base::resources::PODS;

use crate::framework::pods::is_finished;
use crate::framework::prelude::*;

/// The label of an EndpointSlice with the name of its controller.
pub const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// The label of an EndpointSlice with the name of its Service.
pub const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// One resolved port of a pod.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Port {
    /// Name of the Service's port; empty for a single unnamed one.
    pub name: String,
    /// TCP, UDP or SCTP.
    pub protocol: String,
    /// The port number on the pod.
    pub number: i32,
    pub app_protocol: Option<String>,
}

impl Port {
    pub fn of_slice(slice: &EndpointSlice) -> Vec<Self> {
        let port = |port: &EndpointPort| Self {
            name: port.name.clone().unwrap_or_default(),
            protocol: port.protocol.clone().unwrap_or_else(|| "TCP".into()),
            number: port.port.unwrap_or(0),
            app_protocol: port.app_protocol.clone(),
        };
        slice.ports.iter().flatten().map(port).collect()
    }

    pub fn for_slice(ports: &[Self]) -> Vec<EndpointPort> {
        let port = |port: &Self| EndpointPort {
            name: Some(port.name.clone()),
            protocol: Some(port.protocol.clone()),
            port: Some(port.number),
            app_protocol: port.app_protocol.clone(),
        };
        ports.iter().map(port).collect()
    }
}

/// Maps a pod to the Services that select it.
pub fn pod_to_services(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    view.selecting::<Service>(object)
}

/// The Service's selector. `None` if its endpoints are managed externally.
pub fn selector(service: &Service) -> Option<&BTreeMap<String, String>> {
    let selector = service.spec.as_ref()?.selector.as_ref()?;
    (!selector.is_empty()).then_some(selector)
}

/// The unfinished pods that the Service selects and that have an address.
pub fn selected_pods(
    view: &View<'_>,
    service: &Stored<Service>,
    with_terminating: bool,
) -> Vec<Stored<Pod>> {
    let Some(selector) = selector(service) else {
        return Vec::new();
    };
    let labels: Vec<(&str, &str)> = selector
        .iter()
        .map(|(key, value)| (key.as_str(), value.as_str()))
        .collect();
    let mut pods = Vec::new();
    for object in view.snapshot.by_labels(PODS, service.namespace(), &labels) {
        if (with_terminating || !object.header.deleting)
            && let Some(pod) = view.try_decode::<Pod>(object)
            && !is_finished(&pod)
            && pod_ip(&pod, false).or(pod_ip(&pod, true)).is_some()
        {
            pods.push(pod);
        }
    }
    pods
}

/// The pod's address of a family.
pub fn pod_ip(pod: &Pod, v6: bool) -> Option<&str> {
    let status = pod.status.as_ref()?;
    let listed = status.pod_ips.iter().flatten().map(|ip| ip.ip.as_str());
    let mut all = listed.chain(status.pod_ip.as_deref());
    all.find(|ip| !ip.is_empty() && ip.contains(':') == v6)
}

/// The Service's ports on a pod; a named target port that the pod lacks is left out.
pub fn ports_on(service: &Service, pod: &Pod) -> Vec<Port> {
    let ports = service.spec.as_ref().and_then(|spec| spec.ports.as_ref());
    let resolved = ports.into_iter().flatten().filter_map(|port| {
        Some(Port {
            name: port.name.clone().unwrap_or_default(),
            protocol: protocol(port).to_owned(),
            number: target(port, pod)?,
            app_protocol: port.app_protocol.clone(),
        })
    });
    resolved.collect()
}

fn protocol(port: &ServicePort) -> &str {
    port.protocol.as_deref().unwrap_or("TCP")
}

fn target(port: &ServicePort, pod: &Pod) -> Option<i32> {
    match &port.target_port {
        None => Some(port.port),
        Some(IntOrString::Int(0)) => Some(port.port),
        Some(IntOrString::Int(number)) => Some(*number),
        Some(IntOrString::String(name)) if name.is_empty() => Some(port.port),
        Some(IntOrString::String(name)) => {
            let mut ports = long_running_ports(pod.spec.as_ref()?);
            let found = ports.find(|declared| {
                declared.name.as_deref() == Some(name)
                    && declared.protocol.as_deref().unwrap_or("TCP") == protocol(port)
            });
            found.map(|declared| declared.container_port)
        }
    }
}

pub fn publishes_not_ready(service: &Service) -> bool {
    let spec = service.spec.as_ref();
    spec.and_then(|spec| spec.publish_not_ready_addresses) == Some(true)
}

/// The pod's hostname, if its `subdomain` is the Service's name.
pub fn hostname(service: &Stored<Service>, pod: &Pod) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    let below = spec.subdomain.as_deref() == Some(service.name());
    spec.hostname
        .clone()
        .filter(|name| below && !name.is_empty())
}

pub fn pod_reference(pod: &Stored<Pod>) -> ObjectReference {
    ObjectReference {
        kind: Some("Pod".into()),
        namespace: Some(pod.namespace().into()),
        name: Some(pod.name().into()),
        uid: Some(pod.uid().into()),
        ..ObjectReference::default()
    }
}
