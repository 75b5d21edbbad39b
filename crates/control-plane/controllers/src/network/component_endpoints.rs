//! Provides endpoints for Services that select a Kubernetes component which does not run as a pod
//! in Kontiki.
//!
//! Monitoring charts such as kube-prometheus-stack find the scheduler, the controller manager and
//! kube-proxy through headless Services in `kube-system` that select kubeadm's labels. They raise
//! critical alerts if these Services have no endpoints. So Kontiki lists its control-plane replicas
//! as the endpoints of the scheduler and the controller manager, and its node agents as the
//! endpoints of kube-proxy.

use k8s_openapi::api::core::v1::{Node, ObjectReference, Service};
use kontiki_apimachinery::version::runs_stock_kubelet;
use kontiki_base::resources::NODES;
use kontiki_queries::cluster_settings;

use crate::framework::prelude::*;
use crate::network::service_endpoints::{Port, selector};

/// How often such a Service is reconciled. Polling is needed, because changes to the nodes and to
/// the replicas' addresses do not trigger a reconciliation.
pub const RESYNC_MS: u64 = 30_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Component {
    ControlPlane,
    Proxy,
}

/// The address at which a replica or an agent serves its metrics.
pub struct ComponentEndpoint {
    pub ip: String,
    pub ports: Vec<Port>,
    pub node_name: Option<String>,
}

impl ComponentEndpoint {
    pub fn reference(&self) -> Option<ObjectReference> {
        let name = self.node_name.clone()?;
        let kind = Some("Node".to_owned());
        Some(ObjectReference { kind, name: Some(name), ..ObjectReference::default() })
    }
}

pub fn selects_component(service: &Stored<Service>) -> bool {
    component(service).is_some()
}

fn component(service: &Stored<Service>) -> Option<Component> {
    let is_headless = service.spec.as_ref()?.cluster_ip.as_deref() == Some("None");
    let selector = selector(service)?;
    if service.namespace() != "kube-system" || !is_headless || selector.len() != 1 {
        return None;
    }
    let (key, value) = selector.first_key_value()?;
    match (key.as_str(), value.as_str()) {
        ("component", "kube-scheduler" | "kube-controller-manager") => {
            Some(Component::ControlPlane)
        }
        ("k8s-app", "kube-proxy") => Some(Component::Proxy),
        _ => None,
    }
}

/// The endpoints of one IP family. They only apply if the Service selects no pods, because the user
/// otherwise runs the real component.
pub fn component_endpoints(
    view: &View<'_>,
    service: &Stored<Service>,
    v6: bool,
) -> Vec<ComponentEndpoint> {
    let Some(component) = component(service) else {
        return Vec::new();
    };
    let mut endpoints: Vec<ComponentEndpoint> = match component {
        Component::ControlPlane => {
            let replica = |(ip, port): &(String, u16)| ComponentEndpoint {
                ip: ip.clone(),
                ports: ports(service, i32::from(*port)),
                node_name: None,
            };
            view.settings.api_endpoints.iter().map(replica).collect()
        }
        Component::Proxy if cluster_settings(view.snapshot).disabled.services => Vec::new(),
        Component::Proxy => {
            let nodes = view.snapshot.list(NODES, None, None);
            let nodes = nodes.filter_map(|node| view.try_decode::<Node>(node));
            nodes.filter_map(|node| agent(service, &node)).collect()
        }
    };
    endpoints.retain(|endpoint| endpoint.ip.contains(':') == v6);
    endpoints
}

/// The endpoint of a node's agent. `None` for a stock kubelet, and for an agent whose kubelet port
/// is closed.
fn agent(service: &Service, node: &Node) -> Option<ComponentEndpoint> {
    let status = node.status.as_ref()?;
    let port = status.daemon_endpoints.as_ref()?.kubelet_endpoint.as_ref()?.port;
    if port == 0 || runs_stock_kubelet(node) {
        return None;
    }
    let internal = status.addresses.iter().flatten().find(|it| it.type_ == "InternalIP")?;
    Some(ComponentEndpoint {
        ip: internal.address.clone(),
        ports: ports(service, port),
        node_name: node.metadata.name.clone(),
    })
}

/// The Service's ports, each with the target port `number`.
fn ports(service: &Service, number: i32) -> Vec<Port> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports
        .map(|port| Port {
            name: port.name.clone().unwrap_or_default(),
            protocol: "TCP".to_owned(),
            number,
            app_protocol: port.app_protocol.clone(),
        })
        .collect()
}
