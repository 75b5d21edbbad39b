//! NetworkPolicies with the addresses of the pods that they select. They are computed once for all sessions, and only sent to
//! nodes that run a pod which they isolate.
//!
//! While there is no policy, pod changes cause no work here.

mod resolver;
mod selections;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_apimachinery::network_policy::RESOURCE;
use kontiki_apimachinery::selector::LabelSelector;
use kontiki_base::resources::{NAMESPACES, PODS, ResourceId};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_proto::node::AssignmentChange;
use kontiki_state::{Key, Object, Snapshot, Store, Subscription};
use tokio::sync::{Notify, watch};

use self::resolver::Resolver;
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
    let mut resolver = Resolver::default();
    loop {
        tokio::select! {
            biased;
            () = sender.closed() => return,
            () = changed.notified() => {}
        }
        let snapshot = store.snapshot();
        if snapshot.count(RESOURCE) == 0 && sender.borrow().is_empty() {
            resolver = Resolver::default();
            continue;
        }
        if resolver.update(&snapshot) {
            sender.send_replace(Arc::new(resolver.resolved.clone()));
        }
        drop(snapshot);
        tokio::time::sleep(DEBOUNCE).await;
    }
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
