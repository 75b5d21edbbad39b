//! Services and controllers of pods, for spreading: a pod without constraints of its own is spread together with the pods that
//! its Services and its controller select (upstream's `helper.DefaultSelector`).

use std::collections::{BTreeMap, BTreeSet};

use crate::cache::set_or_remove;
use crate::pod_info::selector::{Labels, Selector};
use crate::pod_info::{PodInfo, PodSet};

/// A controller that selects pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    ReplicationController,
    ReplicaSet,
    StatefulSet,
}

impl Owner {
    fn from_kind(api_version: &str, kind: &str) -> Option<Self> {
        match (api_version, kind) {
            ("v1", "ReplicationController") => Some(Self::ReplicationController),
            ("apps/v1", "ReplicaSet") => Some(Self::ReplicaSet),
            ("apps/v1", "StatefulSet") => Some(Self::StatefulSet),
            _ => None,
        }
    }
}

/// A namespace, and the key and value of a label.
type NamespacedLabel = (String, String, String);

#[derive(Debug, Default)]
pub struct Workloads {
    services: BTreeMap<(String, String), Labels>,
    /// Service names, indexed by the first label of their selector.
    services_by_label: BTreeMap<NamespacedLabel, BTreeSet<String>>,
    owners: BTreeMap<(Owner, String, String), Selector>,
}

fn first_label(namespace: &str, selector: &Labels) -> Option<NamespacedLabel> {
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
        if let Some(label) = old.and_then(|old| first_label(namespace, &old))
            && let Some(names) = self.services_by_label.get_mut(&label)
        {
            names.remove(name);
            if names.is_empty() {
                self.services_by_label.remove(&label);
            }
        }
        if let Some(selector) = selector
            && let Some(label) = first_label(namespace, &selector)
        {
            let names = self.services_by_label.entry(label).or_default();
            names.insert(name.to_owned());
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
        set_or_remove(&mut self.owners, key, selector);
    }

    /// The pods that the default spread constraints count for `pod`. `None` if no Service or controller selects it.
    pub fn peers(&self, pod: &PodInfo) -> Option<PodSet> {
        let namespace = pod.namespace();
        let mut service_labels = Labels::new();
        let labels = pod.labels();
        for (key, value) in labels.into_iter().flatten() {
            let label = (namespace.to_owned(), key.clone(), value.clone());
            for name in self.services_by_label.get(&label).into_iter().flatten() {
                let service = self.services.get(&(namespace.to_owned(), name.clone()));
                let selects = |selector: &&Labels| {
                    selector
                        .iter()
                        .all(|(key, value)| labels.is_some_and(|it| it.get(key) == Some(value)))
                };
                for (key, value) in service.filter(selects).into_iter().flatten() {
                    service_labels.insert(key.clone(), value.clone());
                }
            }
        }
        let mut selector = Selector::from_labels(&service_labels);
        let mut owners = pod.pod.metadata.owner_references.iter().flatten();
        let owner = owners.find(|owner| owner.controller == Some(true));
        if let Some(owner) = owner
            && let Some(kind) = Owner::from_kind(&owner.api_version, &owner.kind)
            && let Some(owner_selector) =
                self.owners
                    .get(&(kind, namespace.to_owned(), owner.name.clone()))
        {
            selector = selector.and(owner_selector);
        }
        (!selector.is_empty()).then(|| PodSet {
            namespaces: BTreeSet::from([namespace.to_owned()]),
            namespace_selector: None,
            selector,
        })
    }
}
