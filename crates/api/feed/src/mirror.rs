//! Keeps the content of the compact feed, and turns its messages into the changes of whole objects that a server without it
//! would send. The rest of the agent therefore knows only one form.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki_base::resources::{ENDPOINT_SLICES, NETWORK_POLICIES, NODES, ResourceId, SERVICES};
use kontiki_proto::node::{
    AssignmentChange, FeedEndpoint, FeedObject, FeedPatch, FeedPosition, FeedSlice,
    FeedSliceHeader, FeedUpdate,
};
use prost::Message as _;
use serde_json::{Value, json};

use crate::compression::update_in;
use crate::{Error, PATCH_RESOURCE, SERVICE_NAME_LABEL, UPDATE_RESOURCE, address, patch};

/// Namespace and name.
type Name = (String, String);

/// What a node has received of the feed. Keep it from one session to the next.
#[derive(Debug, Default)]
pub struct Mirror {
    shared: Shared,
    /// The JSON of NetworkPolicies, to which patches apply.
    policies: BTreeMap<Name, Bytes>,
}

#[derive(Debug, Default)]
struct Shared {
    position: Option<FeedPosition>,
    services: BTreeMap<Name, Bytes>,
    nodes: BTreeMap<Name, Bytes>,
    slices: BTreeMap<Name, Slice>,
    /// Held back until a position arrives. Before that, two Services could for example seem to have the same port.
    touched: Touched,
}

#[derive(Debug)]
struct Slice {
    header: FeedSliceHeader,
    /// By address and occurrence.
    endpoints: BTreeMap<(Bytes, u32), FeedEndpoint>,
}

/// The objects that have to be passed on.
#[derive(Debug, Default)]
struct Touched {
    services: BTreeSet<Name>,
    nodes: BTreeSet<Name>,
    slices: BTreeSet<Name>,
}

impl Mirror {
    /// Where the next session can resume.
    pub fn position(&self) -> Option<FeedPosition> {
        self.shared.position
    }

    /// Replaces the feed's messages in an assignment with changes of whole objects. The parts of a complete assignment must have
    /// been joined; its result contains all objects, even after a resume. An error empties the mirror.
    pub fn expand(
        &mut self,
        complete: bool,
        changes: Vec<AssignmentChange>,
    ) -> Result<Vec<AssignmentChange>, Error> {
        let expanded = self.try_expand(complete, changes);
        if expanded.is_err() {
            *self = Self::default();
        }
        expanded
    }

    fn try_expand(
        &mut self,
        complete: bool,
        changes: Vec<AssignmentChange>,
    ) -> Result<Vec<AssignmentChange>, Error> {
        if complete {
            self.policies.clear();
            // The server does not know the compact feed.
            if !changes.iter().any(|it| it.resource == UPDATE_RESOURCE) {
                self.shared = Shared::default();
            }
        }
        let (mut expanded, mut is_consistent) = (Vec::new(), false);
        for mut change in changes {
            if let Some(update) = update_in(&change)? {
                let update = FeedUpdate::decode(update)?;
                is_consistent = update.position.is_some();
                self.shared.apply(update)?;
                continue;
            }
            if change.resource == PATCH_RESOURCE {
                change.object_json = self.patched_policy(&change)?;
                change.resource = NETWORK_POLICIES.to_string();
            }
            if change.resource == NETWORK_POLICIES.as_str() {
                let name = (change.namespace.clone(), change.name.clone());
                set(&mut self.policies, name, change.object_json.clone());
            }
            expanded.push(change);
        }
        if complete {
            self.shared.touched = self.shared.everything();
        }
        if complete || is_consistent {
            let touched = std::mem::take(&mut self.shared.touched);
            expanded.extend(self.shared.changes(touched));
        }
        Ok(expanded)
    }

    fn patched_policy(&self, change: &AssignmentChange) -> Result<Bytes, Error> {
        let edits = FeedPatch::decode(change.object_json.clone())?;
        let name = (change.namespace.clone(), change.name.clone());
        let old = self.policies.get(&name);
        let new = old.and_then(|old| patch::apply(old, &edits));
        new.map(Bytes::from).ok_or_else(|| mismatch(name))
    }
}

impl Shared {
    fn apply(&mut self, update: FeedUpdate) -> Result<(), Error> {
        // A reset is part of a complete assignment, which needs no removals.
        if update.reset {
            *self = Self::default();
        }
        let touched = &mut self.touched;
        apply_objects(&mut self.services, update.services, &mut touched.services);
        apply_objects(&mut self.nodes, update.nodes, &mut touched.nodes);
        for slice in update.slices {
            let name = self.apply_slice(slice)?;
            self.touched.slices.insert(name);
        }
        self.position = update.position.or(self.position);
        Ok(())
    }

    fn apply_slice(&mut self, update: FeedSlice) -> Result<Name, Error> {
        let name = (update.namespace, update.name);
        if update.deleted {
            self.slices.remove(&name);
            return Ok(name);
        }
        if let Some(header) = update.header {
            let endpoints = BTreeMap::new();
            self.slices.insert(name.clone(), Slice { header, endpoints });
        }
        let Some(slice) = self.slices.get_mut(&name) else {
            return Err(mismatch(name));
        };
        for mut endpoint in update.endpoints {
            // A copy, so that the address does not keep its whole message in memory.
            endpoint.address = Bytes::copy_from_slice(&endpoint.address);
            let id = (endpoint.address.clone(), endpoint.occurrence);
            if endpoint.removed {
                slice.endpoints.remove(&id);
            } else {
                slice.endpoints.insert(id, endpoint);
            }
        }
        Ok(name)
    }

    fn everything(&self) -> Touched {
        Touched {
            services: self.services.keys().cloned().collect(),
            nodes: self.nodes.keys().cloned().collect(),
            slices: self.slices.keys().cloned().collect(),
        }
    }

    fn changes(&self, touched: Touched) -> impl Iterator<Item = AssignmentChange> {
        let services = touched.services.into_iter().map(|name| {
            let json = self.services.get(&name).cloned();
            change(SERVICES, name, json)
        });
        let slices = touched.slices.into_iter().map(|name| {
            let json = self.slices.get(&name).map(|slice| slice.json(&name));
            change(ENDPOINT_SLICES, name, json)
        });
        let nodes = touched.nodes.into_iter().map(|name| {
            let json = self.nodes.get(&name).cloned();
            change(NODES, name, json)
        });
        services.chain(slices).chain(nodes)
    }
}

impl Slice {
    /// The slice as an EndpointSlice.
    fn json(&self, (namespace, name): &Name) -> Bytes {
        let mut metadata = json!({"namespace": namespace, "name": name});
        if !self.header.service.is_empty() {
            metadata["labels"] = json!({SERVICE_NAME_LABEL: self.header.service});
        }
        let ports = self.header.ports.iter().map(|port| {
            let protocol = non_empty(&port.protocol).unwrap_or("TCP");
            json!({"name": port.name, "protocol": protocol, "port": port.port})
        });
        let ports: Vec<Value> = ports.collect();
        let endpoints: Vec<Value> = self.endpoints.values().filter_map(endpoint_json).collect();
        let is_ipv6 = self.endpoints.keys().any(|(address, _)| address.len() > 4);
        let address_type = if is_ipv6 { "IPv6" } else { "IPv4" };
        let slice = json!({
            "metadata": metadata, "addressType": address_type, "ports": ports, "endpoints": endpoints,
        });
        slice.to_string().into()
    }
}

fn endpoint_json(endpoint: &FeedEndpoint) -> Option<Value> {
    let address = address(&endpoint.address)?.to_string();
    let mut json = json!({
        "addresses": [address],
        "conditions": {
            "ready": endpoint.ready, "serving": endpoint.serving, "terminating": endpoint.terminating,
        },
    });
    for (field, text) in [("nodeName", &endpoint.node_name), ("hostname", &endpoint.hostname)] {
        if !text.is_empty() {
            json[field] = text.as_str().into();
        }
    }
    for (field, names) in [("forNodes", &endpoint.for_nodes), ("forZones", &endpoint.for_zones)] {
        if !names.is_empty() {
            json["hints"][field] = names.iter().map(|name| json!({"name": name})).collect();
        }
    }
    Some(json)
}

fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

fn apply_objects(
    objects: &mut BTreeMap<Name, Bytes>,
    updates: Vec<FeedObject>,
    touched: &mut BTreeSet<Name>,
) {
    for object in updates {
        let name = (object.namespace, object.name);
        set(objects, name.clone(), Bytes::copy_from_slice(&object.json));
        touched.insert(name);
    }
}

/// Stores an object, or removes it if `json` is empty.
fn set(objects: &mut BTreeMap<Name, Bytes>, name: Name, json: Bytes) {
    if json.is_empty() {
        objects.remove(&name);
    } else {
        objects.insert(name, json);
    }
}

/// Without a uid, a removal applies to whichever object has the name.
fn change(resource: &ResourceId, (namespace, name): Name, json: Option<Bytes>) -> AssignmentChange {
    AssignmentChange {
        resource: resource.to_string(),
        namespace,
        name,
        object_json: json.unwrap_or_default(),
        ..AssignmentChange::default()
    }
}

fn mismatch((namespace, name): Name) -> Error {
    Error::Mismatch { namespace, name }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn carrying(update: &FeedUpdate) -> Vec<AssignmentChange> {
        vec![AssignmentChange {
            resource: UPDATE_RESOURCE.to_owned(),
            object_json: update.encode_to_vec().into(),
            ..AssignmentChange::default()
        }]
    }

    fn mirror_with_a_node() -> Mirror {
        let node = FeedObject { name: "n1".into(), json: "{}".into(), ..FeedObject::default() };
        let update = FeedUpdate {
            reset: true,
            nodes: vec![node],
            position: Some(FeedPosition::default()),
            ..FeedUpdate::default()
        };
        let mut mirror = Mirror::default();
        assert_eq!(mirror.expand(true, carrying(&update)).unwrap().len(), 1);
        mirror
    }

    #[test]
    fn objects_outlast_a_resume_but_not_a_server_without_the_feed() {
        let mut mirror = mirror_with_a_node();
        let resumed = mirror.expand(true, carrying(&FeedUpdate::default()));
        assert_eq!(resumed.unwrap()[0].name, "n1");
        assert!(mirror.position().is_some());
        assert!(mirror.expand(true, Vec::new()).unwrap().is_empty());
        assert_eq!(mirror.position(), None);
    }

    #[test]
    fn change_of_an_unknown_slice_prevents_a_resume() {
        let mut mirror = mirror_with_a_node();
        let update = FeedUpdate { slices: vec![FeedSlice::default()], ..FeedUpdate::default() };
        let outcome = mirror.expand(false, carrying(&update));
        assert!(matches!(outcome, Err(Error::Mismatch { .. })));
        assert_eq!(mirror.position(), None);
    }
}
