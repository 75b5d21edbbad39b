//! Services and controllers of pods, for spreading: a pod without constraints of its own is spread together with the pods that
//! its Services and its controller select (upstream's `helper.DefaultSelector`).

use std::collections::{BTreeMap, BTreeSet};

use crate::labels::{Labels, Selector};
use crate::pod_info::{PodInfo, PodSet};

/// A controller that selects pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// `v1` ReplicationController.
    ReplicationController,
    /// `apps/v1` ReplicaSet.
    ReplicaSet,
    /// `apps/v1` StatefulSet.
    StatefulSet,
}

impl Owner {
    fn of(api_version: &str, kind: &str) -> Option<Self> {
        match (api_version, kind) {
            ("v1", "ReplicationController") => Some(Self::ReplicationController),
            ("apps/v1", "ReplicaSet") => Some(Self::ReplicaSet),
            ("apps/v1", "StatefulSet") => Some(Self::StatefulSet),
            _ => None,
        }
    }
}

type Pair = (String, String, String);

/// All that is known.
#[derive(Debug, Default)]
pub struct Workloads {
    services: BTreeMap<(String, String), Labels>,
    /// Names of Services by namespace and the first pair of their selector.
    by_pair: BTreeMap<Pair, BTreeSet<String>>,
    owners: BTreeMap<(Owner, String, String), Selector>,
}

fn first_pair(namespace: &str, selector: &Labels) -> Option<Pair> {
    let (key, value) = selector.first_key_value()?;
    Some((namespace.to_owned(), key.clone(), value.clone()))
}

impl Workloads {
    /// A Service was created, changed, or deleted (`None`).
    pub fn set_service(&mut self, namespace: &str, name: &str, selector: Option<Labels>) {
        let key = (namespace.to_owned(), name.to_owned());
        if self.services.get(&key) == selector.as_ref() {
            return;
        }
        let old = self.services.remove(&key);
        if let Some(pair) = old.and_then(|old| first_pair(namespace, &old))
            && let Some(names) = self.by_pair.get_mut(&pair)
        {
            names.remove(name);
            if names.is_empty() {
                self.by_pair.remove(&pair);
            }
        }
        if let Some(selector) = selector
            && let Some(pair) = first_pair(namespace, &selector)
        {
            self.by_pair
                .entry(pair)
                .or_default()
                .insert(name.to_owned());
            self.services.insert(key, selector);
        }
    }

    /// A controller was created, changed, or deleted (`None`).
    pub fn set_owner(
        &mut self,
        owner: Owner,
        namespace: &str,
        name: &str,
        selector: Option<Selector>,
    ) {
        let key = (owner, namespace.to_owned(), name.to_owned());
        match selector {
            Some(selector) => drop(self.owners.insert(key, selector)),
            None => drop(self.owners.remove(&key)),
        }
    }

    /// The pods that a pod is spread with by default; none when nothing selects it.
    pub fn peers(&self, pod: &PodInfo) -> Option<PodSet> {
        let namespace = pod.namespace();
        let mut wanted = Labels::new();
        let labels = pod.labels();
        for (key, value) in labels.into_iter().flatten() {
            let pair = (namespace.to_owned(), key.clone(), value.clone());
            for name in self.by_pair.get(&pair).into_iter().flatten() {
                let service = self.services.get(&(namespace.to_owned(), name.clone()));
                let selects = |selector: &&Labels| {
                    let mut pairs = selector.iter();
                    pairs.all(|(key, value)| labels.is_some_and(|it| it.get(key) == Some(value)))
                };
                for (key, value) in service.filter(selects).into_iter().flatten() {
                    wanted.insert(key.clone(), value.clone());
                }
            }
        }
        let mut selector = Selector::of_labels(&wanted);
        let mut owners = pod.pod.metadata.owner_references.iter().flatten();
        let owner = owners.find(|owner| owner.controller == Some(true));
        if let Some(owner) = owner
            && let Some(kind) = Owner::of(&owner.api_version, &owner.kind)
            && let Some(more) = self
                .owners
                .get(&(kind, namespace.to_owned(), owner.name.clone()))
        {
            selector = selector.and(more);
        }
        (!selector.is_empty()).then(|| PodSet {
            namespaces: BTreeSet::from([namespace.to_owned()]),
            namespace_selector: None,
            selector,
        })
    }
}
