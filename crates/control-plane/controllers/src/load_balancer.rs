//! Services of type LoadBalancer, if there is no other load balancer: they are reachable on their ports at the addresses of the
//! nodes.
//!
//! A port at an address belongs to one Service: the oldest that asks for it. Some are the nodes' own: their rules would lead
//! a Service's clients and the machine's alike to its pods. With `externalTrafficPolicy: Local` only nodes that run a ready
//! endpoint are named.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kontiki_routes::gateway::{CLASSES, GATEWAYS, Gateway};
use kontiki_routes::ingress;
use kontiki_state::Object;
use serde_json::{Value, json};

use crate::plan::Plan;
use crate::view::{Found, View};
use crate::{Around, Controller, Error, Watch, WorkKey};

/// Addresses of a family that a Service gets at most: enough for a client to find one that lives.
const ADDRESSES: usize = 8;
/// Label of nodes that are to take no such traffic.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// Name label of the service that a slice belongs to.
const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// Ports at which machines reach one another: for SSH, the replicas' own, and that of tunnels between nodes.
const OF_MACHINES: [(&str, i32); 3] = [("TCP", 22), ("TCP", 6444), ("UDP", 8472)];
/// Those of the nodes' proxies, while there is an Ingress or a Gateway for them.
const OF_PROXIES: [(&str, i32); 2] = [("TCP", 80), ("TCP", 443)];

/// Protocols and numbers of ports.
type Ports = BTreeSet<(String, i32)>;

/// The controller. One key for all Services, so that two of them never get the same port.
pub struct LoadBalancer;

impl Controller for LoadBalancer {
    fn name(&self) -> &'static str {
        "service-lb-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        const fn all(resource: &'static str) -> Watch {
            Watch {
                resource,
                map: crate::everything,
            }
        }
        const {
            &[
                Watch {
                    resource: "services",
                    map: if_balanced,
                },
                Watch {
                    resource: "endpointslices.discovery.k8s.io",
                    map: if_of_local,
                },
                all("nodes"),
                all("ingresses.networking.k8s.io"),
                all("ingressclasses.networking.k8s.io"),
                all(GATEWAYS),
                all(CLASSES),
            ]
        }
    }

    fn reconcile(&self, view: &View<'_>, _: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::none();
        let (mut services, odd) = view.sift::<Service>(None);
        services.retain(|service| is_ours(service) || has_addresses(&service.object));
        if services.is_empty() {
            return Ok(plan);
        }
        services.sort_by_key(|service| {
            let created = service.metadata.creation_timestamp.clone();
            (created.map(|time| time.0), service.uid().to_owned())
        });
        let nodes = view.readable::<Node>(None);
        let mut taken = of_machines(view);
        // Services that cannot be decoded keep their ports.
        taken.extend(odd.iter().flat_map(|it| held(it, &Ports::new())));
        let of_proxies = of_proxies(view);
        for service in &services {
            if !is_ours(service) {
                // Another balancer's answer is its own.
                if !is_balanced(service) {
                    plan.edit_status(&service.object, |value| set(value, &[], &Ports::new()));
                }
                continue;
            }
            let wanted = ports(service);
            let held = held(&service.object, &wanted);
            // Who had it first keeps it: a new Ingress takes no Service's clients away, nor a Service those of Ingresses.
            let mut of_nodes = wanted.intersection(&of_proxies);
            let is_free = wanted.is_disjoint(&taken) && of_nodes.all(|port| held.contains(port));
            let addresses = if is_free {
                addresses(view, service, &nodes)
            } else {
                Vec::new()
            };
            if !is_free {
                let message = "another Service of type LoadBalancer or the nodes themselves have the same port";
                plan.warn(service, "SyncLoadBalancerFailed", message);
            }
            // While no node will do it keeps what it has: a port given away for a moment may be gone for good.
            let waits = is_free && addresses.is_empty() && !held.is_empty();
            if !waits {
                plan.edit_status(&service.object, |value| set(value, &addresses, &wanted));
            }
            if waits || !addresses.is_empty() {
                taken.extend(wanted);
            }
        }
        Ok(plan)
    }
}

/// What no Service may have.
fn of_machines(view: &View<'_>) -> Ports {
    let api = view.settings.api_endpoints.iter();
    let api = api.map(|(_, port)| ("TCP", i32::from(*port)));
    named(OF_MACHINES.into_iter().chain(api))
}

/// The ports that the HTTP proxies use, and which Services therefore cannot get unless they already have them.
fn of_proxies(view: &View<'_>) -> Ports {
    let classes = view.readable::<IngressClass>(None);
    let is_ours = |name: &str| {
        let mut classes = classes.iter();
        classes.any(|class| class.name() == name && ingress::is_ours(class))
    };
    let ingresses = view.readable::<Ingress>(None);
    let mut ingresses = ingresses.iter().filter_map(|it| ingress::class_of(it));
    let gateways = view.snapshot.list(GATEWAYS, None, None);
    let mut gateways = gateways.filter_map(|gateway| gateway.typed::<Gateway>().ok());
    let around = Around(view.snapshot);
    let is_served = ingresses.any(is_ours)
        || gateways.any(|gateway| around.is_ours(&gateway.spec.gateway_class_name));
    named(OF_PROXIES.into_iter().filter(|_| is_served))
}

fn named(ports: impl Iterator<Item = (&'static str, i32)>) -> Ports {
    let ports = ports.map(|(protocol, port)| (protocol.to_owned(), port));
    ports.collect()
}

/// The ports that a Service has according to its status. Earlier releases only wrote addresses there, which means that it has
/// all ports that it wants.
fn held(service: &Object, wanted: &Ports) -> Ports {
    let value = service.value();
    let Some(address) = value.pointer("/status/loadBalancer/ingress/0") else {
        return Ports::new();
    };
    let Some(ports) = address["ports"].as_array() else {
        return wanted.clone();
    };
    let pair = |port: &Value| {
        let number = i32::try_from(port["port"].as_i64()?).ok()?;
        Some((port["protocol"].as_str()?.to_owned(), number))
    };
    ports.iter().filter_map(pair).collect()
}

fn set(value: &mut Value, addresses: &[String], ports: &Ports) {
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

fn is_balanced(service: &Service) -> bool {
    let spec = service.spec.as_ref();
    spec.and_then(|spec| spec.type_.as_deref()) == Some("LoadBalancer")
}

fn is_ours(service: &Service) -> bool {
    let class = service.spec.as_ref();
    let class = class.and_then(|spec| spec.load_balancer_class.as_ref());
    is_balanced(service) && class.is_none() && service.metadata.deletion_timestamp.is_none()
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

/// Addresses of nodes that lead to a Service; the one that it asks for alone, if it is among them.
fn addresses(view: &View<'_>, service: &Found<Service>, nodes: &[Found<Node>]) -> Vec<String> {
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
        if let Some(wanted) = &spec.load_balancer_ip
            && addresses.contains(wanted)
        {
            return vec![wanted.clone()];
        }
        all.extend(addresses.into_iter().take(ADDRESSES));
    }
    all
}

fn serving_nodes(view: &View<'_>, service: &Found<Service>) -> BTreeSet<String> {
    let slices = view.readable::<EndpointSlice>(Some(service.namespace()));
    let own = slices.iter().filter(|slice| {
        let labels = slice.metadata.labels.as_ref();
        let name = labels.and_then(|labels| labels.get(SERVICE_NAME));
        name.map(String::as_str) == Some(service.name())
    });
    let ready = own.flat_map(|slice| &slice.endpoints).filter(|endpoint| {
        let ready = endpoint.conditions.as_ref().and_then(|it| it.ready);
        ready != Some(false)
    });
    ready
        .filter_map(|endpoint| endpoint.node_name.clone())
        .collect()
}

fn is_ready(node: &Node) -> bool {
    let conditions = node
        .status
        .as_ref()
        .and_then(|status| status.conditions.as_ref());
    let mut conditions = conditions.into_iter().flatten();
    conditions.any(|it| it.type_ == "Ready" && it.status == "True")
}

fn internal_ip(node: &Node, family: &str) -> Option<String> {
    let addresses = node.status.as_ref()?.addresses.as_ref()?;
    let mut internal = addresses.iter().filter(|it| it.type_ == "InternalIP");
    let internal = internal.find(|it| it.address.contains(':') == (family == "IPv6"))?;
    Some(internal.address.clone())
}

fn if_balanced(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let balanced = object.typed::<Service>().is_ok_and(|it| is_balanced(&it));
    let concerned = balanced || has_addresses(object);
    concerned.then(WorkKey::all).into_iter().collect()
}

/// Endpoints matter to Services that keep their clients' addresses.
fn if_of_local(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let labels = object.value();
    let name = labels
        .pointer("/metadata/labels")
        .and_then(|it| it.get(SERVICE_NAME));
    let service = name
        .and_then(Value::as_str)
        .and_then(|name| view.snapshot.find("services", &object.key.namespace, name));
    let concerned = service
        .and_then(|it| it.typed::<Service>().ok())
        .is_some_and(|it| {
            let spec = it.spec.as_ref();
            let policy = spec.and_then(|spec| spec.external_traffic_policy.as_deref());
            is_balanced(&it) && policy == Some("Local")
        });
    concerned.then(WorkKey::all).into_iter().collect()
}
