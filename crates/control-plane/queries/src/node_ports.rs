//! The ports that Gateways and LoadBalancer Services compete for at the nodes' addresses.
//!
//! Everything here is read from objects, so that every replica comes to the same result.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

use k8s_openapi::api::core::v1::{Endpoints, Service};
use kontiki_base::resources::{CONFIGURATIONS, ENDPOINTS, NODE_PORT_CLAIMS, SERVICES};
use kontiki_routes::Transport;
use kontiki_routes::gateway::Gateways;
use kontiki_settings::AddressPool;
use kontiki_state::{Object, Snapshot};

use crate::cluster_settings;
use crate::gateway_addresses::is_exclusive;
use crate::gateway_resolver::GatewayResolver;

/// The ports of SSH, of traffic between replicas, and of the tunnels between nodes.
pub const MACHINE_PORTS: [(&str, i32); 4] =
    [("TCP", 22), ("TCP", 6444), ("UDP", 8472), ("UDP", 8473)];
/// The range of NodePorts in a cluster whose replicas have recorded no config.
const DEFAULT_NODE_PORTS: RangeInclusive<u16> = 30_000..=32_767;
/// The field in a Service's header that has its type, and the type of interest.
const TYPE: &str = "spec.type";
const LOAD_BALANCER: &str = "LoadBalancer";

/// The ports that Gateways use at the addresses of nodes, or at the only address of the pool.
pub fn gateway_node_ports(snapshot: &Snapshot, gateways: &Gateways) -> BTreeSet<(Transport, u16)> {
    let pool = &cluster_settings(snapshot).address_pool;
    gateways
        .parents()
        .flat_map(|parent| &parent.listeners)
        .filter_map(|listener| listener.active.as_ref())
        .filter(|listener| listener.addresses().any(|address| is_contested(pool, address)))
        .map(|listener| (listener.protocol().transport(), listener.port()))
        .collect()
}

/// Whether others use the ports of an address too. `None` stands for the shared addresses.
pub(crate) fn is_contested(pool: &AddressPool, address: Option<IpAddr>) -> bool {
    address.is_none_or(|address| !is_exclusive(pool, address))
}

pub fn is_load_balancer(service: &Object) -> bool {
    service.header.field(TYPE) == Some(LOAD_BALANCER)
}

/// The users of the nodes' ports, other than Gateways and Ingresses.
pub(crate) struct PortUsers {
    node_ports: RangeInclusive<u16>,
    /// By protocol and number.
    others: BTreeMap<(String, i32), String>,
}

impl PortUsers {
    pub(crate) fn read(resolver: &GatewayResolver<'_>) -> Self {
        let settings = resolver.settings();
        let mut others = if settings.disabled.load_balancer {
            BTreeMap::new()
        } else {
            load_balancer_ports(resolver.snapshot, &settings.address_pool)
        };
        resolver.record_collection(SERVICES);
        for (protocol, port) in MACHINE_PORTS {
            others.insert((protocol.to_owned(), port), "the machines themselves".to_owned());
        }
        if let Some(api) = resolver.typed::<Endpoints>(ENDPOINTS, "default", "kubernetes") {
            for port in api.subsets.iter().flatten().flat_map(|it| it.ports.iter().flatten()) {
                others.insert(("TCP".to_owned(), port.port), "the API".to_owned());
            }
        }
        Self { node_ports: node_port_range(resolver).unwrap_or(DEFAULT_NODE_PORTS), others }
    }

    /// Describes the user of a port, if it has one.
    pub(crate) fn user(
        &self,
        resolver: &GatewayResolver<'_>,
        transport: Transport,
        port: u16,
    ) -> Option<String> {
        // A Service keeps its NodePort if the range changes.
        let is_claimed = || resolver.find(NODE_PORT_CLAIMS, "", &port.to_string()).is_some();
        if self.node_ports.contains(&port) || is_claimed() {
            return Some("NodePorts".to_owned());
        }
        self.others.get(&(transport.as_str().to_owned(), i32::from(port))).cloned()
    }
}

fn load_balancer_ports(snapshot: &Snapshot, pool: &AddressPool) -> BTreeMap<(String, i32), String> {
    let mut users = BTreeMap::new();
    for object in snapshot.by_field(SERVICES, TYPE, LOAD_BALANCER) {
        let held = object.typed::<Service>().map(|service| held_ports(&service, pool));
        let namespace = &object.key.namespace;
        let name = &object.key.name;
        let user = format!("the LoadBalancer Service {namespace}/{name}");
        users.extend(held.into_iter().flatten().map(|port| (port, user.clone())));
    }
    users
}

/// The range in the replicas' config, which they record in the store.
fn node_port_range(resolver: &GatewayResolver<'_>) -> Option<RangeInclusive<u16>> {
    let config = resolver.find(CONFIGURATIONS, "", "config")?.value();
    let port = |key: &str| config["shared"][key].as_str()?.parse::<u16>().ok();
    Some(port("node-port-first")?..=port("node-port-last")?)
}

/// The ports that the built-in load balancer has granted a Service at a contested address. An
/// address without a list of ports has all requested ones.
fn held_ports(service: &Service, pool: &AddressPool) -> Vec<(String, i32)> {
    let Some(spec) = service.spec.as_ref().filter(|it| it.load_balancer_class.is_none()) else {
        return Vec::new();
    };
    let balancer = service.status.as_ref().and_then(|status| status.load_balancer.as_ref());
    let mut entries = balancer.into_iter().flat_map(|it| it.ingress.iter().flatten());
    let contested = entries.find(|entry| {
        let address = entry.ip.as_deref().and_then(|ip| ip.parse::<IpAddr>().ok());
        address.is_some() && is_contested(pool, address)
    });
    match contested.map(|entry| entry.ports.as_ref()) {
        None => Vec::new(),
        Some(Some(granted)) => granted.iter().map(|it| (it.protocol.clone(), it.port)).collect(),
        Some(None) => {
            let requested = spec.ports.iter().flatten();
            requested.map(|it| (it.protocol.clone().unwrap_or_default(), it.port)).collect()
        }
    }
}
