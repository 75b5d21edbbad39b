//! Decides which Service gets a port at an address that several Services share.
//!
//! A Service keeps the ports that its status lists, and nodes serve only those ports. A free port
//! goes to the oldest Service that asks for it.
//!
//! Two more rules apply at the nodes' addresses, and at a pool's only address:
//! - NodePorts and the machines' own ports are never free, because the Service's rules would
//!   redirect their traffic to the Service's pods.
//! - A Service loses the ports 80 and 443 if the proxies need them and hosts are reserved for other
//!   namespaces.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use kontiki_base::resources::NODE_PORT_CLAIMS;
use kontiki_queries::{MACHINE_PORTS, proxy_port_remedy, reserved_hosts};
use serde_json::Value;

use super::allocator::Allocator;
use super::proxies::{PROXY_PORTS, Proxies};
use super::record::Directory;
use super::service::Balancer;
use crate::framework::prelude::*;

/// The maximum number of ports of one Service.
pub(super) const MAX_PORTS: usize = 4096;

/// A protocol and a number.
type Port = (String, i32);
pub(super) type Ports = BTreeSet<Port>;
/// The addresses within which a port must be unique. `Some` is one exclusive address of the pool.
/// `None` stands for all other addresses, which share one set of ports.
type Scope = Option<IpAddr>;

/// The scopes in which a Service needs its ports, and the ports that it already holds there.
pub(super) struct Holding {
    scopes: BTreeSet<Scope>,
    held: BTreeSet<(Scope, Port)>,
}

impl Holding {
    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }
}

pub(super) struct PortArbiter<'a> {
    taken: BTreeSet<(Scope, Port)>,
    /// The ports of the proxies. Services cannot get these unless they already have them.
    proxy_ports: &'a Ports,
}

impl<'a> PortArbiter<'a> {
    pub(super) fn new(
        view: &View<'_>,
        directory: &Directory,
        proxies: &'a Proxies,
        undecodable: &[Arc<Object>],
    ) -> Self {
        let api = view.settings.api_endpoints.iter().map(|(_, port)| *port);
        let api = api.chain(directory.api.map(|it| it.port())).map(|it| ("TCP", i32::from(it)));
        let mut taken = to_ports(MACHINE_PORTS.into_iter().chain(api));
        taken.extend(undecodable.iter().flat_map(|it| held(it, &Ports::new())));
        let taken = taken.into_iter().map(|port| (None, port)).collect();
        Self { taken, proxy_ports: &proxies.ports }
    }

    /// Reserves the ports that a Service already has, so that not even an older Service can take
    /// them. If two Services hold the same port, the first one keeps it. `own` are the addresses
    /// that have been exclusive so far.
    pub(super) fn hold(
        &mut self,
        balancer: &Balancer,
        allocator: &Allocator<'_>,
        own: &BTreeSet<IpAddr>,
    ) -> Holding {
        let scope = |address: &IpAddr| allocator.is_exclusive(*address).then_some(*address);
        let mut scopes: BTreeSet<Scope> = balancer.request.assigned.iter().map(scope).collect();
        scopes.extend((!balancer.uses_pool).then_some(None));
        let current = balancer.request.current.iter();
        let before: BTreeSet<Scope> =
            current.filter(|it| scope(it).is_some() || !own.contains(*it)).map(scope).collect();
        let listed = held(&balancer.service.object, &requested_ports(&balancer.service));
        let mut held = BTreeSet::new();
        for scope in scopes.intersection(&before) {
            let ports = listed.iter().map(|port| (*scope, port.clone()));
            held.extend(ports.filter(|port| self.taken.insert(port.clone())));
        }
        Holding { scopes, held }
    }

    /// Returns the ports that a Service can have. If it asks for more, also returns the reason for
    /// the refusal.
    pub(super) fn grant(
        &self,
        view: &View<'_>,
        service: &Service,
        Holding { scopes, held }: &Holding,
    ) -> (Ports, Option<String>) {
        let mut granted = requested_ports(service);
        let node_ports = node_ports(service);
        let is_foreign_node_port = |number: i32| {
            let claim = view.snapshot.find(NODE_PORT_CLAIMS, "", &number.to_string());
            claim.is_some() && !node_ports.contains(&number)
        };
        let namespace = service.metadata.namespace.as_deref().unwrap_or_default();
        let takeover = |port: &Port| {
            let serves_hosts = scopes.contains(&None)
                && PROXY_PORTS.contains(&(port.0.as_str(), port.1))
                && self.proxy_ports.contains(port);
            serves_hosts.then(|| reserved_hosts(view.snapshot).refuses_takeover(namespace))?
        };
        // The first user keeps a port: a new Ingress does not take it from a Service, nor a new
        // Service from an Ingress. The exception is a Service that would take the traffic of
        // reserved hosts, which `takeover` refuses.
        let is_free_in = |scope: Scope, port: &Port| {
            let key = (scope, port.clone());
            let is_of_proxy = scope.is_none() && self.proxy_ports.contains(port);
            let is_unused = !self.taken.contains(&key) && !is_of_proxy;
            (scope.is_some() || !is_foreign_node_port(port.1)) && (is_unused || held.contains(&key))
        };
        let is_free = |port: &Port| {
            scopes.iter().all(|scope| is_free_in(*scope, port)) && takeover(port).is_none()
        };
        let refusal = match granted.iter().find(|port| !is_free(port)) {
            Some(port @ (protocol, number)) => Some(match takeover(port) {
                Some(cause) => {
                    format!("the Service cannot have {protocol} port {number}, because {cause}")
                }
                None if scopes.contains(&None) && self.proxy_ports.contains(port) => format!(
                    "{protocol} port {number} is already used by the built-in proxy for Ingresses and Gateways. {}",
                    proxy_port_remedy(view.snapshot)
                ),
                None => format!(
                    "{protocol} port {number} is already used by another Service or by the nodes. \
                     Choose another port."
                ),
            }),
            None => (granted.len() > MAX_PORTS)
                .then(|| format!("a load balancer can have at most {MAX_PORTS} ports")),
        };
        if refusal.is_some() {
            let is_held = |port: &Port| scopes.iter().any(|it| held.contains(&(*it, port.clone())));
            granted.retain(|port| is_held(port) && is_free(port));
        }
        (granted, refusal)
    }

    pub(super) fn take(&mut self, holding: &Holding, ports: &Ports) {
        for scope in &holding.scopes {
            self.taken.extend(ports.iter().map(|port| (*scope, port.clone())));
        }
    }
}

pub(super) fn to_ports(ports: impl Iterator<Item = (&'static str, i32)>) -> Ports {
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

fn node_ports(service: &Service) -> BTreeSet<i32> {
    let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    ports.filter_map(|port| port.node_port).collect()
}

/// The ports that a Service asks for. A Service that is being deleted asks for none.
pub(super) fn requested_ports(service: &Service) -> Ports {
    if service.metadata.deletion_timestamp.is_some() {
        return Ports::new();
    }
    let spec = service.spec.as_ref();
    let ports = spec.and_then(|spec| spec.ports.as_deref()).unwrap_or_default();
    let pair = |port: &k8s_openapi::api::core::v1::ServicePort| {
        (port.protocol.clone().unwrap_or_default(), port.port)
    };
    ports.iter().map(pair).collect()
}
