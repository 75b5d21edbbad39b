//! Services of type LoadBalancer, if there is no other load balancer: they are reachable on their ports at the addresses of the
//! nodes.
//!
//! Each port belongs to the oldest Service that asks for it. Ports that the machines themselves use are reserved, because the
//! Service's rules would redirect the machines' own traffic to its pods. With `externalTrafficPolicy: Local`, only nodes that
//! run a ready endpoint are listed.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::Ingress;
use kontiki_base::resources::{ENDPOINT_SLICES, INGRESS_CLASSES, INGRESSES, NODES, SERVICES};
use kontiki_routes::gateway::{CLASSES, GATEWAYS, Gateway};
use kontiki_routes::ingress;
use serde_json::{Value, json};

use crate::SnapshotResolver;
use crate::framework::nodes::is_ready;
use crate::framework::prelude::*;
use crate::network::service_endpoints::SERVICE_NAME;

/// The maximum number of addresses per IP family in a status, which is enough for a client to find a live one.
const MAX_ADDRESSES: usize = 8;
/// The label that excludes a node from load balancing.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// The ports of SSH, of traffic between replicas, and of the tunnels between nodes.
const MACHINE_PORTS: [(&str, i32); 4] = [("TCP", 22), ("TCP", 6444), ("UDP", 8472), ("UDP", 8473)];
/// The ports of the nodes' proxies. They are reserved while an Ingress or a Gateway uses the proxies.
const PROXY_PORTS: [(&str, i32); 2] = [("TCP", 80), ("TCP", 443)];

/// Protocols and numbers of ports.
type Ports = BTreeSet<(String, i32)>;

/// Has a single work key, so that two Services never get the same port.
pub struct LoadBalancer;

impl Controller for LoadBalancer {
    fn name(&self) -> &'static str {
        "service-lb-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            SERVICES => if_load_balancer,
            ENDPOINT_SLICES => if_local_service,
            NODES => singleton_key,
            INGRESSES => singleton_key,
            INGRESS_CLASSES => singleton_key,
            GATEWAYS => singleton_key,
            CLASSES => singleton_key,
        ]
    }

    fn reconcile(&self, view: &View<'_>, _: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        let (mut services, undecodable) = view.list_with_undecodable::<Service>(None);
        services.retain(|service| is_ours(service) || has_addresses(&service.object));
        if services.is_empty() {
            return Ok(plan);
        }
        services.sort_by_key(|service| {
            let created = service.metadata.creation_timestamp.clone();
            (created.map(|time| time.0), service.uid().to_owned())
        });
        let nodes = view.list_decodable::<Node>(None);
        let mut taken = machine_ports(view);
        // Services that cannot be decoded keep their ports.
        taken.extend(undecodable.iter().flat_map(|it| held(it, &Ports::new())));
        let proxy_ports = proxy_ports(view);
        for service in &services {
            if !is_ours(service) {
                // The status of a Service with another `loadBalancerClass` belongs to that load balancer.
                if !is_load_balancer(service) {
                    plan.edit_status(&service.object, |value| {
                        set_status(value, &[], &Ports::new())
                    });
                }
                continue;
            }
            let requested = ports(service);
            let held = held(&service.object, &requested);
            // The first user keeps a port: a new Ingress does not take it from a Service, nor a new Service from an Ingress.
            let mut contested = requested.intersection(&proxy_ports);
            let is_free =
                requested.is_disjoint(&taken) && contested.all(|port| held.contains(port));
            let addresses = if is_free {
                addresses(view, service, &nodes)
            } else {
                Vec::new()
            };
            if !is_free {
                let message =
                    "a port is already used by another LoadBalancer Service or by the nodes";
                plan.warn(service, "SyncLoadBalancerFailed", message);
            }
            // While no node is eligible, the Service keeps its status. A port released even briefly could be lost permanently.
            let waits = is_free && addresses.is_empty() && !held.is_empty();
            if !waits {
                plan.edit_status(&service.object, |value| {
                    set_status(value, &addresses, &requested)
                });
            }
            if waits || !addresses.is_empty() {
                taken.extend(requested);
            }
        }
        Ok(plan)
    }
}

/// The ports that no Service can get.
fn machine_ports(view: &View<'_>) -> Ports {
    let api = view.settings.api_endpoints.iter();
    let api = api.map(|(_, port)| ("TCP", i32::from(*port)));
    to_ports(MACHINE_PORTS.into_iter().chain(api))
}

/// The ports that the HTTP proxies use, and which Services therefore cannot get unless they already have them.
fn proxy_ports(view: &View<'_>) -> Ports {
    let ingresses = view.list_decodable::<Ingress>(None);
    let gateways = view.snapshot.list(GATEWAYS, None, None);
    let mut gateways = gateways.filter_map(|gateway| gateway.typed::<Gateway>().ok());
    let resolver = SnapshotResolver(view.snapshot);
    let is_served = ingresses
        .iter()
        .any(|it| ingress::claim(it, &resolver).is_some())
        || gateways.any(|gateway| resolver.is_built_in_class(&gateway.spec.gateway_class_name));
    to_ports(PROXY_PORTS.into_iter().filter(|_| is_served))
}

fn to_ports(ports: impl Iterator<Item = (&'static str, i32)>) -> Ports {
    let ports = ports.map(|(protocol, port)| (protocol.to_owned(), port));
    ports.collect()
}

/// The ports that a Service holds according to its status. An address without a list of ports holds all requested ones.
fn held(service: &Object, requested: &Ports) -> Ports {
    let value = service.value();
    let Some(address) = value.pointer("/status/loadBalancer/ingress/0") else {
        return Ports::new();
    };
    let Some(ports) = address["ports"].as_array() else {
        return requested.clone();
    };
    let pair = |port: &Value| {
        let number = i32::try_from(port["port"].as_i64()?).ok()?;
        Some((port["protocol"].as_str()?.to_owned(), number))
    };
    ports.iter().filter_map(pair).collect()
}

fn set_status(value: &mut Value, addresses: &[String], ports: &Ports) {
    let ports = ports.iter();
    let ports = ports.map(|(protocol, port)| json!({"port": port, "protocol": protocol}));
    let ports: Vec<Value> = ports.collect();
    let ingress: Vec<Value> = addresses
        .iter()
        .map(|ip| json!({"ip": ip, "ipMode": "VIP", "ports": ports}))
        .collect();
    value["status"]["loadBalancer"] = if ingress.is_empty() {
        json!({})
    } else {
        json!({"ingress": ingress})
    };
}

fn is_load_balancer(service: &Service) -> bool {
    let spec = service.spec.as_ref();
    spec.and_then(|spec| spec.type_.as_deref()) == Some("LoadBalancer")
}

fn is_ours(service: &Service) -> bool {
    let class = service.spec.as_ref();
    let class = class.and_then(|spec| spec.load_balancer_class.as_ref());
    is_load_balancer(service) && class.is_none() && service.metadata.deletion_timestamp.is_none()
}

fn has_addresses(object: &Object) -> bool {
    let value = object.value();
    let ingress = value.pointer("/status/loadBalancer/ingress");
    ingress.is_some_and(|ingress| ingress.as_array().is_some_and(|list| !list.is_empty()))
}

fn ports(service: &Service) -> Ports {
    let spec = service.spec.as_ref();
    let ports = spec
        .and_then(|spec| spec.ports.as_deref())
        .unwrap_or_default();
    let pair = |port: &k8s_openapi::api::core::v1::ServicePort| {
        (port.protocol.clone().unwrap_or_default(), port.port)
    };
    ports.iter().map(pair).collect()
}

/// The addresses of the eligible nodes, or only `spec.loadBalancerIP` if it is one of them.
fn addresses(view: &View<'_>, service: &Stored<Service>, nodes: &[Stored<Node>]) -> Vec<String> {
    let spec = service.spec.clone().unwrap_or_default();
    let serving = match spec.external_traffic_policy.as_deref() {
        Some("Local") => Some(serving_nodes(view, service)),
        _ => None,
    };
    let candidates = nodes.iter().filter(|node| {
        let labels = node.metadata.labels.as_ref();
        let excluded = labels.is_some_and(|labels| labels.contains_key(EXCLUDED));
        let serves = serving.as_ref();
        is_ready(node) && !excluded && serves.is_none_or(|nodes| nodes.contains(node.name()))
    });
    let families = spec.ip_families.unwrap_or_else(|| vec!["IPv4".into()]);
    let mut all = Vec::new();
    for family in &families {
        let nodes = candidates.clone();
        let addresses: BTreeSet<String> =
            nodes.filter_map(|node| internal_ip(node, family)).collect();
        if let Some(requested) = &spec.load_balancer_ip
            && addresses.contains(requested)
        {
            return vec![requested.clone()];
        }
        all.extend(addresses.into_iter().take(MAX_ADDRESSES));
    }
    all
}

fn serving_nodes(view: &View<'_>, service: &Stored<Service>) -> BTreeSet<String> {
    let slices = view.list_decodable::<EndpointSlice>(Some(service.namespace()));
    let own = slices.iter().filter(|slice| {
        let labels = slice.metadata.labels.as_ref();
        let name = labels.and_then(|labels| labels.get(SERVICE_NAME));
        name.map(String::as_str) == Some(service.name())
    });
    let ready = own
        .flat_map(|slice| slice.endpoints.iter().flatten())
        .filter(|endpoint| {
            let ready = endpoint.conditions.as_ref().and_then(|it| it.ready);
            ready != Some(false)
        });
    ready
        .filter_map(|endpoint| endpoint.node_name.clone())
        .collect()
}

fn internal_ip(node: &Node, family: &str) -> Option<String> {
    let addresses = node.status.as_ref()?.addresses.as_ref()?;
    let mut internal = addresses.iter().filter(|it| it.type_ == "InternalIP");
    let internal = internal.find(|it| it.address.contains(':') == (family == "IPv6"))?;
    Some(internal.address.clone())
}

fn if_load_balancer(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let is_match = object
        .typed::<Service>()
        .is_ok_and(|it| is_load_balancer(&it));
    let is_relevant = is_match || has_addresses(object);
    is_relevant.then(WorkKey::singleton).into_iter().collect()
}

/// Endpoints only matter to Services with `externalTrafficPolicy: Local`.
fn if_local_service(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let labels = object.value();
    let name = labels
        .pointer("/metadata/labels")
        .and_then(|it| it.get(SERVICE_NAME));
    let service = name
        .and_then(Value::as_str)
        .and_then(|name| view.snapshot.find(SERVICES, &object.key.namespace, name));
    let is_relevant = service
        .and_then(|it| it.typed::<Service>().ok())
        .is_some_and(|it| {
            let spec = it.spec.as_ref();
            let policy = spec.and_then(|spec| spec.external_traffic_policy.as_deref());
            is_load_balancer(&it) && policy == Some("Local")
        });
    is_relevant.then(WorkKey::singleton).into_iter().collect()
}
