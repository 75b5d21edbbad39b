//! NetworkPolicies with the addresses of the pods that they select. They are computed once for all sessions, and only sent to
//! nodes that run a pod which they isolate.
//!
//! While there is no policy, pod changes cause no work here.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::networking::v1::{
    NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::network_policy::{Peers, Policy, Port, PortNumbers, RESOURCE, Rule};
use kontiki_apimachinery::pod::HasPhase as _;
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_base::resources::{NAMESPACES, PODS, ResourceId};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_proto::node::AssignmentChange;
use kontiki_state::{Key, Object, Snapshot, Store, Subscription};
use tokio::sync::{Notify, watch};

use crate::assignment::{change, removals, subscribe_all};

/// Changes within this time are handled together.
const DEBOUNCE: Duration = Duration::from_millis(50);
const RESOURCES: [&ResourceId; 3] = [RESOURCE, PODS, NAMESPACES];

/// A policy whose peer selectors have been resolved to addresses.
pub(crate) struct ResolvedPolicy {
    object: Arc<Object>,
    pods: LabelSelector,
    json: Bytes,
}

pub(crate) type PolicySet = BTreeMap<Key, Arc<ResolvedPolicy>>;

/// Follows a store until the last receiver is dropped.
pub(crate) fn start(store: Store) -> watch::Receiver<Arc<PolicySet>> {
    let (sender, receiver) = watch::channel(Arc::default());
    let (changed, subscriptions) = subscribe_all(&store, RESOURCES);
    changed.notify_one();
    let following = follow(store, changed, subscriptions, sender);
    spawn(TaskKind::Session, following);
    receiver
}

async fn follow(
    store: Store,
    changed: Arc<Notify>,
    _subscriptions: [Subscription; RESOURCES.len()],
    sender: watch::Sender<Arc<PolicySet>>,
) {
    loop {
        tokio::select! {
            biased;
            () = sender.closed() => return,
            () = changed.notified() => {}
        }
        let snapshot = store.snapshot();
        if snapshot.count(RESOURCE) == 0 && sender.borrow().is_empty() {
            continue;
        }
        let before = Arc::clone(&sender.borrow());
        let policies = resolve(&snapshot, &before);
        let is_unchanged = |(key, new)| before.get(key).is_some_and(|old| Arc::ptr_eq(old, new));
        if policies.len() != before.len() || !policies.iter().all(is_unchanged) {
            sender.send_replace(Arc::new(policies));
        }
        tokio::time::sleep(DEBOUNCE).await;
    }
}

/// Resolves all policies. An unchanged one keeps its `Arc` from `before`, so that sessions can compare pointers.
fn resolve(snapshot: &Snapshot, before: &PolicySet) -> PolicySet {
    let mut all = PolicySet::new();
    for object in snapshot.list(RESOURCE, None, None) {
        let Some((pods, json)) = resolve_policy(snapshot, &object) else {
            continue;
        };
        let same = before
            .get(&object.key)
            .filter(|old| old.json == json && old.object.header.uid == object.header.uid);
        let resolved = match same {
            Some(same) => Arc::clone(same),
            None => Arc::new(ResolvedPolicy {
                object: Arc::clone(&object),
                pods,
                json,
            }),
        };
        all.insert(object.key.clone(), resolved);
    }
    all
}

fn resolve_policy(snapshot: &Snapshot, object: &Object) -> Option<(LabelSelector, Bytes)> {
    let policy = object.typed::<NetworkPolicy>().ok()?;
    let spec = policy.spec.clone().unwrap_or_default();
    let selector = spec.pod_selector.clone().unwrap_or_default();
    let pods = LabelSelector::from_object(&selector).ok()?;
    let resolver = Resolver {
        snapshot,
        namespace: &object.key.namespace,
    };
    let mut resolved = resolver.policy(spec);
    resolved.pods = selector;
    Some((pods, serde_json::to_vec(&resolved).ok()?.into()))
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
            rules
                .map(|rule| self.rule(rule.from, rule.ports, false))
                .collect()
        });
        let egress = has("Egress").then(|| {
            let rules = spec.egress.into_iter().flatten();
            rules
                .map(|rule| self.rule(rule.to, rule.ports, true))
                .collect()
        });
        Policy {
            ingress,
            egress,
            ..Policy::default()
        }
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
            let blocks = peers.iter().filter_map(|peer| peer.ip_block.clone());
            let blocks = blocks.map(|block| (block.cidr, block.except.unwrap_or_default()));
            Peers {
                pods,
                blocks: blocks.collect(),
            }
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
        let Some(pods) = pods.filter(|_| peer.ip_block.is_none()) else {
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
        self.ports
            .iter()
            .find(|port| port.0 == protocol && port.1 == name)
            .map(|port| port.2)
    }
}

fn address(pod: &Object) -> Arc<PodEndpoint> {
    let Ok(address) = pod.project(|object| {
        let pod: Pod = serde_json::from_slice(&object.json_without_managed_fields())
            .unwrap_or_else(|error| {
                tracing::warn!(pod = %object.key, %error, "network policies skip a malformed pod");
                Pod::default()
            });
        let is_terminal = pod.phase().is_terminal();
        let (spec, status) = (pod.spec.unwrap_or_default(), pod.status.unwrap_or_default());
        let ip = status
            .pod_ip
            .filter(|_| !is_terminal && spec.host_network != Some(true));
        let ports = spec
            .containers
            .into_iter()
            .flat_map(|it| it.ports.unwrap_or_default());
        let named = ports.filter_map(|port| {
            let protocol = port.protocol.unwrap_or_else(|| "TCP".to_owned());
            let number = u16::try_from(port.container_port).ok()?;
            Some((protocol, port.name?, number))
        });
        Ok::<_, Infallible>(PodEndpoint {
            ip: ip.and_then(|ip| ip.parse().ok()),
            ports: named.collect(),
        })
    });
    address
}

/// The policies that an agent has been sent.
#[derive(Default)]
pub(crate) struct SentPolicies {
    policies: PolicySet,
    /// The `version` of the set from which they were chosen.
    chosen_from: (usize, u64),
}

/// The number of policies and their newest revision. It changes whenever a policy is created, edited or deleted.
fn version(all: &PolicySet) -> (usize, u64) {
    let revisions = all.values().map(|policy| policy.object.revision);
    (all.len(), revisions.max().unwrap_or(0))
}

impl SentPolicies {
    /// Records the policies that select a pod on the node as sent, and returns the changes that lead to them.
    pub(crate) fn diff(
        &mut self,
        all: &PolicySet,
        snapshot: &Snapshot,
        node: &str,
    ) -> Vec<AssignmentChange> {
        self.chosen_from = version(all);
        if all.is_empty() && self.policies.is_empty() {
            return Vec::new();
        }
        let pods = snapshot.by_field(PODS, "spec.nodeName", node);
        let selects_local_pod = |(key, policy): &(&Key, &Arc<ResolvedPolicy>)| {
            pods.iter().any(|pod| {
                pod.key.namespace == key.namespace && policy.pods.matches(&pod.header.labels[..])
            })
        };
        let desired: PolicySet = all
            .iter()
            .filter(selects_local_pod)
            .map(|(key, policy)| (key.clone(), Arc::clone(policy)))
            .collect();
        let mut changes = removals(self.policies.keys(), &desired, snapshot.revision());
        for (key, policy) in &desired {
            let sent = self.policies.get(key);
            if !sent.is_some_and(|sent| Arc::ptr_eq(sent, policy)) {
                changes.push(change(&policy.object, policy.json.clone()));
            }
        }
        self.policies = desired;
        changes
    }

    /// Like [`Self::diff`] for a node whose pods are the same, without matching selectors. Returns `None` and records nothing if
    /// more than the addresses of peers may have changed.
    pub(crate) fn diff_peers(&mut self, all: &PolicySet) -> Option<Vec<AssignmentChange>> {
        if self.chosen_from != version(all) {
            return None;
        }
        let mut changes = Vec::new();
        for (key, sent) in &mut self.policies {
            if let Some(policy) = all.get(key).filter(|policy| !Arc::ptr_eq(policy, sent)) {
                changes.push(change(&policy.object, policy.json.clone()));
                *sent = Arc::clone(policy);
            }
        }
        Some(changes)
    }
}

#[cfg(test)]
mod tests;
