//! The EndpointSlices as this node uses them. Endpoints on silent nodes are marked as not ready,
//! unless their Service would have no ready endpoint left. A node that wrongly considers all other
//! nodes silent therefore still serves every Service.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kontiki_feed::CompactSlice;
use kontiki_proto::node::FeedEndpoint;

/// The namespace and the name of a slice.
type Name = (String, String);

#[derive(Default)]
pub struct Slices {
    assigned: BTreeMap<Name, Arc<CompactSlice>>,
    silent_nodes: BTreeSet<String>,
    /// The slices that differ from the assigned ones because of silent nodes.
    masked: BTreeMap<Name, Arc<CompactSlice>>,
}

impl Slices {
    pub fn get(&self, name: &Name) -> Option<Arc<CompactSlice>> {
        self.masked.get(name).or_else(|| self.assigned.get(name)).cloned()
    }

    pub fn in_namespace(&self, namespace: &str) -> impl Iterator<Item = &Arc<CompactSlice>> {
        self.assigned
            .range((namespace.to_owned(), String::new())..)
            .take_while(move |(name, _)| name.0 == namespace)
            .map(|(name, slice)| self.masked.get(name).unwrap_or(slice))
    }

    pub fn clear(&mut self) {
        self.assigned.clear();
        self.masked.clear();
    }

    /// Replaces or removes slices. Returns the names of all slices that have changed as a result.
    pub fn apply(&mut self, changes: Vec<(Name, Option<Arc<CompactSlice>>)>) -> Vec<Name> {
        let mut changed = Vec::new();
        for (name, slice) in changes {
            self.masked.remove(&name);
            changed.push(name.clone());
            match slice {
                Some(slice) => self.assigned.insert(name, slice),
                None => self.assigned.remove(&name),
            };
        }
        if !self.silent_nodes.is_empty() {
            let namespaces = changed.iter().map(|(namespace, _)| namespace.clone()).collect();
            changed.extend(self.mask(&namespaces));
        }
        changed
    }

    /// Returns the names of the slices that have changed as a result.
    pub fn set_silent_nodes(&mut self, nodes: BTreeSet<String>) -> Vec<Name> {
        if self.silent_nodes == nodes {
            return Vec::new();
        }
        self.silent_nodes = nodes;
        self.mask(&self.assigned.keys().map(|(namespace, _)| namespace.clone()).collect())
    }

    /// Updates `masked` in these namespaces, and returns the slices that have changed.
    fn mask(&mut self, namespaces: &BTreeSet<String>) -> Vec<Name> {
        // An endpoint that does not serve is only ready if its Service has asked for that, with
        // `publishNotReadyAddresses`.
        let is_lost = |it: &FeedEndpoint| it.serving && self.silent_nodes.contains(&it.node_name);
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for namespace in namespaces {
            let following = self.assigned.range((namespace.clone(), String::new())..);
            for (name, slice) in following.take_while(|(name, _)| name.0 == *namespace) {
                groups.entry((namespace, purpose(slice))).or_default().push((name, slice));
            }
        }
        let mut changed = Vec::new();
        for slices in groups.values() {
            let mut endpoints = slices.iter().flat_map(|(_, slice)| slice.endpoints.values());
            let has_others = endpoints.any(|endpoint| endpoint.ready && !is_lost(endpoint));
            for &(name, slice) in slices {
                let new = (has_others && slice.endpoints.values().any(is_lost)).then(|| {
                    let mut slice = CompactSlice::clone(slice);
                    for endpoint in slice.endpoints.values_mut().filter(|it| is_lost(it)) {
                        endpoint.ready = false;
                        endpoint.serving = false;
                    }
                    Arc::new(slice)
                });
                if self.masked.get(name) != new.as_ref() {
                    changed.push(name.clone());
                    match new {
                        Some(new) => self.masked.insert(name.clone(), new),
                        None => self.masked.remove(name),
                    };
                }
            }
        }
        changed
    }
}

/// A slice's Service, address family and port names. Endpoints can only stand in for each other if
/// their slices agree in these.
fn purpose(slice: &CompactSlice) -> (&str, bool, BTreeSet<&str>) {
    let is_ipv6 = slice.endpoints.keys().next().is_some_and(|(address, _)| address.is_ipv6());
    let ports = slice.header.ports.iter().map(|port| port.name.as_str());
    (&slice.header.service, is_ipv6, ports.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(slice: &str) -> Name {
        ("d".to_owned(), slice.to_owned())
    }

    /// A slice with one ready endpoint.
    fn slice(
        slice: &str,
        service: &str,
        ip: &str,
        node: &str,
    ) -> (Name, Option<Arc<CompactSlice>>) {
        let mut compact = CompactSlice::default();
        compact.header.service = service.to_owned();
        let endpoint = FeedEndpoint {
            ready: true,
            serving: true,
            node_name: node.into(),
            ..Default::default()
        };
        compact.endpoints.insert((ip.parse().unwrap(), 0), endpoint);
        (name(slice), Some(Arc::new(compact)))
    }

    fn ready(slices: &Slices) -> Vec<String> {
        let all = slices.assigned.keys().map(|name| (name.clone(), slices.get(name).unwrap()));
        all.filter(|(_, it)| it.endpoints.values().all(|it| it.ready)).map(|it| it.0.1).collect()
    }

    #[test]
    fn endpoints_of_silent_nodes_are_left_out_while_their_service_has_others() {
        let mut slices = Slices::default();
        slices.apply(vec![
            slice("db", "db", "10.244.1.2", "n1"),
            slice("web-1", "web", "10.244.1.3", "n1"),
            slice("web-2", "web", "10.244.2.3", "n2"),
            slice("web-v6", "web", "fd00::3", "n1"),
        ]);
        assert_eq!(slices.set_silent_nodes(["n1".to_owned()].into()), [name("web-1")]);
        assert_eq!(ready(&slices), ["db", "web-2", "web-v6"]);

        assert_eq!(slices.apply(vec![(name("web-2"), None)]), [name("web-2"), name("web-1")]);
        assert_eq!(ready(&slices), ["db", "web-1", "web-v6"]);
        slices.apply(vec![slice("web-3", "web", "10.244.3.3", "n3")]);
        assert_eq!(ready(&slices), ["db", "web-3", "web-v6"]);

        assert_eq!(slices.set_silent_nodes(BTreeSet::new()), [name("web-1")]);
        assert_eq!(ready(&slices), ["db", "web-1", "web-3", "web-v6"]);
    }
}
