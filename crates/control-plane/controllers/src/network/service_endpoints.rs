//! The pods and ports of a Service, for both Endpoints and EndpointSlices.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Service, ServicePort};
use k8s_openapi::api::discovery::v1::{EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_base::resources::PODS;
use kontiki_state::{Event, EventKind};

use crate::framework::pods::{header_phase, may_have_address};
use crate::framework::prelude::*;
use crate::framework::summary::Group;
use crate::network::endpoint_pod::EndpointPod;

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

/// Maps a pod to the Services that select it. A pod without an address cannot be an endpoint, so it
/// maps to none.
pub fn pod_to_services(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    if !may_have_address(object) {
        return Vec::new();
    }
    view.selecting::<Service>(object)
}

/// Whether a change makes a node stop a pod. The node does not wait for the pod to leave the
/// endpoints, so they must be updated at once.
pub fn stops_pod(event: &Event) -> bool {
    let was_deleting = event.previous.as_ref().is_some_and(|it| it.header.deleting);
    event.object.key.resource == PODS
        && !was_deleting
        && (event.kind == EventKind::Deleted || event.object.header.deleting)
}

/// The Service's selector. `None` if its endpoints are managed externally.
pub fn selector(service: &Service) -> Option<&BTreeMap<String, String>> {
    let selector = service.spec.as_ref()?.selector.as_ref()?;
    (!selector.is_empty()).then_some(selector)
}

/// The pods that a Service with this selector selects.
pub fn selected_group(service: &Stored<Service>, selector: &BTreeMap<String, String>) -> Group {
    Group::selected_by(&service.object, LabelSelector::from_map(selector))
}

/// Reads a pod that has an address, and is neither finished nor stopped. Other pods are not
/// endpoints.
pub fn read_pod(view: &View<'_>, object: Arc<Object>) -> Option<EndpointPod> {
    if !may_have_address(&object) || header_phase(&object).is_terminal() {
        return None;
    }
    let pod = EndpointPod::decode(object).inspect_err(view.on_decode_error).ok()?;
    (pod.has_ip() && !pod.is_stopped()).then_some(pod)
}

/// The Service's ports on a pod; a named target port that the pod lacks is left out.
pub fn ports_on(service: &Service, pod: &EndpointPod) -> Vec<Port> {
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

fn target(port: &ServicePort, pod: &EndpointPod) -> Option<i32> {
    match &port.target_port {
        None => Some(port.port),
        Some(IntOrString::Int(0)) => Some(port.port),
        Some(IntOrString::Int(number)) => Some(*number),
        Some(IntOrString::String(name)) if name.is_empty() => Some(port.port),
        Some(IntOrString::String(name)) => pod.port(name, protocol(port)),
    }
}

pub fn publishes_not_ready(service: &Service) -> bool {
    let spec = service.spec.as_ref();
    spec.and_then(|spec| spec.publish_not_ready_addresses) == Some(true)
}

#[cfg(test)]
mod tests {
    use kontiki_state::{Header, Key};

    use super::*;
    use crate::network::endpoint_slice::EndpointSliceController;
    use crate::network::endpoints::EndpointsController;

    #[test]
    fn only_the_start_of_a_deletion_is_urgent() {
        let pod = |deleting: bool| {
            let header = Header { deleting, ..Header::default() };
            let key = Key::new(PODS, "default", "web");
            Arc::new(Object::new(key, 1, 1, header, "{}".into()))
        };
        for (kind, was_deleting, is_deleting, expected) in [
            (EventKind::Modified, false, false, false),
            (EventKind::Modified, false, true, true),
            (EventKind::Modified, true, true, false),
            (EventKind::Deleted, true, true, false),
            (EventKind::Deleted, false, false, true),
        ] {
            let event = Event {
                revision: 1,
                kind,
                object: pod(is_deleting),
                previous: Some(pod(was_deleting)),
            };
            assert_eq!(EndpointSliceController.is_urgent(&event), expected);
            assert_eq!(EndpointsController.is_urgent(&event), expected);
        }
    }
}
