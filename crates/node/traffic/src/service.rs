//! Services with their endpoints, as DNS and the proxy need them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// A Service that has neither cluster IPs nor an external name is headless.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Service {
    pub namespace: String,
    pub name: String,
    pub cluster_ips: Box<[IpAddr]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external_name: Option<String>,
    pub ports: Box<[ServicePort]>,
    pub slices: Box<[Slice]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub networks: Option<Box<Networks>>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ServicePort {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// In lower case, as SRV records spell it.
    pub protocol: String,
    pub port: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app_protocol: Option<String>,
}

/// An EndpointSlice.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Slice {
    pub ports: Box<[ServicePort]>,
    pub ready: Box<[Host]>,
    /// The endpoints that are terminating: they are not ready, but still serve.
    pub serving: Box<[IpAddr]>,
    /// The addresses in `ready` that are only listed so that their names resolve. The proxy does
    /// not use them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub names_only: BTreeSet<IpAddr>,
}

/// A ready endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    pub ip: IpAddr,
    /// The endpoint's `hostname`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<Box<str>>,
}

/// The aliases of a Service, by which other Services on its networks reach it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Networks {
    /// The service's names on each network that it is attached to, in lower case.
    pub names: BTreeMap<String, BTreeSet<String>>,
    /// Names that only this service can resolve, and the names that they stand for.
    pub links: BTreeMap<String, String>,
}

/// A pod on this node, outside of the host's network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalPod {
    pub namespace: String,
    /// The Service whose [`Networks`] decide what the pod's short names resolve to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service: Option<String>,
}

/// The node's pods. This list shows reliably which namespace an address belongs to. EndpointSlices
/// do not, because they can list any address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LocalPods {
    pub by_address: BTreeMap<IpAddr, LocalPod>,
    /// The pod CIDRs of the other nodes on this machine, as in a local cluster.
    pub sibling_cidrs: Vec<IpNet>,
}

impl LocalPods {
    pub fn is_empty(&self) -> bool {
        self.by_address.is_empty() && self.sibling_cidrs.is_empty()
    }

    /// Each pod's address with its namespace.
    pub(crate) fn namespaces(&self) -> impl Iterator<Item = (IpAddr, Arc<str>)> {
        self.by_address.iter().map(|(ip, pod)| (*ip, pod.namespace.as_str().into()))
    }

    /// Whether an address counts as a pod of `namespace` on this machine. Any address of another
    /// node on the machine counts, because one proxy serves all nodes of a machine, and does not
    /// know the pods of the others.
    pub(crate) fn contains(&self, namespace: &str, ip: IpAddr) -> bool {
        match self.by_address.get(&ip) {
            Some(pod) => pod.namespace == namespace,
            None => self.sibling_cidrs.iter().any(|cidr| cidr.contains(&ip)),
        }
    }
}

impl Service {
    pub(crate) fn is_headless(&self) -> bool {
        self.cluster_ips.is_empty() && self.external_name.is_none()
    }

    /// The ready endpoints. One that is moving to another slice may appear twice.
    pub(crate) fn hosts(&self) -> impl Iterator<Item = &Host> {
        self.slices.iter().flat_map(|slice| slice.ready.iter())
    }

    /// The endpoints to which reverse lookups lead.
    pub(crate) fn hosts_with_pointers(&self) -> impl Iterator<Item = &Host> {
        self.hosts().filter(move |host| self.is_headless() || host.name.is_some())
    }
}

/// All Services, by name and by the addresses that have reverse names, and the node's pods.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    pub pods: LocalPods,
    by_namespace: BTreeMap<String, BTreeMap<String, Arc<Service>>>,
    /// The Services by address. The number in the key distinguishes Services that share an address.
    by_ip: BTreeMap<(IpAddr, usize), Arc<Service>>,
}

impl Catalog {
    /// Adds or replaces a Service. Returns whether that has changed anything.
    pub fn insert(&mut self, service: Service) -> bool {
        if self.get(&service.namespace, &service.name).is_some_and(|old| **old == service) {
            return false;
        }
        self.remove(&service.namespace, &service.name);
        let service = Arc::new(service);
        self.by_ip.extend(index_keys(&service).map(|key| (key, Arc::clone(&service))));
        let in_namespace = self.by_namespace.entry(service.namespace.clone()).or_default();
        in_namespace.insert(service.name.clone(), service);
        true
    }

    /// Returns whether the Service existed.
    pub fn remove(&mut self, namespace: &str, name: &str) -> bool {
        let Some(in_namespace) = self.by_namespace.get_mut(namespace) else {
            return false;
        };
        let Some(service) = in_namespace.remove(name) else {
            return false;
        };
        if in_namespace.is_empty() {
            self.by_namespace.remove(namespace);
        }
        for key in index_keys(&service) {
            self.by_ip.remove(&key);
        }
        true
    }

    pub fn get(&self, namespace: &str, name: &str) -> Option<&Arc<Service>> {
        self.by_namespace.get(namespace)?.get(name)
    }

    pub fn in_namespace<'a>(
        &'a self,
        namespace: &str,
    ) -> impl Iterator<Item = &'a Arc<Service>> + use<'a> {
        self.by_namespace.get(namespace).into_iter().flat_map(BTreeMap::values)
    }

    /// The Services in which an address has a reverse name.
    pub fn at(&self, ip: IpAddr) -> impl Iterator<Item = &Arc<Service>> {
        self.by_ip.range((ip, 0)..=(ip, usize::MAX)).map(|(_, service)| service)
    }

    pub fn all(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.by_namespace.values().flat_map(BTreeMap::values)
    }
}

fn index_keys(service: &Arc<Service>) -> impl Iterator<Item = (IpAddr, usize)> {
    let id = Arc::as_ptr(service).addr();
    let hosts = service.hosts_with_pointers().map(|host| host.ip);
    service.cluster_ips.iter().copied().chain(hosts).map(move |ip| (ip, id))
}

#[cfg(test)]
impl Service {
    /// A Service in the namespace `shop`, whose port `http` leads from 80 to `target_port`.
    pub(crate) fn for_test(
        name: &str,
        cluster_ips: &[&str],
        endpoints: &[&str],
        target_port: u16,
    ) -> Self {
        let ports = |port: u16| -> Box<[ServicePort]> {
            let name = "http".into();
            let protocol = "tcp".into();
            Box::from([ServicePort { name, protocol, port, app_protocol: None }])
        };
        let ready = endpoints.iter().map(|ip| Host { ip: ip.parse().unwrap(), name: None });
        let slice = Slice { ports: ports(target_port), ready: ready.collect(), ..Slice::default() };
        Self {
            namespace: "shop".into(),
            name: name.into(),
            cluster_ips: cluster_ips.iter().map(|ip| ip.parse::<IpAddr>().unwrap()).collect(),
            ports: ports(80),
            slices: Box::from([slice]),
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaced_and_removed_services_leave_the_indexes() {
        let mut catalog = Catalog::default();
        let db = |endpoint: &str| Service::for_test("db", &[], &[endpoint], 5432);
        let n_at = |catalog: &Catalog, ip: &str| catalog.at(ip.parse().unwrap()).count();
        assert!(catalog.insert(db("10.244.1.2")));
        assert!(!catalog.insert(db("10.244.1.2")));
        assert!(catalog.insert(db("10.244.1.3")));
        assert_eq!([n_at(&catalog, "10.244.1.2"), n_at(&catalog, "10.244.1.3")], [0, 1]);
        assert!(catalog.remove("shop", "db"));
        assert!(catalog.by_ip.is_empty() && catalog.by_namespace.is_empty());
    }

    #[test]
    fn pod_is_local_to_its_own_namespace_or_on_another_node_of_the_machine() {
        let blue = LocalPod { namespace: "blue".into(), service: None };
        let pods = LocalPods {
            by_address: [([10, 244, 1, 2].into(), blue)].into(),
            sibling_cidrs: vec!["10.244.2.0/24".parse().unwrap()],
        };
        for (namespace, ip, expected) in [
            ("blue", "10.244.1.2", true),
            ("red", "10.244.1.2", false),
            ("blue", "10.244.2.2", true),
            ("blue", "10.96.0.7", false),
        ] {
            assert_eq!(pods.contains(namespace, ip.parse().unwrap()), expected, "{namespace} {ip}");
        }
    }
}
