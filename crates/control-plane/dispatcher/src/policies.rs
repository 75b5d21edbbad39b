//! NetworkPolicies with the addresses of the pods that they select. They are computed once for all sessions, and only sent to
//! nodes that run a pod which they isolate.
//!
//! Without a policy, pods cost nothing here.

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
use kontiki_apimachinery::network_policy::{Peers, Policy, Port, RESOURCE, Rule, To};
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_proto::node::AssignmentChange;
use kontiki_state::{Interest, Key, Object, Snapshot, Store, Subscription, Waker};
use tokio::sync::{Notify, watch};

use crate::assignment::{change, removal};

/// Changes that come together are worked out together.
const GATHER: Duration = Duration::from_millis(50);
/// What a resolved policy depends on.
const RESOURCES: [&str; 3] = [RESOURCE, "pods", "namespaces"];

/// One policy as nodes get it.
pub(crate) struct Resolved {
    object: Arc<Object>,
    pods: LabelSelector,
    json: Bytes,
}

/// All policies of one moment.
pub(crate) type All = BTreeMap<Key, Arc<Resolved>>;

/// Follows a store until nobody asks any more.
pub(crate) fn start(store: Store) -> watch::Receiver<Arc<All>> {
    let (sender, receiver) = watch::channel(Arc::default());
    let changed = Arc::new(Notify::new());
    let subscriptions = RESOURCES.map(|resource| {
        let changed = Arc::clone(&changed);
        let waker: Waker = Arc::new(move || changed.notify_one());
        store.subscribe(&Interest::resource(resource), waker)
    });
    changed.notify_one();
    spawn(
        TaskKind::Session,
        follow(store, changed, subscriptions, sender),
    );
    receiver
}

async fn follow(
    store: Store,
    changed: Arc<Notify>,
    _subscriptions: [Subscription; RESOURCES.len()],
    sender: watch::Sender<Arc<All>>,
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
        let all = resolve(&snapshot, &before);
        let same = all.len() == before.len()
            && all
                .iter()
                .all(|(key, it)| before.get(key).is_some_and(|old| Arc::ptr_eq(old, it)));
        if !same {
            sender.send_replace(Arc::new(all));
        }
        tokio::time::sleep(GATHER).await;
    }
}

/// The policies of a snapshot; what comes to the same as before is the same.
fn resolve(snapshot: &Snapshot, before: &All) -> All {
    let mut all = All::new();
    for object in snapshot.list(RESOURCE, None, None) {
        let Some((pods, json)) = of_policy(snapshot, &object) else {
            continue;
        };
        let same = before.get(&object.key);
        let same =
            same.filter(|old| old.json == json && old.object.header.uid == object.header.uid);
        let resolved = match same {
            Some(same) => Arc::clone(same),
            None => Arc::new(Resolved {
                object: Arc::clone(&object),
                pods,
                json,
            }),
        };
        all.insert(object.key.clone(), resolved);
    }
    all
}

fn of_policy(snapshot: &Snapshot, object: &Object) -> Option<(LabelSelector, Bytes)> {
    let policy = object.typed::<NetworkPolicy>().ok()?;
    let spec = policy.spec.clone().unwrap_or_default();
    let selector = spec.pod_selector.clone().unwrap_or_default();
    let pods = LabelSelector::from_object(&selector).ok()?;
    let within = Within {
        snapshot,
        namespace: &object.key.namespace,
    };
    let resolved = within.policy(spec);
    let json = serde_json::to_vec(&Policy {
        pods: selector,
        ..resolved
    });
    Some((pods, json.ok()?.into()))
}

/// What a policy's namespace sees.
struct Within<'a> {
    snapshot: &'a Snapshot,
    namespace: &'a str,
}

impl Within<'_> {
    fn policy(&self, spec: NetworkPolicySpec) -> Policy {
        let types = spec.policy_types.unwrap_or_default();
        // Defaulting fills the types in; a policy without them isolates what comes in.
        let has = |word: &str| types.iter().any(|it| it == word);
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
        outward: bool,
    ) -> Rule {
        let peers = peers.filter(|peers| !peers.is_empty());
        let ports = ports.filter(|ports| !ports.is_empty());
        let pods = || match &peers {
            Some(peers) => peers.iter().flat_map(|peer| self.pods(peer)).collect(),
            None => self.all(None, &LabelSelector::everything()),
        };
        let port = |port: &NetworkPolicyPort| {
            let number = |number: &i32| u16::try_from(*number).unwrap_or(0);
            let protocol = port.protocol.clone().unwrap_or_else(|| "TCP".to_owned());
            let to = match &port.port {
                None => To::Any,
                Some(IntOrString::Int(first)) => To::Range(
                    number(first),
                    number(port.end_port.as_ref().unwrap_or(first)),
                ),
                Some(IntOrString::String(name)) if outward => {
                    let at = |pod: Arc<Address>| {
                        let port = pod.port(&protocol, name)?;
                        Some((pod.ip?, port))
                    };
                    let pods: Vec<Arc<Address>> = pods();
                    let mut named: Vec<_> = pods.into_iter().filter_map(at).collect();
                    named.sort();
                    named.dedup();
                    To::At(named)
                }
                Some(IntOrString::String(name)) => To::Named(name.clone()),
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
    fn pods(&self, peer: &NetworkPolicyPeer) -> Vec<Arc<Address>> {
        let parsed = |selector| LabelSelector::from_object(selector).ok();
        let pods = match &peer.pod_selector {
            Some(selector) => parsed(selector),
            None => Some(LabelSelector::everything()),
        };
        let Some(pods) = pods.filter(|_| peer.ip_block.is_none()) else {
            return Vec::new();
        };
        let Some(namespaces) = &peer.namespace_selector else {
            return self.all(Some(self.namespace), &pods);
        };
        let Some(namespaces) = parsed(namespaces) else {
            return Vec::new();
        };
        let all = self.snapshot.list("namespaces", None, None);
        let chosen = all.filter(|namespace| namespaces.matches(&namespace.header.labels[..]));
        chosen
            .flat_map(|namespace| self.all(Some(&namespace.key.name), &pods))
            .collect()
    }

    fn all(&self, namespace: Option<&str>, selector: &LabelSelector) -> Vec<Arc<Address>> {
        let pods = self.snapshot.list("pods", namespace, None);
        let chosen = pods.filter(|pod| selector.matches(&pod.header.labels[..]));
        chosen
            .map(|pod| address(&pod))
            .filter(|pod| pod.ip.is_some())
            .collect()
    }
}

/// Where a pod is found.
#[derive(Default)]
struct Address {
    /// None for pods without an address of their own, or with none any more.
    ip: Option<Ipv4Addr>,
    /// Protocol, name and number.
    ports: Vec<(String, String, u16)>,
}

impl Address {
    fn port(&self, protocol: &str, name: &str) -> Option<u16> {
        let found = self.ports.iter();
        let mut found = found.filter(|port| port.0 == protocol && port.1 == name);
        found.next().map(|port| port.2)
    }
}

fn address(pod: &Object) -> Arc<Address> {
    let make = |pod: &Object| {
        let pod: Pod = serde_json::from_slice(&pod.lean_json()).unwrap_or_default();
        let (spec, status) = (pod.spec.unwrap_or_default(), pod.status.unwrap_or_default());
        let over = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
        let ip = status
            .pod_ip
            .filter(|_| !over && spec.host_network != Some(true));
        let ports = spec
            .containers
            .into_iter()
            .flat_map(|it| it.ports.unwrap_or_default());
        let named = ports.filter_map(|port| {
            let protocol = port.protocol.unwrap_or_else(|| "TCP".to_owned());
            let number = u16::try_from(port.container_port).ok()?;
            Some((protocol, port.name?, number))
        });
        Ok::<_, Infallible>(Address {
            ip: ip.and_then(|ip| ip.parse().ok()),
            ports: named.collect(),
        })
    };
    match pod.project(make) {
        Ok(address) => address,
        Err(never) => match never {},
    }
}

/// What a node has been sent.
#[derive(Default)]
pub(crate) struct Sent(BTreeMap<Key, Arc<Resolved>>);

impl Sent {
    /// Notes what a node needs now, and returns how that differs from what it has.
    pub(crate) fn difference(
        &mut self,
        all: &All,
        snapshot: &Snapshot,
        node: &str,
    ) -> Vec<AssignmentChange> {
        if all.is_empty() && self.0.is_empty() {
            return Vec::new();
        }
        let pods = snapshot.by_field("pods", "spec.nodeName", node);
        let concerns = |(key, policy): &(&Key, &Arc<Resolved>)| {
            pods.iter().any(|pod| {
                pod.key.namespace == key.namespace && policy.pods.matches(&pod.header.labels[..])
            })
        };
        let wanted = all.iter().filter(concerns);
        let wanted: All = wanted
            .map(|(key, policy)| (key.clone(), Arc::clone(policy)))
            .collect();
        let gone = self.0.keys().filter(|key| !wanted.contains_key(*key));
        let mut changes: Vec<AssignmentChange> = gone
            .map(|key| removal(key, "", snapshot.revision()))
            .collect();
        for (key, policy) in &wanted {
            let known = self.0.get(key);
            if !known.is_some_and(|known| Arc::ptr_eq(known, policy)) {
                changes.push(change(&policy.object, policy.json.clone()));
            }
        }
        self.0 = wanted;
        changes
    }

    /// Forgets everything: the next difference is complete.
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests;
