//! Translates Service, EndpointSlice and Node objects for the network crate.
//!
//! Slices are read once and kept in short: a change costs what it touches, however many services there are. Each family of
//! addresses is followed for itself: what is of the other one does not parse here.

mod hints;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use hints::{Hints, Place};
use k8s_openapi::api::core::v1::{Node as NodeObject, Pod, Service as ServiceObject, ServicePort};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kontiki_apimachinery::meta::AUTHORITIES;
use kontiki_apimachinery::network_policy::Policy;
use kontiki_apimachinery::scheduling::STANDING;
use kontiki_apimachinery::selector::typed;
use kontiki_network::{
    Address, Change, Cidr, Endpoint, Host, Isolation, NodeNetwork, Peer, Port, Protocol, Second,
    Service, ServiceName, Target,
};

use crate::mirror::{Mirror, News, resource as ids};
use crate::node::Node;
use crate::pod::PodExt as _;

/// Name label of the service that a slice belongs to.
const SERVICE_NAME: &str = "kubernetes.io/service-name";
/// Label of a node with its zone.
const ZONE: &str = "topology.kubernetes.io/zone";
/// Affinity when the service names no time.
const AFFINITY: Duration = Duration::from_secs(10_800);

/// The SHA-256 hash of the authorities that the node should trust, if the server has sent it.
pub fn authorities(node: &Node) -> Option<String> {
    let service: ServiceObject = node.mirror.get(ids::SERVICES, "default", "kubernetes")?;
    service.metadata.annotations?.remove(AUTHORITIES)
}

/// Who serves what, as slices tell.
#[derive(Debug)]
pub struct Slices<A = Ipv4Addr> {
    /// By service, and by the slice's name.
    of_service: BTreeMap<ServiceName, BTreeMap<String, Slice<A>>>,
    /// The service of each slice, by namespace and name.
    services: BTreeMap<(String, String), ServiceName>,
    place: Place,
}

impl<A> Default for Slices<A> {
    fn default() -> Self {
        Self {
            of_service: BTreeMap::new(),
            services: BTreeMap::new(),
            place: Place::default(),
        }
    }
}

#[derive(Debug)]
struct Slice<A> {
    ports: Vec<(String, Protocol, u16)>,
    endpoints: Vec<Served<A>>,
}

/// An endpoint of a slice; its port is that of the service's port in question.
#[derive(Debug)]
struct Served<A> {
    endpoint: Endpoint<A>,
    /// Its own name, if it has one.
    name: Option<Box<str>>,
    hints: Hints,
}

impl<A: Address> Slices<A> {
    /// The services that news speak of.
    pub fn follow(&mut self, mut news: News, mirror: &Mirror, node_name: &str) -> Vec<Change<A>> {
        if news.complete {
            *self = Self::default();
        }
        if news.nodes {
            let place = place(mirror, node_name);
            if self.place != place {
                self.place = place; // hints mean others now
                news.slices.extend(self.services.keys().cloned());
            }
        }
        let mut touched: BTreeSet<ServiceName> = news
            .services
            .into_iter()
            .map(|(namespace, name)| ServiceName { namespace, name })
            .collect();
        for key in news.slices {
            let found = mirror.get::<EndpointSlice>(ids::ENDPOINT_SLICES, &key.0, &key.1);
            touched.extend(self.set(key, found));
        }
        let change = |name: ServiceName| {
            let object = mirror.get::<ServiceObject>(ids::SERVICES, &name.namespace, &name.name);
            let service = object.and_then(|object| self.service(&name, &object));
            (name, service)
        };
        touched.into_iter().map(change).collect()
    }

    /// Replaces a slice; tells the services that it belonged and belongs to.
    fn set(&mut self, key: (String, String), slice: Option<EndpointSlice>) -> Vec<ServiceName> {
        let mut touched = Vec::new();
        if let Some(before) = self.services.remove(&key) {
            if let Some(slices) = self.of_service.get_mut(&before) {
                slices.remove(&key.1);
                if slices.is_empty() {
                    self.of_service.remove(&before);
                }
            }
            touched.push(before);
        }
        let labels = slice
            .as_ref()
            .and_then(|slice| slice.metadata.labels.as_ref());
        let owner = labels.and_then(|labels| labels.get(SERVICE_NAME)).cloned();
        if let (Some(slice), Some(name)) = (slice, owner) {
            let namespace = key.0.clone();
            let service = ServiceName { namespace, name };
            let slices = self.of_service.entry(service.clone()).or_default();
            slices.insert(key.1.clone(), short(&slice, &self.place));
            self.services.insert(key, service.clone());
            touched.push(service);
        }
        touched
    }

    fn service(&self, name: &ServiceName, object: &ServiceObject) -> Option<Service<A>> {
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
            seconds.map_or(AFFINITY, |seconds| {
                Duration::from_secs(seconds.max(1) as u64)
            })
        });
        let status = object.status.as_ref();
        let balancer = status.and_then(|status| status.load_balancer.as_ref()?.ingress.as_ref());
        let local = |policy: &Option<String>| policy.as_deref() == Some("Local");
        let slices = self.of_service.get(name);
        let slices: Vec<&Slice<A>> = slices.into_iter().flat_map(BTreeMap::values).collect();
        let ready = slices
            .iter()
            .flat_map(|slice| &slice.endpoints)
            .filter(|served| served.endpoint.ready);
        let hosts: BTreeSet<Host<A>> = ready
            .map(|served| Host {
                ip: served.endpoint.ip,
                name: served.name.clone(),
            })
            .collect();
        let ports = spec.ports.iter().flatten();
        Some(Service {
            name: name.clone(),
            target,
            // A balancer that ends connections itself sends to other addresses.
            ingress_ips: balancer
                .into_iter()
                .flatten()
                .filter(|ingress| ingress.ip_mode.as_deref() != Some("Proxy"))
                .filter_map(|ingress| ingress.ip.as_deref()?.parse().ok())
                .collect(),
            ingress_sources: parsed(&spec.load_balancer_source_ranges),
            external_ips: parsed(&spec.external_ips),
            health_check_port: spec
                .health_check_node_port
                .and_then(|port| u16::try_from(port).ok())
                .filter(|port| *port > 0),
            affinity,
            internal_local: local(&spec.internal_traffic_policy),
            external_local: local(&spec.external_traffic_policy),
            ports: ports.filter_map(|port| self::port(port, &slices)).collect(),
            hosts: hosts.into_iter().collect(),
        })
    }
}

fn port<A: Address>(port: &ServicePort, slices: &[&Slice<A>]) -> Option<Port<A>> {
    let protocol = protocol(port.protocol.as_deref())?;
    let name = port.name.clone().unwrap_or_default();
    let endpoints = slices.iter().flat_map(|slice| {
        let served = slice
            .ports
            .iter()
            .find(|it| it.0 == name && it.1 == protocol);
        let at = |number: u16| {
            let all = slice.endpoints.iter();
            all.map(move |served| {
                let endpoint = Endpoint {
                    port: number,
                    ..served.endpoint.clone()
                };
                (endpoint, served.hints)
            })
        };
        served.map(|it| at(it.2)).into_iter().flatten()
    });
    Some(Port {
        endpoints: hints::chosen(endpoints.collect()),
        name,
        protocol,
        port: u16::try_from(port.port).ok()?,
        node_port: port
            .node_port
            .and_then(|port| u16::try_from(port).ok())
            .filter(|port| *port > 0),
    })
}

/// Where a node is, as its object tells.
fn place(mirror: &Mirror, node_name: &str) -> Place {
    let node: Option<NodeObject> = mirror.get(STANDING, "", node_name);
    let labels = node.and_then(|node| node.metadata.labels);
    Place {
        node: node_name.to_owned(),
        zone: labels
            .and_then(|mut it| it.remove(ZONE))
            .unwrap_or_default(),
    }
}

fn short<A: Address>(slice: &EndpointSlice, place: &Place) -> Slice<A> {
    let ports = slice.ports.iter().flatten().filter_map(|port| {
        let number = u16::try_from(port.port?).ok()?;
        let name = port.name.clone().unwrap_or_default();
        Some((name, protocol(port.protocol.as_deref())?, number))
    });
    let mut endpoints = Vec::new();
    for endpoint in &slice.endpoints {
        let conditions = endpoint.conditions.clone().unwrap_or_default();
        // Absent means ready, and serving as ready says.
        let ready = conditions.ready != Some(false);
        for ip in endpoint.addresses.iter().filter_map(|it| it.parse().ok()) {
            let found = Endpoint {
                ip,
                port: 0,
                ready,
                serving: conditions.serving.unwrap_or(ready),
                terminating: conditions.terminating == Some(true),
                local: endpoint.node_name.as_deref() == Some(&*place.node),
                near: true,
            };
            let name = endpoint.hostname.as_deref().filter(|name| !name.is_empty());
            endpoints.push(Served {
                endpoint: found,
                name: name.map(Box::from),
                hints: Hints::new(endpoint.hints.as_ref(), place),
            });
        }
    }
    Slice {
        ports: ports.collect(),
        endpoints,
    }
}

fn parsed<T: std::str::FromStr>(texts: &Option<Vec<String>>) -> Vec<T> {
    let texts = texts.iter().flatten();
    texts.filter_map(|text| text.trim().parse().ok()).collect()
}

/// A protocol by its word in objects.
pub fn protocol(word: Option<&str>) -> Option<Protocol> {
    match word.unwrap_or("TCP") {
        "TCP" => Some(Protocol::Tcp),
        "UDP" => Some(Protocol::Udp),
        "SCTP" => Some(Protocol::Sctp),
        _ => None,
    }
}

/// The policies that isolate pods of this node.
pub fn policies(mirror: &Mirror) -> Vec<Isolation> {
    let policies = mirror.named::<Policy>(ids::POLICIES);
    if policies.is_empty() {
        return Vec::new();
    }
    let pods = mirror.pods();
    let isolation = |((namespace, name), policy): ((String, String), Policy)| {
        let selected = pods.iter().filter(|(_, pod)| {
            pod.namespace() == namespace
                && !pod.on_host_network()
                && typed::matches(&policy.pods, pod.metadata.labels.as_ref())
        });
        let selected = selected.map(|(uid, pod)| (uid.clone(), named_ports(pod)));
        Isolation {
            name: format!("{namespace}/{name}"),
            pods: selected.collect(),
            policy,
        }
    };
    policies.into_iter().map(isolation).collect()
}

fn named_ports(pod: &Pod) -> Vec<(String, String, u16)> {
    let ports = pod
        .spec()
        .containers
        .iter()
        .flat_map(|it| it.ports.iter().flatten());
    let named = ports.filter_map(|port| {
        let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
        let number = u16::try_from(port.container_port).ok()?;
        Some((protocol, port.name.clone()?, number))
    });
    named.collect()
}

/// The network of the node according to the Node objects; `None` while this node has no pod CIDR.
pub fn network(node: &Node) -> Option<NodeNetwork> {
    let settings = node.settings.lock().clone();
    let mut own = None;
    let mut peers = Vec::new();
    for object in node.mirror.list::<NodeObject>(ids::NODES) {
        let spec = object.spec.clone().unwrap_or_default();
        let cidrs = spec.pod_cidrs.iter().flatten().chain(&spec.pod_cidr);
        let Some(pod_cidr) = first(cidrs.clone()) else {
            continue;
        };
        let second: Option<Cidr<Ipv6Addr>> = first(cidrs);
        if object.metadata.name.as_deref() == Some(node.name.as_str()) {
            own = Some((pod_cidr, second));
        } else if let Some(node_ip) = internal_ip(&object) {
            peers.push(Peer {
                pod_cidr,
                node_ip,
                second: second.zip(internal_ip(&object)),
            });
        }
    }
    peers.sort();
    let (pod_cidr, second) = own?;
    let second = || {
        Some(Second {
            pod_cidr: second?,
            cluster_cidr: first(settings.cluster_cidr.split(','))?,
            service_cidr: first(settings.service_cidr.split(','))?,
            node_ip: node.second_ip()?,
        })
    };
    Some(NodeNetwork {
        pod_cidr,
        second: second(),
        cluster_cidr: first(settings.cluster_cidr.split(','))?,
        service_cidr: first(settings.service_cidr.split(','))?,
        dns_ip: settings.dns.parse().ok()?,
        domain: settings.domain,
        node_ip: node.ip,
        peers,
    })
}

/// The first of some texts that is of a family.
fn first<T: std::str::FromStr>(texts: impl IntoIterator<Item: AsRef<str>>) -> Option<T> {
    let mut texts = texts.into_iter();
    texts.find_map(|text| text.as_ref().trim().parse().ok())
}

fn internal_ip<A: Address>(object: &NodeObject) -> Option<A> {
    let addresses = object.status.as_ref()?.addresses.as_ref()?;
    let internal = addresses.iter().filter(|it| it.type_ == "InternalIP");
    first(internal.map(|address| &address.address))
}
