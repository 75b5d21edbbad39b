//! Resolves all policies from scratch, by scanning and decoding pods. Tests compare the incremental
//! resolver with this reference implementation.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;

use bytes::Bytes;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::networking::v1::{
    NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::network_policy::{Peers, Policy, Port, PortNumbers, RESOURCE, Rule};
use kontiki_apimachinery::pod::HasPhase as _;
use kontiki_apimachinery::pod::sidecars::long_running_ports;
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_base::resources::{NAMESPACES, PODS};
use kontiki_state::{Key, Object, Snapshot};

use super::{Proxy, encode, proxy_field};

/// The wire form of each policy.
pub(super) fn resolve(snapshot: &Snapshot) -> BTreeMap<Key, Bytes> {
    snapshot
        .list(RESOURCE, None, None)
        .filter_map(|object| Some((object.key.clone(), resolve_policy(snapshot, &object)?)))
        .collect()
}

fn resolve_policy(snapshot: &Snapshot, object: &Object) -> Option<Bytes> {
    let policy = object.typed::<NetworkPolicy>().ok()?;
    let spec = policy.spec.clone().unwrap_or_default();
    let selector = spec.pod_selector.clone().unwrap_or_default();
    LabelSelector::from_object(&selector).ok()?;
    let resolver = Resolver { snapshot, namespace: &object.key.namespace };
    let proxy_rules = Proxy::new(snapshot).admitting_rules(&object.key.namespace, &spec);
    let mut resolved = resolver.policy(spec);
    resolved.pods = selector;
    Some(encode(&resolved, proxy_field(proxy_rules))?.into())
}

/// Resolves selectors relative to a policy's namespace.
struct Resolver<'a> {
    snapshot: &'a Snapshot,
    namespace: &'a str,
}

impl Resolver<'_> {
    fn policy(&self, spec: NetworkPolicySpec) -> Policy {
        let types = spec.policy_types.unwrap_or_default();
        // Defaulting sets the types. A policy without any isolates ingress.
        let has = |policy_type: &str| types.iter().any(|it| it == policy_type);
        let ingress = (types.is_empty() || has("Ingress")).then(|| {
            let rules = spec.ingress.into_iter().flatten();
            rules.map(|rule| self.rule(rule.from, rule.ports, false)).collect()
        });
        let egress = has("Egress").then(|| {
            let rules = spec.egress.into_iter().flatten();
            rules.map(|rule| self.rule(rule.to, rule.ports, true)).collect()
        });
        Policy { ingress, egress, ..Policy::default() }
    }

    fn rule(
        &self,
        peers: Option<Vec<NetworkPolicyPeer>>,
        ports: Option<Vec<NetworkPolicyPort>>,
        is_egress: bool,
    ) -> Rule {
        let peers = peers.filter(|peers| !peers.is_empty());
        let ports = ports.filter(|ports| !ports.is_empty());
        let pods = || match &peers {
            Some(peers) => peers.iter().flat_map(|peer| self.pods(peer)).collect(),
            None => self.select(None, &LabelSelector::everything()),
        };
        let port = |port: &NetworkPolicyPort| {
            let number = |number: &i32| u16::try_from(*number).unwrap_or(0);
            let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
            let to = match &port.port {
                None => PortNumbers::Any,
                Some(IntOrString::Int(first)) => PortNumbers::Range(
                    number(first),
                    number(port.end_port.as_ref().unwrap_or(first)),
                ),
                Some(IntOrString::String(name)) if is_egress => {
                    let endpoint = |pod: Arc<PodEndpoint>| {
                        let port = pod.port(&protocol, name)?;
                        Some((pod.ip?, port))
                    };
                    let pods: Vec<Arc<PodEndpoint>> = pods();
                    let mut named: Vec<_> = pods.into_iter().filter_map(endpoint).collect();
                    named.sort();
                    named.dedup();
                    PortNumbers::At(named)
                }
                Some(IntOrString::String(name)) => PortNumbers::Named(name.clone()),
            };
            Port { protocol, to }
        };
        let ports = ports.map(|ports| ports.iter().map(port).collect());
        let peers = peers.map(|peers| {
            let pods = peers.iter().flat_map(|peer| self.pods(peer));
            let mut pods: Vec<Ipv4Addr> = pods.filter_map(|pod| pod.ip).collect();
            pods.sort();
            pods.dedup();
            let blocks = peers
                .iter()
                .filter_map(|peer| peer.ip_block.clone())
                .map(|block| (block.cidr, block.except.unwrap_or_default()));
            Peers { pods, blocks: blocks.collect() }
        });
        Rule { peers, ports }
    }

    /// Pods that a peer selects.
    fn pods(&self, peer: &NetworkPolicyPeer) -> Vec<Arc<PodEndpoint>> {
        let parsed = |selector| LabelSelector::from_object(selector).ok();
        let pods = match &peer.pod_selector {
            Some(selector) => parsed(selector),
            None => Some(LabelSelector::everything()),
        };
        if peer.ip_block.is_some() {
            return Vec::new();
        }
        let Some(pods) = pods else {
            return Vec::new();
        };
        let Some(namespaces) = &peer.namespace_selector else {
            return self.select(Some(self.namespace), &pods);
        };
        let Some(namespaces) = parsed(namespaces) else {
            return Vec::new();
        };
        self.snapshot
            .list(NAMESPACES, None, None)
            .filter(|namespace| namespaces.matches(&namespace.header.labels[..]))
            .flat_map(|namespace| self.select(Some(&namespace.key.name), &pods))
            .collect()
    }

    fn select(&self, namespace: Option<&str>, selector: &LabelSelector) -> Vec<Arc<PodEndpoint>> {
        self.snapshot
            .list(PODS, namespace, None)
            .filter(|pod| selector.matches(&pod.header.labels[..]))
            .map(|pod| address(&pod))
            .filter(|pod| pod.ip.is_some())
            .collect()
    }
}

/// The IP address and named ports of a pod.
struct PodEndpoint {
    /// `None` if the pod has no address yet, uses the host's network or has terminated.
    ip: Option<Ipv4Addr>,
    /// Protocol, name and number.
    ports: Vec<(String, String, u16)>,
}

impl PodEndpoint {
    fn port(&self, protocol: &str, name: &str) -> Option<u16> {
        self.ports.iter().find(|port| port.0 == protocol && port.1 == name).map(|port| port.2)
    }
}

fn address(pod: &Object) -> Arc<PodEndpoint> {
    let Ok(address) = pod.project(|object| {
        let pod: Pod = kontiki_base::json::from_slice(&object.json_without_managed_fields())
            .unwrap_or_else(|error| {
                tracing::warn!(pod = %object.key, %error, "skipping a malformed pod while resolving network policies");
                Pod::default()
            });
        let is_terminal = pod.phase().is_terminal();
        let spec = pod.spec.unwrap_or_default();
        let status = pod.status.unwrap_or_default();
        let ip = if is_terminal || spec.host_network == Some(true) { None } else { status.pod_ip };
        let named = long_running_ports(&spec).filter_map(|port| {
            let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
            let number = u16::try_from(port.container_port).ok()?;
            Some((protocol, port.name.clone()?, number))
        });
        Ok::<_, Infallible>(PodEndpoint {
            ip: ip.and_then(|ip| ip.parse().ok()),
            ports: named.collect(),
        })
    });
    address
}
