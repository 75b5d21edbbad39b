//! NetworkPolicies with the addresses of the pods that they select. They are computed once for all
//! sessions, and only sent to nodes that run a pod which they isolate.
//!
//! While there is no policy, pod changes cause no work here.

mod proxy;
mod resolver;
mod selections;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_apimachinery::network_policy::RESOURCE;
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_base::resources::{CONFIG_MAPS, INGRESS_CLASSES, NAMESPACES, PODS, ResourceId};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_proto::node::AssignmentChange;
use kontiki_queries::SelectorIndex;
use kontiki_state::{Key, Object, Revision, Store, Subscription};
use tokio::sync::{Notify, watch};

use self::resolver::Resolver;
use crate::assignment::{change, removals, subscribe_all};

/// Changes within this time are handled together.
const DEBOUNCE: Duration = Duration::from_millis(50);
const RESOURCES: [&ResourceId; 5] = [RESOURCE, PODS, NAMESPACES, INGRESS_CLASSES, CONFIG_MAPS];

/// A policy whose peer selectors have been resolved to addresses.
struct ResolvedPolicy {
    object: Arc<Object>,
    pods: LabelSelector,
    json: Bytes,
}

type PolicySet = BTreeMap<Key, Arc<ResolvedPolicy>>;
/// The number of policies and their newest revision. The pair changes whenever a policy is created,
/// edited or deleted.
type Version = (usize, Revision);

/// All policies, prepared so that a session's work does not grow with their number.
#[derive(Default)]
pub(crate) struct Policies {
    resolved: PolicySet,
    version: Version,
    /// The selectors of the pods that the policies isolate.
    selectors: Arc<SelectorIndex>,
}

impl Policies {
    pub(crate) fn count(&self) -> usize {
        self.resolved.len()
    }

    fn successor(&self, resolved: PolicySet) -> Self {
        let revisions = resolved.values().map(|policy| policy.object.revision);
        let version = (resolved.len(), revisions.max().unwrap_or(0));
        let selectors = if version == self.version {
            Arc::clone(&self.selectors)
        } else {
            let mut selectors = SelectorIndex::default();
            for (key, policy) in &resolved {
                selectors.insert(&key.namespace, &key.name, policy.pods.clone());
            }
            Arc::new(selectors)
        };
        Self { resolved, version, selectors }
    }

    fn isolating(&self, pod: &Object) -> Vec<(Key, Arc<ResolvedPolicy>)> {
        let namespace = &pod.key.namespace;
        self.selectors
            .matching(namespace, &pod.header.labels)
            .into_iter()
            .filter_map(|name| {
                let key = Key::new(RESOURCE, Arc::clone(namespace), name);
                let policy = Arc::clone(self.resolved.get(&key)?);
                Some((key, policy))
            })
            .collect()
    }
}

/// Follows a store until the last receiver is dropped.
pub(crate) fn start(store: Store) -> watch::Receiver<Arc<Policies>> {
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
    sender: watch::Sender<Arc<Policies>>,
) {
    let mut resolver = Resolver::default();
    loop {
        tokio::select! {
            biased;
            () = sender.closed() => return,
            () = changed.notified() => {}
        }
        let snapshot = store.snapshot();
        if snapshot.count(RESOURCE) == 0 && sender.borrow().count() == 0 {
            resolver = Resolver::default();
            continue;
        }
        if resolver.update(&snapshot) {
            let policies = sender.borrow().successor(resolver.resolved.clone());
            sender.send_replace(Arc::new(policies));
        }
        drop(snapshot);
        tokio::time::sleep(DEBOUNCE).await;
    }
}

/// The policies that an agent has been sent.
#[derive(Default)]
pub(crate) struct SentPolicies {
    policies: PolicySet,
    /// The version of all policies at the time when `policies` were chosen from them.
    chosen_from: Version,
}

impl SentPolicies {
    /// Records the policies that select one of the node's pods as sent, and returns the changes
    /// since the last call.
    pub(crate) fn diff<'a>(
        &mut self,
        all: &Policies,
        pods: impl Iterator<Item = &'a Object>,
        revision: Revision,
    ) -> Vec<AssignmentChange> {
        self.chosen_from = all.version;
        if all.resolved.is_empty() && self.policies.is_empty() {
            return Vec::new();
        }
        let desired: PolicySet = pods.flat_map(|pod| all.isolating(pod)).collect();
        let mut changes = removals(self.policies.keys(), &desired, revision);
        for (key, policy) in &desired {
            let sent = self.policies.get(key);
            if !sent.is_some_and(|sent| Arc::ptr_eq(sent, policy)) {
                changes.push(change(&policy.object, policy.json.clone()));
            }
        }
        self.policies = desired;
        changes
    }

    /// Like [`Self::diff`] for a node whose pods have not changed, without matching selectors.
    /// Returns `None` and records nothing if anything other than the addresses of peers may have
    /// changed.
    pub(crate) fn diff_peers(&mut self, all: &Policies) -> Option<Vec<AssignmentChange>> {
        if self.chosen_from != all.version {
            return None;
        }
        let mut changes = Vec::new();
        for (key, sent) in &mut self.policies {
            if let Some(policy) = all.resolved.get(key).filter(|it| !Arc::ptr_eq(it, sent)) {
                changes.push(change(&policy.object, policy.json.clone()));
                *sent = Arc::clone(policy);
            }
        }
        Some(changes)
    }
}

#[cfg(test)]
mod tests;
