//! Caches the objects that the control plane has assigned to this node, and the node's static pods.
//!
//! The cache is only in memory, so it writes no Secrets to disk.

mod assigned_pod;
pub mod references;
mod slices;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kontiki_apimachinery::network_policy;
use kontiki_apimachinery::scheduling::OWN_NODE_RESOURCE;
use kontiki_base::resources::{self, NODE_SETTINGS, ResourceId};
use kontiki_feed::{ChangedObjects, CompactSlice};
use kontiki_routes::{CERTIFICATES, ROUTES};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use self::assigned_pod::PodWarning;
use self::slices::Slices;
use crate::pod::options::ParsedOptions;
use crate::pod::{PodExt as _, is_static, static_pod_uid};

type Key = (ResourceId, String, String);

#[derive(Default)]
pub struct ObjectCache {
    /// The static pods, by uid.
    static_pods: Mutex<BTreeMap<String, Arc<Pod>>>,
    /// All objects but EndpointSlices.
    objects: Mutex<BTreeMap<Key, CachedObject>>,
    slices: Mutex<Slices>,
    /// Accumulates until `take_network_delta` is called.
    delta: Mutex<NetworkDelta>,
    /// Accumulates until `take_traffic_delta` is called.
    traffic_delta: Mutex<TrafficDelta>,
    /// Accumulates until `take_pod_warnings` is called.
    pod_warnings: Mutex<Vec<PodWarning>>,
}

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct NetworkDelta {
    /// A complete assignment has replaced all objects.
    pub complete: bool,
    pub services: BTreeSet<(String, String)>,
    pub slices: BTreeSet<(String, String)>,
    /// Whether Nodes or the cluster's settings have changed.
    pub nodes: bool,
    /// Whether NetworkPolicies, or the pods that they isolate, have changed.
    pub isolation: bool,
}

/// The changes that concern the traffic process.
#[derive(Debug, Default)]
pub struct TrafficDelta {
    /// A complete assignment has replaced all objects.
    pub complete: bool,
    /// The namespaces and names of the changed objects, by resource. A Service also counts as
    /// changed if one of its EndpointSlices has changed.
    pub objects: BTreeMap<ResourceId, BTreeSet<(String, String)>>,
}

impl TrafficDelta {
    fn add(&mut self, resource: &ResourceId, namespace: &str, name: &str) {
        if !self.complete && !name.is_empty() {
            let names = self.objects.entry(resource.clone()).or_default();
            names.insert((namespace.to_owned(), name.to_owned()));
        }
    }

    /// Marks the Service that currently owns an EndpointSlice as changed.
    fn add_slice(&mut self, slices: &Slices, name: &(String, String)) {
        if let Some(slice) = slices.get(name) {
            self.add(resources::SERVICES, &name.0, &slice.header.service);
        }
    }
}

#[derive(Clone)]
struct CachedObject {
    uid: String,
    json: Bytes,
    /// Parsed once, for pods only.
    pod: Option<Arc<Pod>>,
    /// The options of `pod`.
    options: Option<Arc<ParsedOptions>>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct ChangedResources {
    pub pods: bool,
    /// Whether an update has deleted a pod. A pod that is merely missing from a complete assignment
    /// does not count.
    pub deleted_pods: bool,
    /// ConfigMaps, secrets, or claims and their volumes.
    pub config: bool,
    pub services: bool,
    pub nodes: bool,
    /// Routes, certificates, or the cluster's settings.
    pub routes: bool,
}

impl ChangedResources {
    fn add(&mut self, resource: &ResourceId) {
        match resource {
            resources::PODS => self.pods = true,
            resources::CONFIG_MAPS
            | resources::SECRETS
            | resources::PERSISTENT_VOLUMES
            | resources::PERSISTENT_VOLUME_CLAIMS => {
                self.config = true;
            }
            resources::SERVICES | network_policy::RESOURCE => self.services = true,
            resources::NODES | OWN_NODE_RESOURCE => self.nodes = true,
            ROUTES | CERTIFICATES => self.routes = true,
            NODE_SETTINGS => {
                self.nodes = true;
                self.routes = true;
            }
            _ => {}
        }
    }
}

impl ObjectCache {
    /// Applies an assignment. A complete one replaces all objects.
    pub fn apply_assignment(&self, complete: bool, changes: ChangedObjects) -> ChangedResources {
        let mut changed = ChangedResources::default();
        let mut objects = self.objects.lock();
        let mut slices = self.slices.lock();
        let mut delta = self.delta.lock();
        let mut traffic = self.traffic_delta.lock();
        let mut replaced = BTreeMap::new();
        if complete {
            replaced = std::mem::take(&mut *objects);
            slices.clear();
            replaced.retain(|_, stored| stored.pod.is_some());
            *delta =
                NetworkDelta { complete, nodes: true, isolation: true, ..NetworkDelta::default() };
            *traffic = TrafficDelta { complete, ..TrafficDelta::default() };
            changed = ChangedResources {
                pods: true,
                deleted_pods: false,
                config: true,
                services: true,
                nodes: true,
                routes: true,
            };
        }
        changed.services |= !changes.slices.is_empty();
        for (name, _) in &changes.slices {
            traffic.add_slice(&slices, name);
        }
        for name in slices.apply(changes.slices) {
            traffic.add_slice(&slices, &name);
            delta.slices.insert(name);
        }
        for change in changes.objects {
            let resource = ResourceId::new(&change.resource);
            let name = || (change.namespace.clone(), change.name.clone());
            match &resource {
                resources::SERVICES => drop(delta.services.insert(name())),
                resources::NODES | OWN_NODE_RESOURCE | NODE_SETTINGS => delta.nodes = true,
                resources::PODS | network_policy::RESOURCE => delta.isolation = true,
                _ => {}
            }
            if matches!(&resource, resources::SERVICES | ROUTES | CERTIFICATES | NODE_SETTINGS) {
                traffic.add(&resource, &change.namespace, &change.name);
            }
            changed.add(&resource);
            let is_pod = resource == resources::PODS && !change.object_json.is_empty();
            changed.deleted_pods |= resource == resources::PODS && !is_pod && !complete;
            let pod = is_pod.then(|| {
                let key = (resource.clone(), change.namespace.clone(), change.name.clone());
                let previous =
                    objects.get(&key).or(replaced.get(&key)).and_then(|stored| stored.pod.clone());
                assigned_pod::decode(&change, previous, &mut self.pod_warnings.lock())
            });
            let key = (resource, change.namespace, change.name);
            if change.object_json.is_empty() {
                // Compare the uid, because the object may already have been replaced by another
                // with the same name.
                if objects
                    .get(&key)
                    .is_some_and(|stored| change.uid.is_empty() || stored.uid == change.uid)
                {
                    objects.remove(&key);
                }
                continue;
            }
            let pod = pod.flatten();
            let options = pod.as_deref().map(|pod| Arc::new(ParsedOptions::parse(pod)));
            let stored = CachedObject { uid: change.uid, json: change.object_json, pod, options };
            objects.insert(key, stored);
        }
        changed
    }

    /// The pods that the control plane has assigned, by uid. This includes mirror pods.
    pub fn pods(&self) -> BTreeMap<String, Arc<Pod>> {
        let objects = self.objects.lock();
        in_resource(&objects, resources::PODS)
            .filter_map(|(_, stored)| {
                let pod = stored.pod.clone()?;
                Some((pod.metadata.uid.clone()?, pod))
            })
            .collect()
    }

    /// Like [`Self::pods`], with the options of each pod.
    pub fn pods_with_options(&self) -> BTreeMap<String, (Arc<Pod>, Arc<ParsedOptions>)> {
        let objects = self.objects.lock();
        in_resource(&objects, resources::PODS)
            .filter_map(|(_, stored)| {
                let pod = stored.pod.clone()?;
                let options = stored.options.clone()?;
                Some((pod.metadata.uid.clone()?, (pod, options)))
            })
            .collect()
    }

    /// The pods that should run on this node, by uid. These are the static pods, and all assigned
    /// pods except for mirror pods.
    pub fn desired_pods(&self) -> BTreeMap<String, Arc<Pod>> {
        let mut pods = self.pods();
        pods.retain(|_, pod| static_pod_uid(pod).is_none());
        pods.extend(self.static_pods());
        pods
    }

    pub fn static_pods(&self) -> BTreeMap<String, Arc<Pod>> {
        self.static_pods.lock().clone()
    }

    /// Returns the previous static pods.
    pub fn replace_static_pods(
        &self,
        pods: BTreeMap<String, Arc<Pod>>,
    ) -> BTreeMap<String, Arc<Pod>> {
        std::mem::replace(&mut self.static_pods.lock(), pods)
    }

    /// The uid by which the API knows a pod. `None` for a static pod that has no mirror pod yet.
    pub fn api_uid(&self, pod: &Pod) -> Option<String> {
        if !is_static(pod) {
            return Some(pod.uid().to_owned());
        }
        let mirror_pod: Pod = self.get(resources::PODS, pod.namespace(), pod.name())?;
        let is_current = static_pod_uid(&mirror_pod) == Some(pod.uid());
        if is_current { mirror_pod.metadata.uid } else { None }
    }

    /// The inverse of [`Self::api_uid`].
    pub fn running_uid(&self, api_uid: &str) -> String {
        let pods = self.pods();
        pods.get(api_uid).and_then(|pod| self.mirrored_uid(pod)).unwrap_or(api_uid).to_owned()
    }

    /// The uid of the static pod that `pod` mirrors. This also compares namespace and name, because
    /// any user can write another pod's uid into the annotation. That user would then get the other
    /// pod's logs, and a shell in it.
    pub fn mirrored_uid<'a>(&self, pod: &'a Pod) -> Option<&'a str> {
        let uid = static_pod_uid(pod)?;
        let static_pods = self.static_pods.lock();
        let mirrored = static_pods.get(uid)?;
        ((mirrored.namespace(), mirrored.name()) == (pod.namespace(), pod.name())).then_some(uid)
    }

    /// Returns the warnings about assigned pods since the last call.
    pub fn take_pod_warnings(&self) -> Vec<PodWarning> {
        std::mem::take(&mut *self.pod_warnings.lock())
    }

    pub fn has_tty(&self, pod_uid: &str, container: &str) -> bool {
        self.pods()
            .get(pod_uid)
            .and_then(|pod| pod.any_container(container))
            .is_some_and(|spec| spec.tty == Some(true))
    }

    pub fn has_policies(&self) -> bool {
        in_resource(&self.objects.lock(), network_policy::RESOURCE).next().is_some()
    }

    /// Returns the changes for the network since the last call.
    pub fn take_network_delta(&self) -> NetworkDelta {
        std::mem::take(&mut *self.delta.lock())
    }

    /// Returns the changes for the traffic process since the last call.
    pub fn take_traffic_delta(&self) -> TrafficDelta {
        std::mem::take(&mut *self.traffic_delta.lock())
    }

    pub fn get<T: DeserializeOwned>(
        &self,
        resource: &ResourceId,
        ns: &str,
        name: &str,
    ) -> Option<T> {
        parse(&self.json(resource, ns, name)?)
    }

    pub fn json(&self, resource: &ResourceId, ns: &str, name: &str) -> Option<Bytes> {
        let key = (resource.clone(), ns.to_owned(), name.to_owned());
        Some(self.objects.lock().get(&key)?.json.clone())
    }

    pub fn slice(&self, name: &(String, String)) -> Option<Arc<CompactSlice>> {
        self.slices.lock().get(name)
    }

    /// The EndpointSlices of some Services of a namespace, by Service.
    pub fn slices_of<'a>(
        &self,
        ns: &str,
        services: &BTreeSet<&'a str>,
    ) -> BTreeMap<&'a str, Vec<Arc<CompactSlice>>> {
        let mut found: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        let slices = self.slices.lock();
        for slice in slices.in_namespace(ns) {
            if let Some(&service) = services.get(slice.header.service.as_str()) {
                found.entry(service).or_default().push(Arc::clone(slice));
            }
        }
        found
    }

    /// Marks the endpoints on the given nodes as not ready, and restores the endpoints on all other
    /// nodes. Returns whether any EndpointSlice has changed.
    pub fn set_silent_nodes(&self, nodes: BTreeSet<String>) -> bool {
        let mut slices = self.slices.lock();
        let changed = slices.set_silent_nodes(nodes);
        let has_changed = !changed.is_empty();
        self.delta.lock().slices.extend(changed.iter().cloned());
        let mut traffic = self.traffic_delta.lock();
        for name in &changed {
            traffic.add_slice(&slices, name);
        }
        has_changed
    }

    /// The data of a Secret as text.
    pub fn secret_texts(&self, ns: &str, name: &str) -> Option<BTreeMap<String, String>> {
        let secret: Secret = self.get(resources::SECRETS, ns, name)?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let data = secret.data.into_iter().flatten();
        Some(data.map(|(key, value)| (key, text(&value.0))).collect())
    }

    pub fn list_json(&self, resource: &ResourceId) -> BTreeMap<(String, String), Bytes> {
        let objects = self.objects.lock();
        in_resource(&objects, resource)
            .map(|((_, namespace, name), stored)| {
                ((namespace.clone(), name.clone()), stored.json.clone())
            })
            .collect()
    }
}

fn in_resource<'a>(
    objects: &'a BTreeMap<Key, CachedObject>,
    resource: &'a ResourceId,
) -> impl Iterator<Item = (&'a Key, &'a CachedObject)> {
    let first = (resource.clone(), String::new(), String::new());
    objects.range(first..).take_while(move |(key, _)| key.0 == resource)
}

pub fn parse<T: DeserializeOwned>(json: &Bytes) -> Option<T> {
    kontiki_base::json::from_slice(json)
        .inspect_err(|error| tracing::error!(%error, "failed to decode an assigned object"))
        .ok()
}

#[cfg(test)]
mod tests {
    use kontiki_proto::node::AssignmentChange;

    use super::*;

    fn change(name: &str, uid: &str, present: bool) -> AssignmentChange {
        let json = format!(r#"{{"metadata":{{"name":"{name}","namespace":"d","uid":"{uid}"}}}}"#);
        AssignmentChange {
            resource: resources::PODS.to_string(),
            namespace: "d".into(),
            name: name.into(),
            uid: uid.into(),
            revision: 1,
            object_json: if present { json.into() } else { Bytes::new() },
        }
    }

    fn uids(cache: &ObjectCache) -> Vec<String> {
        cache.pods().into_keys().collect()
    }

    #[test]
    fn complete_assignment_replaces_and_stale_removal_is_ignored() {
        let cache = ObjectCache::default();
        cache.apply(true, vec![change("a", "1", true), change("b", "2", true)]);
        assert_eq!(uids(&cache), ["1", "2"]);
        cache.apply(false, vec![change("a", "3", true)]);
        cache.apply(false, vec![change("a", "1", false), change("b", "2", false)]);
        assert_eq!(uids(&cache), ["3"]);
        let changed = cache.apply(true, Vec::new());
        assert!(changed.services && uids(&cache).is_empty());
    }

    #[test]
    fn slices_are_stored_removed_and_replaced() {
        let cache = ObjectCache::default();
        let key = |name: &str| ("d".to_owned(), name.to_owned());
        for (complete, name, is_present, expected) in [
            (false, "a", true, vec![key("a")]),
            (false, "b", true, vec![key("a"), key("b")]),
            (false, "a", false, vec![key("b")]),
            (true, "c", true, vec![key("c")]),
        ] {
            let slices = vec![(key(name), is_present.then(Arc::default))];
            let changes = ChangedObjects { objects: Vec::new(), slices };
            assert!(cache.apply_assignment(complete, changes).services);
            assert_eq!(cache.take_network_delta().slices, BTreeSet::from([key(name)]));
            let present =
                ["a", "b", "c"].map(key).into_iter().filter(|it| cache.slice(it).is_some());
            assert_eq!(Vec::from_iter(present), expected);
        }
    }
}
