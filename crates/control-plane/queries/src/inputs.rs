//! Records what a computation has read from a snapshot, to tell whether a later snapshot would give
//! another result.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Node;
use kontiki_base::resources::{NODES, ResourceId, SERVICES};
use kontiki_state::{Collection, Difference, Key, Object, Revision, Snapshot};

use crate::node_ports::is_load_balancer;

#[derive(Default)]
pub(crate) struct Inputs {
    /// The objects that were looked up, with their revisions if they existed.
    objects: BTreeMap<Key, Option<Revision>>,
    /// The resources that were listed.
    collections: BTreeMap<&'static ResourceId, Collection>,
}

impl Inputs {
    pub(crate) fn add_object(&mut self, key: Key, revision: Option<Revision>) {
        self.objects.insert(key, revision);
    }

    pub(crate) fn add_collection(&mut self, snapshot: &Snapshot, resource: &'static ResourceId) {
        self.collections.entry(resource).or_insert_with(|| snapshot.collection(resource));
    }

    pub(crate) fn into_keys(self) -> impl Iterator<Item = Key> {
        self.objects.into_keys()
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.objects.contains_key(key) || self.collections.keys().any(|it| **it == key.resource)
    }

    /// Whether an input differs in `snapshot`. If none does, later calls compare with that
    /// snapshot, so that each change is looked at once.
    pub(crate) fn have_changed(&mut self, snapshot: &Snapshot) -> bool {
        let has_changed = |(key, revision): (&Key, &Option<Revision>)| {
            snapshot.get(key).map(|object| object.revision) != *revision
        };
        if self.objects.iter().any(has_changed) {
            return true;
        }
        for (resource, seen) in &mut self.collections {
            let current = snapshot.collection(resource);
            if seen.diff(&current).any(|difference| matters(resource, difference)) {
                return true;
            }
            *seen = current;
        }
        false
    }
}

/// Nodes and Services change often, but are only listed for the addresses of nodes and the ports of
/// load balancers.
fn matters(resource: &ResourceId, Difference { old, new }: Difference<'_>) -> bool {
    match (old, new) {
        _ if resource == SERVICES => old.into_iter().chain(new).any(|it| is_load_balancer(it)),
        (Some(old), Some(new)) if resource == NODES => !has_same_addresses(old, new),
        _ => true,
    }
}

fn has_same_addresses(old: &Object, new: &Object) -> bool {
    let (Ok(old), Ok(new)) = (old.typed::<Node>(), new.typed::<Node>()) else {
        return false;
    };
    let [old, new] = [&old, &new].map(|node| node.status.as_ref()?.addresses.as_ref());
    old == new
}
