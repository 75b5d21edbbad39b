//! Translates Service, EndpointSlice and Node objects for the network crate.
//!
//! EndpointSlices are converted once and indexed by their Service, so the cost of a change does not
//! depend on the number of Services. Each address family is tracked separately, and ignores
//! addresses of the other one.

mod hints;
pub(super) mod nodes;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::Ipv4Addr;
use std::time::Duration;

use hints::{Hints, Topology};
use k8s_openapi::api::core::v1::{Node as NodeObject, Pod, Service as ServiceObject, ServicePort};
use kontiki_agent_core::cache::{NetworkDelta, ObjectCache, parse};
use kontiki_agent_core::pod::PodExt as _;
use kontiki_apimachinery::label_selector;
use kontiki_apimachinery::meta::{AUTHORITIES_ANNOTATION, PROXY_NAME, PROXY_NAME_LABEL};
use kontiki_apimachinery::network_policy::{self, Policy};
use kontiki_apimachinery::pod::sidecars::long_running_ports;
use kontiki_apimachinery::scheduling::OWN_NODE_RESOURCE;
use kontiki_base::resources;
use kontiki_feed::{CompactSlice, PROXY_RULES_FIELD, SET_ASIDE_FIELD};
use kontiki_network::{
    Address, Change, Endpoint, Ipv6Config, Isolation, NamedPorts, NodeNetwork, Peer, Port,
    Protocol, Service, ServiceName, Target, Warning, budget,
};
use serde_json::value::RawValue;

use crate::network::NetworkManager;

const ZONE: &str = "topology.kubernetes.io/zone";
const DEFAULT_AFFINITY: Duration = Duration::from_secs(10_800);

/// The SHA-256 hash of the CAs that the node should trust, if the server has sent it.
pub fn authorities(cache: &ObjectCache) -> Option<String> {
    let service: ServiceObject = cache.get(resources::SERVICES, "default", "kubernetes")?;
    service.metadata.annotations?.remove(AUTHORITIES_ANNOTATION)
}

#[derive(Debug)]
pub struct Slices<A = Ipv4Addr> {
    /// The EndpointSlices of each Service, by the name of the slice.
    by_service: BTreeMap<ServiceName, BTreeMap<String, Slice<A>>>,
    /// The service of each slice, by namespace and name.
    services: BTreeMap<(String, String), ServiceName>,
    topology: Topology,
    /// A warning for each Service that is too large for the node to serve in full.
    pub warnings: BTreeMap<ServiceName, Warning>,
}

impl<A> Default for Slices<A> {
    fn default() -> Self {
        Self {
            by_service: BTreeMap::new(),
            services: BTreeMap::new(),
            topology: Topology::default(),
            warnings: BTreeMap::new(),
        }
    }
}

#[derive(Debug)]
struct Slice<A> {
    ports: Vec<(String, Protocol, u16)>,
    endpoints: Vec<SliceEndpoint<A>>,
}

/// An endpoint of an EndpointSlice. Its port is left unset here, and is filled in for each port of
/// the Service.
#[derive(Debug)]
struct SliceEndpoint<A> {
    endpoint: Endpoint<A>,
    hints: Hints,
}

impl<A: Address> Slices<A> {
    /// Applies a delta, and returns the new state of all Services that it affects.
    pub fn follow(
        &mut self,
        mut delta: NetworkDelta,
        cache: &ObjectCache,
        node_name: &str,
    ) -> Vec<Change<A>> {
        if delta.complete {
            *self = Self::default();
        }
        if delta.nodes {
            let topology = topology(cache, node_name);
            if self.topology != topology {
                self.topology = topology; // All hints have to be evaluated again.
                delta.slices.extend(self.services.keys().cloned());
            }
        }
        let mut touched: BTreeSet<ServiceName> = delta
            .services
            .into_iter()
            .map(|(namespace, name)| ServiceName { namespace, name })
            .collect();
        for key in delta.slices {
            let found = cache.slice(&key);
            touched.extend(self.set(key, found.as_deref()));
        }
        let change = |name: ServiceName| {
            let object =
                cache.get::<ServiceObject>(resources::SERVICES, &name.namespace, &name.name);
            let mut service = object.as_ref().and_then(|it| convert_service::<A>(&name, it));
            let is_limited = service.as_mut().is_some_and(|it| self.add_endpoints(it));
            self.warnings.remove(&name);
            if is_limited {
                let message = "this Service has too many combinations of ports, addresses and endpoints, so \
                     each node serves only some of them. Split the Service into smaller ones.";
                let warning = Warning::for_service(&name, "ServiceTooLarge", message.to_owned());
                self.warnings.insert(name.clone(), warning);
            }
            (name, service)
        };
        touched.into_iter().map(change).collect()
    }

    /// Replaces or removes an EndpointSlice. Returns the Services to which the slice belonged
    /// before and after the change.
    fn set(&mut self, key: (String, String), slice: Option<&CompactSlice>) -> Vec<ServiceName> {
        let mut touched = Vec::new();
        if let Some(before) = self.services.remove(&key) {
            if let Some(slices) = self.by_service.get_mut(&before) {
                slices.remove(&key.1);
                if slices.is_empty() {
                    self.by_service.remove(&before);
                }
            }
            touched.push(before);
        }
        if let Some(slice) = slice.filter(|it| !it.header.service.is_empty()) {
            let namespace = key.0.clone();
            let name = slice.header.service.clone();
            let service = ServiceName { namespace, name };
            let slices = self.by_service.entry(service.clone()).or_default();
            slices.insert(key.1.clone(), convert_slice(slice, &self.topology));
            self.services.insert(key, service.clone());
            touched.push(service);
        }
        touched
    }

    /// Fills in the endpoints of a Service's ports. Returns whether the Service had to be cut down
    /// to its budget.
    fn add_endpoints(&self, service: &mut Service<A>) -> bool {
        let slices = self.by_service.get(&service.name);
        let mut by_port: BTreeMap<(String, Protocol), Vec<Source<'_, A>>> = BTreeMap::new();
        let mut n_items = service.ports.len();
        for slice in slices.into_iter().flat_map(BTreeMap::values) {
            n_items += slice.endpoints.len();
            for (name, protocol, number) in &slice.ports {
                let sources = by_port.entry((name.clone(), *protocol)).or_default();
                sources.push((*number, slice.endpoints.as_slice()));
            }
        }
        let sources = |port: &Port<A>| {
            by_port.get(&(port.name.clone(), port.protocol)).map_or(&[][..], Vec::as_slice)
        };
        let n_ports = service.ports.len().max(1);
        let mut is_limited = false;
        if n_ports * service.external_addresses().count() > budget::MAX_ENTRIES {
            service.external_ips.clear();
            service.ingress_ips.truncate(budget::MAX_ENTRIES / n_ports);
            is_limited = true;
        }
        let has_node_ports = service.ports.iter().any(|port| port.node_port.is_some());
        let n_addresses = 1 + usize::from(has_node_ports) + service.external_addresses().count();
        let mut n_allowed = budget::entries(n_items) / n_addresses;
        if service.affinity.is_some() {
            n_allowed = n_allowed.min(budget::MAX_AFFINITY_SETS);
        }
        let all = service.ports.iter().flat_map(sources);
        let mut max_per_port = usize::MAX;
        if all.map(|(_, endpoints)| endpoints.len()).sum::<usize>() > n_allowed {
            max_per_port = (n_allowed / n_ports).max(1);
            // With a single endpoint per port, session affinity makes no difference.
            if max_per_port == 1 {
                service.affinity = None;
            }
            is_limited = true;
        }
        for port in &mut service.ports {
            port.endpoints = endpoints(sources(port), max_per_port);
        }
        is_limited
    }
}

/// Converts a Service object. The ports of the result have no endpoints yet.
fn convert_service<A: Address>(name: &ServiceName, object: &ServiceObject) -> Option<Service<A>> {
    let spec = object.spec.as_ref()?;
    let target = match spec.cluster_ip.as_deref() {
        _ if spec.type_.as_deref() == Some("ExternalName") => {
            Target::External(spec.external_name.clone()?)
        }
        Some("None") => Target::Headless,
        first => {
            let all = spec.cluster_ips.iter().flatten().map(String::as_str);
            let mut own = first.into_iter().chain(all);
            Target::Virtual(own.find_map(|ip| ip.parse().ok())?)
        }
    };
    let affinity = (spec.session_affinity.as_deref() == Some("ClientIP")).then(|| {
        let config = spec.session_affinity_config.as_ref();
        let seconds = config.and_then(|config| config.client_ip.as_ref()?.timeout_seconds);
        seconds.map_or(DEFAULT_AFFINITY, |seconds| Duration::from_secs(seconds.max(1) as u64))
    });
    let status = object.status.as_ref();
    let balancer = status.and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
    let local = |policy: &Option<String>| policy.as_deref() == Some("Local");
    let ports = spec.ports.iter().flatten();
    let mut service = Service {
        name: name.clone(),
        target,
        // A load balancer in `Proxy` mode terminates connections, so no packet for its address
        // reaches the node.
        ingress_ips: balancer
            .into_iter()
            .flatten()
            .filter(|ingress| ingress.ip_mode.as_deref() != Some("Proxy"))
            .filter_map(|ingress| ingress.ip.as_deref()?.parse().ok())
            .collect(),
        ingress_ports: balancer
            .into_iter()
            .flatten()
            .filter_map(|ingress| ingress.ports.as_deref().filter(|all| !all.is_empty()))
            .map(|all| {
                let granted = all.iter();
                granted
                    .filter_map(|it| protocol(Some(&it.protocol)).zip(port_number(Some(it.port))))
                    .collect::<BTreeSet<_>>()
            })
            .reduce(|one, other| &one & &other),
        ingress_sources: parsed(&spec.load_balancer_source_ranges),
        external_ips: parsed(&spec.external_ips),
        health_check_port: port_number(spec.health_check_node_port),
        affinity,
        internal_local: local(&spec.internal_traffic_policy),
        external_local: local(&spec.external_traffic_policy),
        ports: ports.filter_map(port).collect(),
    };
    // Without ports, a Service gets no rules. It stays in the catalog, so that no other Service can
    // claim its cluster IP as an external address.
    if is_for_another_proxy(object) {
        service.ports.clear();
        service.health_check_port = None;
    }
    Some(service)
}

fn is_for_another_proxy(service: &ServiceObject) -> bool {
    let labels = service.metadata.labels.as_ref();
    let proxy = labels.and_then(|labels| labels.get(PROXY_NAME_LABEL));
    proxy.is_some_and(|name| name != PROXY_NAME)
}

fn port<A: Address>(port: &ServicePort) -> Option<Port<A>> {
    Some(Port {
        name: port.name.clone().unwrap_or_default(),
        protocol: protocol(port.protocol.as_deref())?,
        port: u16::try_from(port.port).ok()?,
        node_port: port_number(port.node_port),
        endpoints: Vec::new(),
    })
}

/// The number of a port in an EndpointSlice, and the endpoints of that slice.
type Source<'a, A> = (u16, &'a [SliceEndpoint<A>]);

/// Returns up to `limit` endpoints of a port. Each EndpointSlice contributes an equal share.
fn endpoints<A: Address>(sources: &[Source<'_, A>], limit: usize) -> Vec<Endpoint<A>> {
    let mut all: Vec<_> = sources
        .iter()
        .flat_map(|&(port, endpoints)| {
            let share = endpoints.iter().take(limit.div_ceil(sources.len()));
            share.map(move |it| (Endpoint { port, ..it.endpoint.clone() }, it.hints))
        })
        .collect();
    if all.len() > limit {
        all.sort_by_key(|(endpoint, _)| (!endpoint.ready, !endpoint.local));
        all.truncate(limit);
    }
    hints::select(all)
}

/// Converts a port number. Returns `None` if the port is unset or 0.
fn port_number(port: Option<i32>) -> Option<u16> {
    u16::try_from(port?).ok().filter(|port| *port > 0)
}

/// The name and zone of this node.
fn topology(cache: &ObjectCache, node_name: &str) -> Topology {
    let node: Option<NodeObject> = cache.get(OWN_NODE_RESOURCE, "", node_name);
    let labels = node.and_then(|node| node.metadata.labels);
    Topology {
        node: node_name.to_owned(),
        zone: labels.and_then(|mut it| it.remove(ZONE)).unwrap_or_default(),
    }
}

/// The ports of a slice, and its endpoints of one address family.
fn convert_slice<A: Address>(slice: &CompactSlice, topology: &Topology) -> Slice<A> {
    let ports = slice.header.ports.iter().filter_map(|port| {
        let number = u16::try_from(port.port?).ok()?;
        let protocol_name = (!port.protocol.is_empty()).then_some(port.protocol.as_str());
        Some((port.name.clone(), protocol(protocol_name)?, number))
    });
    let mut endpoints = Vec::new();
    for ((address, _), endpoint) in &slice.endpoints {
        let Some(ip) = A::from_ip(*address) else {
            continue;
        };
        endpoints.push(SliceEndpoint {
            endpoint: Endpoint {
                ip,
                port: 0,
                ready: endpoint.ready,
                serving: endpoint.serving,
                terminating: endpoint.terminating,
                local: endpoint.node_name == topology.node,
                near: true,
            },
            hints: Hints::new(endpoint, topology),
        });
    }
    // A Service that exceeds its budget uses only the first endpoints. Ready and local endpoints
    // come first. The others are in a different order on each node, to spread the load.
    endpoints.sort_by_cached_key(|SliceEndpoint { endpoint, .. }: &SliceEndpoint<A>| {
        let mut hasher = DefaultHasher::new();
        (&topology.node, endpoint.ip).hash(&mut hasher);
        (!endpoint.ready, !endpoint.local, hasher.finish())
    });
    Slice { ports: ports.collect(), endpoints }
}

fn parsed<T: std::str::FromStr>(texts: &Option<Vec<String>>) -> Vec<T> {
    texts.iter().flatten().filter_map(|text| text.trim().parse().ok()).collect()
}

pub fn protocol(name: Option<&str>) -> Option<Protocol> {
    match name.unwrap_or("TCP") {
        "TCP" => Some(Protocol::Tcp),
        "UDP" => Some(Protocol::Udp),
        "SCTP" => Some(Protocol::Sctp),
        _ => None,
    }
}

pub fn policies(cache: &ObjectCache) -> Vec<Isolation> {
    let policies = cache.list_json(network_policy::RESOURCE);
    if policies.is_empty() {
        return Vec::new();
    }
    let pods = cache.pods();
    let pods: Vec<(&String, &Pod, NamedPorts)> = pods
        .iter()
        .filter(|(_, pod)| !pod.on_host_network())
        .map(|(uid, pod)| (uid, &**pod, named_ports(pod).into()))
        .collect();
    let isolation = |((namespace, name), json): ((String, String), bytes::Bytes)| {
        let policy: Policy = parse(&json)?;
        let selected = pods
            .iter()
            .filter(|(_, pod, _)| {
                pod.namespace() == namespace
                    && label_selector::matches(&policy.pods, pod.metadata.labels.as_ref())
            })
            .map(|(uid, _, ports)| ((*uid).clone(), ports.clone()));
        let fields: BTreeMap<String, Box<RawValue>> = kontiki_base::json::from_slice(&json).ok()?;
        let field = |name: &str| fields.get(name).map(|it| it.get());
        let proxy_rules = field(PROXY_RULES_FIELD).and_then(|it| serde_json::from_str(it).ok());
        Some(Isolation {
            name: format!("{namespace}/{name}"),
            pods: selected.collect(),
            proxy_rules: proxy_rules.unwrap_or_default(),
            set_aside: field(SET_ASIDE_FIELD).and_then(|it| serde_json::from_str(it).ok()),
            policy,
        })
    };
    policies.into_iter().filter_map(isolation).collect()
}

fn named_ports(pod: &Pod) -> Vec<(String, String, u16)> {
    long_running_ports(pod.spec())
        .filter_map(|port| {
            let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
            let number = u16::try_from(port.container_port).ok()?;
            Some((protocol, port.name.clone()?, number))
        })
        .collect()
}

/// The network of the node according to the Node objects; `None` while this node has no pod CIDR.
pub fn network(network: &NetworkManager) -> Option<NodeNetwork> {
    let settings = network.settings();
    let mut own = None;
    let mut peers = Vec::new();
    let mut externals = BTreeMap::new();
    let own_ip = network.node.ip();
    let mut nodes = network.nodes.lock();
    nodes.update(&network.cache, &network.announcements);
    for (name, node) in nodes.iter() {
        if name == network.node.name {
            own = Some((node.pod_cidr, node.ipv6_pod_cidr));
        } else if let Some(node_ip) = node.peer_ip(own_ip, &network.node.external_addresses) {
            let external = node.external.filter(|it| it.ip != node_ip);
            externals.extend(external.map(|it| (node.pod_cidr, it)));
            peers.push(Peer {
                pod_cidr: node.pod_cidr,
                node_ip,
                ipv6: node.ipv6_pod_cidr.zip(node.ipv6),
                announcement: node.announcement,
            });
        }
    }
    drop(nodes);
    network.pod_network.set_external_addresses(externals);
    peers.sort();
    let (pod_cidr, ipv6) = own?;
    let cluster_cidr = settings.cluster_cidr?;
    let service_cidr = settings.service_cidr?;
    let ipv6 = || {
        Some(Ipv6Config {
            pod_cidr: ipv6?,
            cluster_cidr: cluster_cidr.ipv6?.into(),
            service_cidr: service_cidr.ipv6?.into(),
            node_ip: network.node_ipv6()?,
        })
    };
    Some(NodeNetwork {
        pod_cidr,
        ipv6: ipv6(),
        cluster_cidr: cluster_cidr.ipv4.into(),
        service_cidr: service_cidr.ipv4.into(),
        dns_ip: settings.dns?,
        domain: settings.domain,
        node_ip: own_ip,
        peers,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn service_of_another_proxy_keeps_its_address_but_is_not_served() {
        let name = ServiceName { namespace: "default".to_owned(), name: "web".to_owned() };
        let convert = |labels| {
            let spec = json!({
                "clusterIP": "10.96.0.7", "healthCheckNodePort": 30001, "ports": [{"port": 80}],
            });
            let object = json!({"metadata": {"labels": labels}, "spec": spec});
            let object = kontiki_base::json::from_value(&object).unwrap();
            convert_service::<Ipv4Addr>(&name, &object).unwrap()
        };
        let plain = convert(json!({}));
        assert_eq!(plain.ports.len(), 1);
        assert_eq!(convert(json!({PROXY_NAME_LABEL: "kontiki"})), plain);
        for proxy in ["other", ""] {
            let unserved = Service { ports: Vec::new(), health_check_port: None, ..plain.clone() };
            assert_eq!(convert(json!({PROXY_NAME_LABEL: proxy})), unserved);
        }
    }

    #[test]
    fn policies_can_name_the_ports_of_sidecars() {
        let pod = json!({"spec": {
            "containers": [{"name": "main"}],
            "initContainers": [
                {"name": "once", "ports": [{"name": "setup", "containerPort": 81}]},
                {"name": "proxy", "restartPolicy": "Always",
                    "ports": [{"name": "mesh", "containerPort": 82}]},
            ],
        }});
        let pod: Pod = kontiki_base::json::from_slice(pod.to_string().as_bytes()).unwrap();
        assert_eq!(named_ports(&pod), [("TCP".to_owned(), "mesh".to_owned(), 82)]);
    }
}
