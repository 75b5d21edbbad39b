//! Resolves NetworkPolicies incrementally: only policies that have changed, or that have a peer
//! that has gained or lost a pod.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::{
    NetworkPolicy, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicySpec,
};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kontiki_apimachinery::network_policy::{Peers, Policy, Port, PortNumbers, RESOURCE, Rule};
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_feed::{PROXY_RULES_FIELD, SET_ASIDE_FIELD};
use kontiki_policy::network_policy::policy_excess;
use kontiki_state::{Collection, Key, Object, Snapshot};
use serde::Serialize;
use serde_json::Value;

use super::proxy::Proxy;
use super::selections::{Endpoint, Query, Scope, SelectionId, Selections};
use super::{PolicySet, ResolvedPolicy};

/// The maximum number of addresses that are read for one policy. A pod counts for each peer that
/// selects it.
const MAX_ADDRESSES: usize = 1_000_000;
/// The maximum size of a resolved policy, which must fit into a message to a node.
const MAX_POLICY_BYTES: usize = kontiki_base::limits::RPC_MESSAGE_BYTES / 4 * 3;

/// The resolved policies at the revision of the last `update`.
#[derive(Default)]
pub(super) struct Resolver {
    policies: Collection,
    selections: Selections,
    proxy: Proxy,
    /// The selections that each policy has acquired.
    acquired: BTreeMap<Key, BTreeSet<SelectionId>>,
    pub(super) resolved: PolicySet,
}

impl Resolver {
    /// Catches up with a snapshot, and returns whether `resolved` has changed. An unchanged policy
    /// keeps its `Arc`, so that sessions can compare pointers.
    pub(super) fn update(&mut self, snapshot: &Snapshot) -> bool {
        let mut has_changed = false;
        for key in self.outdated(snapshot) {
            has_changed |= self.resolve(key, snapshot);
        }
        has_changed
    }

    /// The policies that have to be resolved again.
    fn outdated(&mut self, snapshot: &Snapshot) -> BTreeSet<Key> {
        let mut keys = self.selections.catch_up(snapshot);
        let policies = snapshot.collection(RESOURCE);
        for policy in self.policies.diff(&policies) {
            keys.extend(policy.old.or(policy.new).map(|it| it.key.clone()));
        }
        self.policies = policies;
        let proxy = Proxy::new(snapshot);
        if proxy != self.proxy {
            self.proxy = proxy;
            keys.extend(self.resolved.keys().cloned());
        }
        keys
    }

    /// Returns whether the result has changed.
    fn resolve(&mut self, key: Key, snapshot: &Snapshot) -> bool {
        let mut builder = Builder {
            snapshot,
            key: &key,
            proxy: &self.proxy,
            selections: &mut self.selections,
            acquired: BTreeSet::new(),
            n_addresses: 0,
        };
        let new = snapshot.get(&key).and_then(|object| builder.build(object));
        let acquired = builder.acquired;
        let before = self.acquired.remove(&key).unwrap_or_default();
        for id in before.difference(&acquired) {
            self.selections.release(id, &key);
        }
        if !acquired.is_empty() {
            self.acquired.insert(key.clone(), acquired);
        }
        let Some(new) = new else {
            return self.resolved.remove(&key).is_some();
        };
        let is_same = self.resolved.get(&key).is_some_and(|old| {
            old.json == new.json && old.object.header.uid == new.object.header.uid
        });
        if !is_same {
            self.resolved.insert(key, Arc::new(new));
        }
        !is_same
    }
}

/// Encodes a policy, with a further field for the agents that know it.
fn encode(policy: &Policy, field: Option<(&str, Value)>) -> Option<Vec<u8>> {
    #[derive(Serialize)]
    struct Extended<'a> {
        #[serde(flatten)]
        policy: &'a Policy,
        #[serde(flatten)]
        fields: BTreeMap<&'a str, Value>,
    }
    serde_json::to_vec(&Extended { policy, fields: field.into_iter().collect() }).ok()
}

fn proxy_field(rules: Vec<usize>) -> Option<(&'static str, Value)> {
    (!rules.is_empty()).then(|| (PROXY_RULES_FIELD, rules.into()))
}

/// Builds the wire form of one policy from the selections of its peers.
struct Builder<'a> {
    snapshot: &'a Snapshot,
    key: &'a Key,
    proxy: &'a Proxy,
    selections: &'a mut Selections,
    acquired: BTreeSet<SelectionId>,
    n_addresses: usize,
}

impl Builder<'_> {
    fn build(&mut self, object: Arc<Object>) -> Option<ResolvedPolicy> {
        let mut spec = object.typed::<NetworkPolicy>().ok()?.spec.clone().unwrap_or_default();
        let mut excess = policy_excess(&spec);
        if excess.is_some() {
            spec.ingress = None;
            spec.egress = None;
        }
        let proxy_rules = self.proxy.admitting_rules(&self.key.namespace, &spec);
        let mut policy = self.policy(spec);
        let mut json = encode(&policy, proxy_field(proxy_rules))?;
        if self.n_addresses > MAX_ADDRESSES || json.len() > MAX_POLICY_BYTES {
            excess = Some("its rules select too many pods in total. Use fewer rules.".to_owned());
        }
        if let Some(cause) = excess {
            // Without rules, the policy still isolates its pods.
            for rules in [&mut policy.ingress, &mut policy.egress].into_iter().flatten() {
                rules.clear();
            }
            json = encode(&policy, Some((SET_ASIDE_FIELD, cause.into())))?;
        }
        Some(ResolvedPolicy {
            object,
            pods: LabelSelector::from_object(&policy.pods).ok()?,
            json: json.into(),
        })
    }

    fn policy(&mut self, spec: NetworkPolicySpec) -> Policy {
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
        Policy { pods: spec.pod_selector.unwrap_or_default(), ingress, egress }
    }

    fn rule(
        &mut self,
        peers: Option<Vec<NetworkPolicyPeer>>,
        ports: Option<Vec<NetworkPolicyPort>>,
        is_egress: bool,
    ) -> Rule {
        let peers = peers.as_deref().filter(|peers| !peers.is_empty());
        let ports = ports.filter(|ports| !ports.is_empty()).map(|ports| {
            let ports = ports.iter();
            ports.map(|it| self.port(it, peers, is_egress)).collect()
        });
        let peers = peers.map(|peers| {
            let endpoints = self.endpoints(Some(peers), None);
            let pods: Vec<Ipv4Addr> = endpoints.into_iter().map(|(ip, _)| ip).collect();
            let blocks = peers
                .iter()
                .filter_map(|peer| peer.ip_block.clone())
                .map(|block| (block.cidr, block.except.unwrap_or_default()));
            Peers { pods, blocks: blocks.collect() }
        });
        Rule { peers, ports }
    }

    fn port(
        &mut self,
        port: &NetworkPolicyPort,
        peers: Option<&[NetworkPolicyPeer]>,
        is_egress: bool,
    ) -> Port {
        let number = |number: i32| u16::try_from(number).unwrap_or(0);
        let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
        let to = match &port.port {
            None => PortNumbers::Any,
            Some(IntOrString::Int(first)) => {
                PortNumbers::Range(number(*first), number(port.end_port.unwrap_or(*first)))
            }
            Some(IntOrString::String(name)) if is_egress => {
                PortNumbers::At(self.endpoints(peers, Some((protocol.clone(), name.clone()))))
            }
            Some(IntOrString::String(name)) => PortNumbers::Named(name.clone()),
        };
        Port { protocol, to }
    }

    /// The sorted endpoints of the pods that any of the peers selects. If `peers` is `None`, all
    /// pods are selected.
    fn endpoints(
        &mut self,
        peers: Option<&[NetworkPolicyPeer]>,
        port: Option<(String, String)>,
    ) -> Vec<Endpoint> {
        let selectors: Vec<(Scope, LabelSelector)> = match peers {
            Some(peers) => peers.iter().filter_map(|it| self.selectors(it)).collect(),
            None => vec![(Scope::All, LabelSelector::everything())],
        };
        let mut endpoints = Vec::new();
        for (scope, pods) in selectors {
            if self.n_addresses + endpoints.len() > MAX_ADDRESSES {
                break;
            }
            let port = port.clone();
            let query = Query { scope, pods, port };
            let id = self.selections.acquire(query, self.key, self.snapshot);
            self.selections.read(&id, &mut endpoints);
            self.acquired.insert(id);
        }
        self.n_addresses += endpoints.len();
        // The stable sort only has to merge the sorted runs.
        endpoints.sort();
        endpoints.dedup();
        endpoints
    }

    /// The namespaces and the pod selector of a peer. `None` if it selects no pods.
    fn selectors(&self, peer: &NetworkPolicyPeer) -> Option<(Scope, LabelSelector)> {
        if peer.ip_block.is_some() {
            return None;
        }
        let pods = match &peer.pod_selector {
            Some(selector) => LabelSelector::from_object(selector).ok()?,
            None => LabelSelector::everything(),
        };
        let scope = match &peer.namespace_selector {
            Some(selector) => Scope::Matching(LabelSelector::from_object(selector).ok()?),
            None => Scope::Namespace(Arc::clone(&self.key.namespace)),
        };
        Some((scope, pods))
    }
}

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;
