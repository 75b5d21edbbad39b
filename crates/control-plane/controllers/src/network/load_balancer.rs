//! Services of type LoadBalancer, if there is no other load balancer: they are reachable on their
//! ports at the addresses of the nodes.
//!
//! A Service keeps the ports that its status lists, and nodes serve no others. A free port goes to
//! the oldest Service that asks for it. NodePorts and the machines' own ports are not free, because
//! the Service's rules would redirect their traffic to its pods. With
//! `externalTrafficPolicy: Local`, only nodes that run a ready endpoint are listed.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::Ingress;
use kontiki_base::resources::{
    CONFIG_MAPS, ENDPOINT_SLICES, INGRESS_CLASSES, INGRESSES, NODE_PORT_CLAIMS, NODES, SERVICES,
};
use kontiki_queries::{
    MACHINE_PORTS, SnapshotResolver, cluster_settings, gateway_node_ports, is_cluster_settings,
};
use kontiki_routes::gateway::{CLASSES, GATEWAYS, LISTENER_SETS};
use kontiki_routes::ingress;
use serde_json::{Value, json};

use crate::framework::nodes::{changes_reachability, takes_traffic};
use crate::framework::prelude::*;
use crate::network::service_endpoints::SERVICE_NAME;

/// The maximum number of addresses per IP family in a status, which is enough for a client to find
/// a live one.
const MAX_ADDRESSES: usize = 8;
/// The maximum number of ports of one Service, and of the port entries in its status, which repeats
/// the ports for each address.
const MAX_PORTS: usize = 4096;
const MAX_STATUS_PORTS: usize = 2 * MAX_PORTS;
/// The label that excludes a node from load balancing.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// The field in a Service's header that has its type, and the type of interest.
const TYPE: &str = "spec.type";
const LOAD_BALANCER: &str = "LoadBalancer";

/// The ports of the nodes' proxies. They are reserved while an Ingress or a Gateway uses the
/// proxies.
const PROXY_PORTS: [(&str, i32); 2] = [("TCP", 80), ("TCP", 443)];

/// Protocols and numbers of ports.
type Ports = BTreeSet<(String, i32)>;

/// Has a single work key for all LoadBalancers, so that two of them never get the same port. A
/// Service of another type is reconciled under its own key while it still has addresses.
pub struct LoadBalancer;

impl Controller for LoadBalancer {
    fn name(&self) -> &'static str {
        "service-lb-controller"
    }

    fn watches(&self) -> &'static [Watch] {
        watches![
            SERVICES => if_load_balancer,
            ENDPOINT_SLICES => if_local_service,
            NODES if changes_reachability => singleton_key,
            INGRESSES => singleton_key,
            INGRESS_CLASSES => singleton_key,
            GATEWAYS => singleton_key,
            LISTENER_SETS => singleton_key,
            CLASSES => singleton_key,
            CONFIG_MAPS => if_settings,
        ]
    }

    fn reconcile(&self, view: &View<'_>, key: &WorkKey) -> Result<Plan, Error> {
        let mut plan = Plan::default();
        if *key != WorkKey::singleton() {
            if let Some(service) = view.get::<Service>(&key.namespace, &key.name)?
                && !is_load_balancer(&service.object)
                && has_addresses(&service.object)
            {
                plan.edit_status(&service.object, |value| set_status(value, &[], &Ports::new()));
            }
            return Ok(plan);
        }
        let (mut services, mut undecodable) = (Vec::new(), Vec::new());
        for object in view.snapshot.by_field(SERVICES, TYPE, LOAD_BALANCER) {
            match view.try_decode::<Service>(object.clone()) {
                Some(service) if is_ours(&service) => services.push(service),
                Some(_) => {}
                None => undecodable.push(object),
            }
        }
        if services.is_empty() {
            return Ok(plan);
        }
        services.sort_by_key(|service| {
            let created = service.metadata.creation_timestamp.clone();
            (created.map(|time| time.0), service.uid().to_owned())
        });
        let nodes = view.list_decodable::<Node>(None);
        let nodes = NodeAddresses::new(&nodes);
        let mut taken = machine_ports(view);
        // Services that cannot be decoded keep their ports.
        taken.extend(undecodable.iter().flat_map(|it| held(it, &Ports::new())));
        let proxy_ports = proxy_ports(view);
        // Even an older Service does not take a port from its holder. If two Services hold the same
        // port, the older one keeps it.
        let holdings: Vec<Ports> = services
            .iter()
            .map(|service| {
                let mut held = held(&service.object, &ports(service));
                held.retain(|port| taken.insert(port.clone()));
                held
            })
            .collect();
        for (service, held) in services.iter().zip(&holdings) {
            let (requested, node_ports) = (ports(service), node_ports(service));
            let is_foreign_node_port = |number: i32| {
                let claim = view.snapshot.find(NODE_PORT_CLAIMS, "", &number.to_string());
                claim.is_some() && !node_ports.contains(&number)
            };
            // The first user keeps a port: a new Ingress does not take it from a Service, nor a new
            // Service from an Ingress.
            let is_free = |port: &(String, i32)| {
                !is_foreign_node_port(port.1)
                    && (held.contains(port) || !taken.contains(port) && !proxy_ports.contains(port))
            };
            let refusal = match requested.iter().find(|port| !is_free(port)) {
                Some((protocol, number)) => Some(format!(
                    "{protocol} port {number} is already used by another Service or by the nodes; choose another port"
                )),
                None => (requested.len() > MAX_PORTS)
                    .then(|| format!("a load balancer can have at most {MAX_PORTS} ports")),
            };
            let mut granted = requested;
            if let Some(message) = refusal {
                plan.warn(service, "SyncLoadBalancerFailed", message);
                granted.retain(|port| held.contains(port) && is_free(port));
            }
            let mut addresses = Vec::new();
            if let Some(n_fitting) = MAX_STATUS_PORTS.checked_div(granted.len()) {
                addresses =
                    self::addresses(view, service, &nodes, (n_fitting / 2).clamp(1, MAX_ADDRESSES));
            }
            // While no node is eligible, the Service keeps its status. A port released even briefly
            // could be lost permanently.
            let waits = addresses.is_empty() && !granted.is_empty() && !held.is_empty();
            if !waits {
                plan.edit_status(&service.object, |value| set_status(value, &addresses, &granted));
            }
            if !addresses.is_empty() {
                taken.extend(granted);
            }
        }
        Ok(plan)
    }
}

/// The ports that no Service can get.
fn machine_ports(view: &View<'_>) -> Ports {
    let api = view.settings.api_endpoints.iter().map(|(_, port)| ("TCP", i32::from(*port)));
    to_ports(MACHINE_PORTS.into_iter().chain(api))
}

/// The ports that the proxies use at the nodes' addresses, and which Services therefore cannot get
/// unless they already have them.
fn proxy_ports(view: &View<'_>) -> Ports {
    if cluster_settings(view.snapshot).disabled.ingress {
        return Ports::new();
    }
    let (ingresses, index) = (view.list_decodable::<Ingress>(None), view.gateway_api());
    let resolver = SnapshotResolver(view.snapshot);
    let is_served = !index.gateways().is_empty()
        || ingresses.iter().any(|it| ingress::claim(it, &resolver).is_some());
    let of_gateways = gateway_node_ports(view.snapshot, index.gateways())
        .into_iter()
        .map(|(transport, port)| (transport.as_str(), i32::from(port)));
    to_ports(PROXY_PORTS.into_iter().filter(|_| is_served).chain(of_gateways))
}

fn to_ports(ports: impl Iterator<Item = (&'static str, i32)>) -> Ports {
    let ports = ports.map(|(protocol, port)| (protocol.to_owned(), port));
    ports.collect()
}

/// The ports that a Service holds according to its status. An address without a list of ports holds
/// all requested ones.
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
    let ports: Vec<Value> =
        ports.iter().map(|(protocol, port)| json!({"port": port, "protocol": protocol})).collect();
    let ingress: Vec<Value> =
        addresses.iter().map(|ip| json!({"ip": ip, "ipMode": "VIP", "ports": ports})).collect();
    value["status"]["loadBalancer"] =
        if ingress.is_empty() { json!({}) } else { json!({"ingress": ingress}) };
}

fn is_load_balancer(service: &Object) -> bool {
    service.header.field(TYPE) == Some(LOAD_BALANCER)
}

/// The status of a LoadBalancer with a `loadBalancerClass` belongs to another controller.
fn is_ours(service: &Service) -> bool {
    service.spec.as_ref().and_then(|spec| spec.load_balancer_class.as_ref()).is_none()
}

fn has_addresses(object: &Object) -> bool {
    object.typed::<Service>().is_ok_and(|service| {
        let status = service.status.as_ref();
        let ingress = status.and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
        ingress.is_some_and(|ingress| !ingress.is_empty())
    })
}

fn node_ports(service: &Service) -> BTreeSet<i32> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports.filter_map(|port| port.node_port).collect()
}

/// The ports that a Service asks for. One that is being deleted gives up all of them.
fn ports(service: &Service) -> Ports {
    let is_deleted = service.metadata.deletion_timestamp.is_some();
    let spec = service.spec.as_ref().filter(|_| !is_deleted);
    let ports = spec.and_then(|spec| spec.ports.as_deref()).unwrap_or_default();
    let pair = |port: &k8s_openapi::api::core::v1::ServicePort| {
        (port.protocol.clone().unwrap_or_default(), port.port)
    };
    ports.iter().map(pair).collect()
}

/// The internal addresses of the nodes that are eligible for all Services, sorted, each with the
/// name of its node.
struct NodeAddresses<'a> {
    ipv4: Vec<(&'a str, &'a str)>,
    ipv6: Vec<(&'a str, &'a str)>,
}

impl<'a> NodeAddresses<'a> {
    fn new(nodes: &'a [Stored<Node>]) -> Self {
        let of_family = |is_ipv6: bool| {
            let mut addresses: Vec<(&'a str, &'a str)> = nodes
                .iter()
                .filter(|node| takes_traffic(node) && node.object.header.label(EXCLUDED).is_none())
                .filter_map(|node| Some((internal_ip(node, is_ipv6)?, node.name())))
                .collect();
            addresses.sort_unstable();
            addresses
        };
        Self { ipv4: of_family(false), ipv6: of_family(true) }
    }

    fn of_family(&self, family: &str) -> &[(&'a str, &'a str)] {
        if family == "IPv6" { &self.ipv6 } else { &self.ipv4 }
    }
}

/// The addresses of the eligible nodes, or only `spec.loadBalancerIP` if it is one of them.
fn addresses(
    view: &View<'_>,
    service: &Stored<Service>,
    nodes: &NodeAddresses<'_>,
    max_per_family: usize,
) -> Vec<String> {
    let spec = service.spec.clone().unwrap_or_default();
    let serving = is_local(service).then(|| serving_nodes(view, service));
    let serves = |node: &str| serving.as_ref().is_none_or(|nodes| nodes.contains(node));
    let families = spec.ip_families.unwrap_or_else(|| vec!["IPv4".into()]);
    let mut all = Vec::new();
    for family in &families {
        let eligible =
            nodes.of_family(family).iter().filter(|it| serves(it.1)).map(|(address, _)| *address);
        if let Some(requested) = &spec.load_balancer_ip
            && eligible.clone().any(|address| address == requested.as_str())
        {
            return vec![requested.clone()];
        }
        // Nodes on one machine have the same address.
        let mut last = None;
        let distinct = eligible.filter(|address| last.replace(*address) != Some(*address));
        all.extend(distinct.take(max_per_family).map(str::to_owned));
    }
    all
}

fn is_local(service: &Service) -> bool {
    let spec = service.spec.as_ref();
    spec.and_then(|spec| spec.external_traffic_policy.as_deref()) == Some("Local")
}

fn serving_nodes(view: &View<'_>, service: &Stored<Service>) -> BTreeSet<String> {
    let labels = [(SERVICE_NAME, service.name())];
    let slices: Vec<Stored<EndpointSlice>> = view
        .snapshot
        .by_labels(ENDPOINT_SLICES, service.namespace(), &labels)
        .into_iter()
        .filter_map(|slice| view.try_decode(slice))
        .collect();
    let ready =
        slices.iter().flat_map(|slice| slice.endpoints.iter().flatten()).filter(|endpoint| {
            let ready = endpoint.conditions.as_ref().and_then(|it| it.ready);
            ready != Some(false)
        });
    ready.filter_map(|endpoint| endpoint.node_name.clone()).collect()
}

fn internal_ip(node: &Node, is_ipv6: bool) -> Option<&str> {
    let addresses = node.status.as_ref()?.addresses.as_ref()?;
    let internal = addresses
        .iter()
        .filter(|it| it.type_ == "InternalIP")
        .find(|it| it.address.contains(':') == is_ipv6)?;
    Some(&internal.address)
}

fn if_load_balancer(_: &View<'_>, object: &Object) -> Vec<WorkKey> {
    if is_load_balancer(object) {
        vec![WorkKey::singleton()]
    } else {
        let has_node_ports = object.header.field(TYPE) == Some("NodePort");
        let own = has_addresses(object).then(|| WorkKey::for_object(object));
        own.into_iter().chain(has_node_ports.then(WorkKey::singleton)).collect()
    }
}

fn if_settings(_: &View<'_>, config_map: &Object) -> Vec<WorkKey> {
    is_cluster_settings(&config_map.key).then(WorkKey::singleton).into_iter().collect()
}

/// Endpoints only matter to Services with `externalTrafficPolicy: Local`.
fn if_local_service(view: &View<'_>, object: &Object) -> Vec<WorkKey> {
    let is_relevant = object
        .header
        .label(SERVICE_NAME)
        .and_then(|name| view.snapshot.find(SERVICES, &object.key.namespace, name))
        .filter(|service| is_load_balancer(service))
        .and_then(|service| service.typed::<Service>().ok())
        .is_some_and(|service| is_local(&service));
    is_relevant.then(WorkKey::singleton).into_iter().collect()
}
