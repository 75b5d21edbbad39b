//! What a LoadBalancer Service asks for, and its status.

use std::net::IpAddr;

use k8s_openapi::api::core::v1::Service;
use kontiki_apimachinery::json::lenient::{items, text};
use kontiki_base::resources::SERVICES;
use kontiki_findings::ObjectRef;
use kontiki_findings::addresses::Refusal;
use serde_json::{Value, json};

use super::allocator::{Allocator, Request, Wish};
use super::node_addresses::{self, NodeAddresses, serving_nodes};
use super::ports::{Holding, MAX_PORTS, PortArbiter, Ports, requested_ports};
use super::record::Entry;
use crate::framework::prelude::*;
use crate::network::ingress::has_ready_proxy;

/// The maximum number of nodes' addresses per IP family in a status, which is enough for a client
/// to find a live one.
const MAX_ADDRESSES: usize = 8;
/// The maximum number of port entries in a status, which repeats the ports for each address.
const MAX_STATUS_PORTS: usize = 2 * MAX_PORTS;
/// MetalLB's annotations, which unlike `spec.loadBalancerIP` can name an address of each family.
const ADDRESS_ANNOTATIONS: [&str; 2] =
    ["metallb.io/loadBalancerIPs", "metallb.universe.tf/loadBalancerIPs"];
const FAILED: &str = "SyncLoadBalancerFailed";

/// A Service that the controller serves.
pub(super) struct Balancer {
    pub service: Stored<Service>,
    pub request: Request,
    /// If not, it is at the nodes' addresses.
    pub uses_pool: bool,
    /// The addresses that it asks for.
    named: Vec<IpAddr>,
}

impl Balancer {
    pub(super) fn new(service: Stored<Service>, allocator: &Allocator<'_>) -> Self {
        let value = service.object.value();
        let mut request = Request::for_object(&value, status_addresses(&value));
        request.namespace = Some(service.namespace().to_owned());
        let mut families: Vec<bool> =
            items(&value["spec"]["ipFamilies"]).iter().map(|it| text(it) == "IPv6").collect();
        if families.is_empty() {
            families.push(false);
        }
        let named = named_addresses(&service, &families, &mut request.failures);
        let names_node = !named.is_empty() && named.iter().all(|it| allocator.is_of_machine(*it));
        let uses_pool = !names_node && families.iter().any(|it| allocator.offers(*it));
        if uses_pool && !requested_ports(&service).is_empty() {
            let wish = |is_ipv6: bool| match named.iter().find(|it| it.is_ipv6() == is_ipv6) {
                Some(address) => Some(Wish::Named(*address)),
                None => allocator.offers(is_ipv6).then_some(Wish::Any { is_ipv6 }),
            };
            request.wishes = families.into_iter().filter_map(wish).collect();
        }
        Self { service, request, uses_pool, named }
    }

    /// Plans the status and the events. Returns the pool's addresses at which it is served.
    pub(super) fn publish(
        &self,
        view: &View<'_>,
        nodes: &NodeAddresses<'_>,
        arbiter: &mut PortArbiter<'_>,
        holding: &Holding,
        refusals: &mut Vec<Refusal>,
        plan: &mut Plan,
    ) -> Vec<IpAddr> {
        let (granted, refusal) = arbiter.grant(view, &self.service, holding);
        for message in self.request.failures.iter().chain(&refusal) {
            plan.warn(&self.service, FAILED, message);
        }
        let mut of_pool = Vec::<IpAddr>::new();
        let mut addresses = Vec::<String>::new();
        if let Some(n_fitting) = MAX_STATUS_PORTS.checked_div(granted.len()) {
            if self.uses_pool {
                of_pool.extend(self.request.assigned.iter().copied());
                addresses.extend(of_pool.iter().map(IpAddr::to_string));
            } else {
                let max_per_family = (n_fitting / 2).clamp(1, MAX_ADDRESSES);
                addresses = node_addresses::addresses(view, &self.service, nodes, max_per_family);
                self.warn_of_ignored_addresses(&addresses, plan);
            }
        }
        // While no node is eligible, the Service keeps its status. A port released even briefly
        // could be lost permanently.
        let waits = addresses.is_empty() && !granted.is_empty() && !holding.is_empty();
        if !waits {
            plan.edit_status(&self.service.object, |value| set_status(value, &addresses, &granted));
        }
        let is_served = !addresses.is_empty() || waits;
        let refusal = if is_served { None } else { refusal.as_ref() };
        if let Some(cause) = self.request.failures.last().or(refusal) {
            let namespace = self.service.namespace();
            let name = self.service.name();
            let object = ObjectRef::new(SERVICES.as_str(), "Service", namespace, name);
            refusals.push(Refusal { object, cause: cause.clone(), is_served });
        }
        if !addresses.is_empty() {
            arbiter.take(holding, &granted);
        }
        of_pool
    }

    fn warn_of_ignored_addresses(&self, of_nodes: &[String], plan: &mut Plan) {
        if let Some(address) = self.named.iter().find(|it| !of_nodes.contains(&it.to_string())) {
            let message = format!(
                "the requested address {address} is neither in the setting address-pool nor the \
                 address of an eligible node. The Service uses the nodes' addresses instead."
            );
            plan.warn(&self.service, FAILED, message);
        }
    }
}

/// The addresses that a Service asks for: at most one of each of its `families`.
fn named_addresses(
    service: &Service,
    families: &[bool],
    failures: &mut Vec<String>,
) -> Vec<IpAddr> {
    let annotated = ADDRESS_ANNOTATIONS.iter().find_map(|it| annotation(&service.metadata, it));
    let in_spec = service.spec.as_ref().and_then(|spec| spec.load_balancer_ip.as_deref());
    let texts = in_spec.into_iter().chain(annotated.into_iter().flat_map(|it| it.split(',')));
    let mut named: Vec<IpAddr> = Vec::new();
    for text in texts.map(str::trim).filter(|it| !it.is_empty()) {
        let cause = match text.parse::<IpAddr>() {
            Ok(address) if named.contains(&address) => continue,
            Ok(address) if !families.contains(&address.is_ipv6()) => {
                "its IP family is not in spec.ipFamilies"
            }
            Ok(address) if named.iter().any(|it| it.is_ipv6() == address.is_ipv6()) => {
                "the Service already requests another address of that IP family"
            }
            Ok(address) => {
                named.push(address);
                continue;
            }
            Err(_) => "it is not an IP address",
        };
        if failures.is_empty() {
            failures.push(format!("the requested address \"{text:.45}\" is ignored: {cause}"));
        }
    }
    named
}

/// Decides what the holder of an address needs for the Services at it, of which there is at least
/// one. The address only follows the pods of `externalTrafficPolicy: Local` if that cannot take it
/// away from another user.
pub(super) fn place(
    view: &View<'_>,
    nodes: &NodeAddresses<'_>,
    users: &[&Balancer],
    is_virtual_ip: bool,
    entry: &mut Entry,
    plan: &mut Plan,
) {
    let Some(first) = users.first().map(|it| &it.service) else {
        return;
    };
    let selector = |service: &Service| service.spec.as_ref().and_then(|it| it.selector.clone());
    let has_same_pods = |other: &Stored<Service>| {
        other.namespace() == first.namespace() && selector(other) == selector(first)
    };
    entry.service = Some((first.namespace().to_owned(), first.name().to_owned()));
    entry.needs_endpoint = !is_virtual_ip
        && !entry.needs_proxy
        && users.iter().all(|it| is_local(&it.service) && has_same_pods(&it.service));
    // Services stay reachable even if no proxy is.
    entry.needs_proxy = entry.needs_proxy && has_ready_proxy(view);
    for user in users.iter().filter(|it| !entry.needs_endpoint && is_local(&it.service)) {
        let serving = serving_nodes(view, &user.service);
        if !nodes.names().all(|node| serving.contains(node)) {
            let message = "externalTrafficPolicy: Local cannot be honoured at a shared address, \
                           because the address may be on a node without a pod of the Service. Run \
                           a pod on each node, add addresses to the setting address-pool, or use \
                           the policy Cluster.";
            plan.warn(&user.service, FAILED, message);
        }
    }
}

/// The addresses in the status of a Service or an Ingress.
pub(super) fn status_addresses(object: &Value) -> Vec<IpAddr> {
    let entries = items(&object["status"]["loadBalancer"]["ingress"]).iter();
    entries.filter_map(|entry| text(&entry["ip"]).parse().ok()).collect()
}

pub(super) fn set_status(value: &mut Value, addresses: &[String], ports: &Ports) {
    let ports: Vec<Value> =
        ports.iter().map(|(protocol, port)| json!({"port": port, "protocol": protocol})).collect();
    let ingress: Vec<Value> =
        addresses.iter().map(|ip| json!({"ip": ip, "ipMode": "VIP", "ports": ports})).collect();
    value["status"]["loadBalancer"] =
        if ingress.is_empty() { json!({}) } else { json!({"ingress": ingress}) };
}

pub(super) fn has_addresses(object: &Object) -> bool {
    object.typed::<Service>().is_ok_and(|service| {
        let status = service.status.as_ref();
        let ingress = status.and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
        ingress.is_some_and(|ingress| !ingress.is_empty())
    })
}

pub(super) fn is_local(service: &Service) -> bool {
    let spec = service.spec.as_ref();
    spec.and_then(|spec| spec.external_traffic_policy.as_deref()) == Some("Local")
}
