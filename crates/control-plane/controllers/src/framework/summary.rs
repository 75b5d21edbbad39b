//! Summaries of large groups of pods, so that a reconcile only reads the pods that have changed.
//!
//! A controller describes what it needs to know about a group, such as the pods of one Job, by
//! implementing [`Summary`]. The summary of a small group is built for each reconcile. That of a
//! large group is kept, and catches up with the view's snapshot before it is used. The result is
//! the same either way, so controllers remain pure functions.
//!
//! A pod is read again after a change of:
//!
//! - the pod itself
//! - the labels of its node
//! - a PersistentVolumeClaim whose name ends in the pod's name, as those of StatefulSets do
//! - the time, if the summary has asked for that

#[cfg(test)]
mod tests;
mod tracker;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use kontiki_apimachinery::selector::LabelSelector;
use kontiki_base::resources::{NAMESPACES, NODES, PODS};
use kontiki_queries::select;
use kontiki_state::{Key, Object};
use tracker::Changes;
pub(crate) use tracker::Tracker;

use crate::{Error, Plan, View};

/// What a controller needs to know about a group of pods.
pub trait Summary: Any + Send + Sync {
    /// Everything else that the summary depends on. If this changes, all pods are read again.
    type Inputs: Clone + PartialEq + Send + Sync;

    /// Whether the summary is told about all nodes, through [`Self::set_node`].
    const READS_NODES: bool = false;

    fn new(inputs: Self::Inputs) -> Self;

    /// Adds a pod that the summary does not contain. On an error, the summary must not change.
    fn insert(&mut self, view: &View<'_>, pod: Arc<Object>) -> Result<Expiry, Error>;

    /// Removes a pod. The summary may not contain it.
    fn remove(&mut self, name: &str);

    /// Reads a node that is new or gone, or whose labels or taints have changed.
    fn set_node(&mut self, _view: &View<'_>, _name: &Arc<str>) {}

    /// Called before each use of the summary, after all changes have been applied.
    fn finish(&mut self, _view: &View<'_>) {}
}

/// When an unchanged pod has to be read again, in Unix milliseconds. For example, a ready pod
/// becomes available after some time.
pub type Expiry = Option<u64>;

/// The pods that belong to a group.
#[derive(Debug, Clone, PartialEq)]
pub struct Group {
    /// The object that defines the group. The group's summaries are dropped with that object.
    subject: Key,
    uid: Arc<str>,
    namespace: Arc<str>,
    selector: LabelSelector,
    /// Whether the group also contains the subject's dependents that the selector does not match.
    includes_dependents: bool,
}

impl Group {
    /// The pods of the subject's namespace that match a selector.
    pub fn selected_by(subject: &Object, selector: LabelSelector) -> Self {
        Self {
            subject: subject.key.clone(),
            uid: Arc::clone(&subject.header.uid),
            namespace: Arc::clone(&subject.key.namespace),
            selector,
            includes_dependents: false,
        }
    }

    /// The pods that an owner has or may adopt.
    pub fn claimed_by(owner: &Object, selector: LabelSelector) -> Self {
        Self { includes_dependents: true, ..Self::selected_by(owner, selector) }
    }

    /// All pods of a namespace.
    pub fn namespace(view: &View<'_>, name: &str) -> Self {
        let stored = view.snapshot.find(NAMESPACES, "", name);
        Self {
            subject: Key::new(NAMESPACES, "", name),
            uid: stored.map(|it| Arc::clone(&it.header.uid)).unwrap_or_default(),
            namespace: name.into(),
            selector: LabelSelector::everything(),
            includes_dependents: false,
        }
    }

    fn contains(&self, pod: &Object) -> bool {
        let is_dependent = self.includes_dependents && pod.header.owners.contains(&self.uid);
        pod.key.namespace == self.namespace
            && (is_dependent || self.selector.matches(&pod.header.labels))
    }

    fn pods(&self, view: &View<'_>) -> Vec<Arc<Object>> {
        let mut pods = select(view.snapshot, PODS, &self.namespace, &self.selector);
        if self.includes_dependents {
            let dependents = view.snapshot.by_owner_in(&self.uid, PODS, &self.namespace);
            pods.extend(dependents.filter(|it| !self.selector.matches(&it.header.labels)));
        }
        pods
    }
}

/// A summary that is up to date with a view. It dereferences to the summary.
pub struct Summarized<S: Summary> {
    summary: S,
    inputs: S::Inputs,
    /// The time of the last update.
    now_ms: u64,
    members: BTreeMap<Arc<str>, Expiry>,
    expiries: BTreeSet<(u64, Arc<str>)>,
    errors: BTreeMap<Arc<str>, Error>,
}

impl<S: Summary> Deref for Summarized<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.summary
    }
}

impl<S: Summary> Summarized<S> {
    /// Fails if the summary lacks a pod because that pod cannot be decoded.
    pub fn check(&self) -> Result<(), Error> {
        self.errors.values().next().cloned().map_or(Ok(()), Err)
    }

    /// Requeues the key for the next time at which the summary changes by itself.
    pub fn requeue_at_expiry(&self, plan: &mut Plan) {
        if let Some((at_ms, _)) = self.expiries.first() {
            plan.requeue_after_ms(at_ms.saturating_sub(self.now_ms));
        }
    }

    fn build(view: &View<'_>, group: &Group, inputs: S::Inputs) -> Self {
        let mut this = Self {
            summary: S::new(inputs.clone()),
            inputs,
            now_ms: view.now_ms,
            members: BTreeMap::new(),
            expiries: BTreeSet::new(),
            errors: BTreeMap::new(),
        };
        if S::READS_NODES {
            for node in view.snapshot.list(NODES, None, None) {
                this.summary.set_node(view, &node.key.name);
            }
        }
        for pod in group.pods(view) {
            this.insert(view, pod);
        }
        this.summary.finish(view);
        this
    }

    fn update(&mut self, view: &View<'_>, group: &Group, mut changes: Changes) {
        self.now_ms = view.now_ms;
        for node in &changes.nodes {
            self.summary.set_node(view, node);
        }
        let expired = self.expiries.iter().take_while(|(at_ms, _)| *at_ms <= view.now_ms);
        changes.pods.extend(expired.map(|(_, name)| Arc::clone(name)));
        for name in changes.pods {
            self.remove(&name);
            if let Some(pod) = view.snapshot.find(PODS, &group.namespace, &name)
                && group.contains(&pod)
            {
                self.insert(view, pod);
            }
        }
        self.summary.finish(view);
    }

    fn insert(&mut self, view: &View<'_>, pod: Arc<Object>) {
        let name = Arc::clone(&pod.key.name);
        let expiry = self.summary.insert(view, pod).unwrap_or_else(|error| {
            self.errors.insert(Arc::clone(&name), error);
            None
        });
        if let Some(at_ms) = expiry {
            self.expiries.insert((at_ms, Arc::clone(&name)));
        }
        self.members.insert(name, expiry);
    }

    fn remove(&mut self, name: &Arc<str>) {
        let Some(expiry) = self.members.remove(name) else {
            return;
        };
        if let Some(at_ms) = expiry {
            self.expiries.remove(&(at_ms, Arc::clone(name)));
        }
        self.errors.remove(name);
        self.summary.remove(name);
    }

    /// The number of objects that building the summary again would read.
    fn size(&self, view: &View<'_>) -> usize {
        let n_nodes = if S::READS_NODES { view.snapshot.count(NODES) } else { 0 };
        self.members.len() + n_nodes
    }
}

impl View<'_> {
    /// The summary of a group of pods. Drop the result before you ask for the same one again.
    pub(crate) fn summary<S: Summary>(
        &self,
        group: Group,
        inputs: S::Inputs,
    ) -> Arc<Summarized<S>> {
        let kept = self.indexes.summaries.borrow_mut().take::<S>(self.snapshot, &group);
        let summarized = match kept {
            // A summary knows when time moves it forward, but not how to go back.
            Some((mut kept, changes)) if kept.inputs == inputs && kept.now_ms <= self.now_ms => {
                kept.update(self, &group, changes);
                kept
            }
            _ => Summarized::build(self, &group, inputs),
        };
        let size = summarized.size(self);
        let summarized = Arc::new(summarized);
        self.indexes.summaries.borrow_mut().keep(self.snapshot, group, &summarized, size);
        summarized
    }
}
