//! The claims on Service addresses: finds free addresses, and builds the operations that claim and
//! release them.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kontiki_apimachinery::field_error::FieldError;
use kontiki_apimachinery::meta::Meta;
use kontiki_base::random::Random;
use kontiki_base::resources::{
    CLUSTER_IP_CLAIMS, IP_ADDRESSES, NODE_PORT_CLAIMS, ResourceId, SERVICES,
};
use kontiki_base::status::Status;
use kontiki_scheme::kind::Kind;
use kontiki_state::{Header, Key, Object, Op, Precondition, Snapshot};
use serde_json::{Value, json};

use super::fields::Allocations;
use super::networks::{Network, networks};
use crate::registry::Registry;

/// The label of an IPAddress with the name of the component that has created it.
const MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
/// The value of that label for upstream's allocator. Such an object was copied from another
/// cluster, and must not block the address of the Service that was copied with it.
const ALLOCATOR: &str = "ipallocator.k8s.io";
pub(super) const PORT_TAKEN: &str = "provided port is already allocated";
/// The number of random attempts before falling back to a linear search.
const RANDOM_ATTEMPTS: usize = 16;

/// Allocates addresses and ports for one Service, from the registry's snapshot.
pub(super) struct Allocator<'a> {
    registry: &'a Registry,
    kind: &'a Kind,
    snapshot: &'a Snapshot,
    service: Value,
    /// The addresses and ports that were already chosen for this Service.
    picked: BTreeSet<String>,
    /// The ports that other Services' load balancers hold. They answer at the nodes' addresses, as
    /// NodePorts do.
    balanced: OnceLock<BTreeSet<u64>>,
}

/// The port numbers in the status of a LoadBalancer Service.
struct BalancedPorts(Vec<u64>);

fn balanced_ports(service: &Object) -> Arc<BalancedPorts> {
    let Ok(ports) = service.project(|service| {
        // A Service that does not decode gets no rules on the nodes, so it holds no port there.
        let value = service.value();
        let ports = value["status"]["loadBalancer"]["ingress"][0]["ports"].as_array();
        let numbers = ports.into_iter().flatten().filter_map(|it| it["port"].as_u64());
        Ok::<_, Infallible>(BalancedPorts(numbers.collect()))
    });
    ports
}

impl<'a> Allocator<'a> {
    pub(super) fn new(registry: &'a Registry, kind: &'a Kind, service: &Value) -> Self {
        let service = json!({"metadata": service["metadata"]});
        let snapshot = &registry.snapshot;
        Self {
            registry,
            kind,
            snapshot,
            service,
            picked: BTreeSet::new(),
            balanced: OnceLock::new(),
        }
    }

    fn random(&self) -> &dyn Random {
        &*self.registry.random
    }

    fn is_free(&self, resource: &ResourceId, name: &str) -> bool {
        // Users and their controllers reserve an address by creating an IPAddress with its name.
        let is_reserved = || {
            let address = self.snapshot.find(IP_ADDRESSES, "", name);
            address.is_some_and(|address| address.header.label(MANAGED_BY) != Some(ALLOCATOR))
        };
        !self.picked.contains(name)
            && self.snapshot.find(resource, "", name).is_none()
            && (resource != CLUSTER_IP_CLAIMS || !is_reserved())
            && (resource != NODE_PORT_CLAIMS || !self.is_balanced(name))
    }

    fn is_balanced(&self, port: &str) -> bool {
        let balanced = self.balanced.get_or_init(|| {
            let own = Meta::new(&self.service).uid();
            let mut ports = BTreeSet::new();
            for service in self.snapshot.by_field(SERVICES, "spec.type", "LoadBalancer") {
                if *service.header.uid != *own {
                    ports.extend(balanced_ports(&service).0.iter().copied());
                }
            }
            ports
        });
        port.parse().is_ok_and(|port: u64| balanced.contains(&port))
    }

    fn networks(&self, family: &str) -> Vec<Network> {
        networks(&self.registry.service_ranges, self.snapshot, family)
    }

    /// Whether the cluster has addresses of a family.
    pub(super) fn has_family(&self, family: &str) -> bool {
        !self.networks(family).is_empty()
    }

    /// A free ClusterIP of a family. Low addresses are used last, because users choose those by
    /// hand.
    pub(super) fn free_ip(&mut self, family: &str) -> Result<String, Status> {
        for network in self.networks(family) {
            let low = 256.min(network.last / 16);
            let ip = self.pick(CLUSTER_IP_CLAIMS, low, network.last, |offset| {
                network.at(offset).to_string()
            });
            if let Some(ip) = ip {
                return Ok(ip);
            }
        }
        let message = "failed to allocate a serviceIP: range is full";
        Err(Status::internal(message))
    }

    /// A free NodePort.
    pub(super) fn free_port(&mut self) -> Result<u16, Status> {
        let range = self.registry.service_ranges.node_ports.clone();
        let start = u32::from(*range.start());
        let end = u32::from(*range.end());
        let low = 86.min((end - start) / 32);
        let port = self
            .pick(NODE_PORT_CLAIMS, low, end - start + 1, |offset| (start + offset).to_string());
        port.and_then(|port| port.parse().ok())
            .ok_or_else(|| Status::internal("failed to allocate a nodePort: range is full"))
    }

    fn pick(
        &mut self,
        resource: &ResourceId,
        low: u32,
        end: u32,
        name: impl Fn(u32) -> String,
    ) -> Option<String> {
        let span = u64::from(end.saturating_sub(low).max(1));
        let random = (0..RANDOM_ATTEMPTS).map(|_| low + self.random().below(span) as u32);
        let picks: Vec<u32> = random.filter(|offset| *offset < end).collect();
        let first = if resource == CLUSTER_IP_CLAIMS { 1 } else { 0 };
        let mut names = picks.into_iter().chain(low.max(first)..end).chain(first..low).map(name);
        let found = names.find(|name| self.is_free(resource, name))?;
        self.picked.insert(found.clone());
        Some(found)
    }

    /// Rejects an address that is already allocated or outside the Service ranges.
    pub(super) fn check_ip(&self, ip: &str) -> Result<(), Status> {
        let family = if ip.contains(':') { "IPv6" } else { "IPv4" };
        let networks = self.networks(family);
        let message = if networks.iter().any(|network| network.contains(ip)) {
            if self.is_free(CLUSTER_IP_CLAIMS, ip) {
                return Ok(());
            }
            "provided IP is already allocated".to_owned()
        } else if networks.is_empty() {
            format!("{family} is not configured on this cluster")
        } else {
            let ranges = networks.iter();
            let ranges = ranges.map(|network| format!("{}/{}", network.address, network.prefix));
            let ranges = ranges.collect::<Vec<_>>().join(", ");
            format!(
                "the provided IP ({ip}) is not in the valid range. The range of valid IPs is {ranges}"
            )
        };
        let detail = format!("failed to allocate IP {ip}: {message}");
        Err(self.invalid(FieldError::invalid("spec.clusterIPs", json!([ip]), detail)))
    }

    pub(super) fn check_port(&self, idx: usize, port: i64) -> Result<(), Status> {
        self.why_unavailable(port)
            .map_or(Ok(()), |detail| Err(self.invalid_port(idx, port, &detail)))
    }

    pub(super) fn invalid_port(&self, idx: usize, port: i64, detail: &str) -> Status {
        let field = format!("spec.ports[{idx}].nodePort");
        self.invalid(FieldError::invalid(field, port, detail))
    }

    /// Why a Service cannot have a node port that it asks for.
    pub(super) fn why_unavailable(&self, port: i64) -> Option<String> {
        let range = &self.registry.service_ranges.node_ports;
        if !u16::try_from(port).is_ok_and(|port| range.contains(&port)) {
            return Some(format!(
                "provided port is not in the valid range. The range of valid ports is {}-{}",
                range.start(),
                range.end()
            ));
        }
        (!self.is_free(NODE_PORT_CLAIMS, &port.to_string())).then(|| PORT_TAKEN.to_owned())
    }

    /// Keeps [`Self::free_port`] from choosing a port that the Service names itself.
    pub(super) fn reserve(&mut self, port: u16) {
        self.picked.insert(port.to_string());
    }

    fn invalid(&self, error: FieldError) -> Status {
        self.invalid_fields(&[error])
    }

    pub(super) fn invalid_fields(&self, errors: &[FieldError]) -> Status {
        self.kind.invalid(&self.service, errors)
    }

    /// The operations that claim the addresses that are only in `after`, and release those that are
    /// only in `before`.
    pub(super) fn into_claims(self, before: &Allocations, after: &Allocations) -> Vec<Op> {
        let meta = Meta::new(&self.service);
        let uid = meta.uid();
        let owner = format!("{}/{}", meta.namespace(), meta.name());
        let named = |allocations: &Allocations| -> BTreeSet<(&'static ResourceId, String)> {
            let ips = allocations.ips.iter().map(|ip| (CLUSTER_IP_CLAIMS, ip.clone()));
            ips.chain(allocations.ports.iter().map(|port| (NODE_PORT_CLAIMS, port.to_string())))
                .collect()
        };
        let before = named(before);
        let after = named(after);
        let mut ops = Vec::new();
        for (resource, name) in after.difference(&before) {
            let header = Header { uid: Arc::from(uid), ..Header::default() };
            let bytes = Bytes::from(json!({"service": owner}).to_string());
            ops.push(Op::Create { key: Key::new(*resource, "", name.as_str()), header, bytes });
        }
        for (resource, name) in before.difference(&after) {
            let held = self.snapshot.find(resource, "", name);
            // Only release claims that belong to this Service.
            if held.is_some_and(|held| *held.header.uid == *uid) {
                let key = Key::new(*resource, "", name.as_str());
                ops.push(Op::Delete { key, pre: Precondition::uid(uid) });
            }
        }
        ops
    }
}
