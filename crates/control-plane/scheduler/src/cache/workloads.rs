//! Services and controllers of pods, for spreading: a pod without constraints of its own is spread
//! together with the pods that its Services and its controller select (upstream's
//! `helper.DefaultSelector`).

use std::collections::{BTreeMap, BTreeSet};

use kontiki_apimachinery::selector::Lookup as _;
use kontiki_base::multimap::MultiMap;

use crate::cache::set_or_remove;
use crate::pod_info::selector::{Labels, Selector};
use crate::pod_info::{DecodedPod, PodSet};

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
    /// Service names by label. Each Service is listed under one label of its selector: the one with
    /// the fewest Services when the Service was added.
    services_by_label: MultiMap<NamespacedLabel, String>,
    owners: BTreeMap<(Owner, String, String), Selector>,
}

fn namespaced(namespace: &str, key: &str, value: &str) -> NamespacedLabel {
    (namespace.to_owned(), key.to_owned(), value.to_owned())
}

impl Workloads {
    /// A Service was created, changed, or deleted (`None`).
    pub fn set_service(&mut self, namespace: &str, name: &str, selector: Option<Labels>) {
        let key = (namespace.to_owned(), name.to_owned());
        if self.services.get(&key) == selector.as_ref() {
            return;
        }
        for (key, value) in self.services.remove(&key).into_iter().flatten() {
            self.services_by_label.remove(&namespaced(namespace, &key, &value), name);
        }
        let Some(selector) = selector else { return };
        let rarest = selector
            .iter()
            .map(|(key, value)| namespaced(namespace, key, value))
            .min_by_key(|label| self.services_by_label.get(label).len());
        if let Some(label) = rarest {
            self.services_by_label.insert(label, name.to_owned());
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

    /// The pods that the default spread constraints count for `pod`. `None` if no Service or
    /// controller selects it.
    pub fn peers(&self, pod: &DecodedPod) -> Option<PodSet> {
        let namespace = pod.namespace();
        let mut service_labels = Labels::new();
        for (key, value) in &pod.group.labels {
            let label = namespaced(namespace, key, value);
            for name in self.services_by_label.get(&label) {
                let service = self.services.get(&(namespace.to_owned(), name.clone()));
                let selects = |selector: &&Labels| {
                    selector
                        .iter()
                        .all(|(key, value)| pod.group.lookup(key) == Some(value.as_str()))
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
                self.owners.get(&(kind, namespace.to_owned(), owner.name.clone()))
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
