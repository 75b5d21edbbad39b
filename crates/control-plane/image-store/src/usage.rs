//! Tracks which of the cluster's images are in use. An image is in use if a pod, a pod template, an
//! old revision of a workload or a custom resource refers to it.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use kontiki_base::resources::{
    CONTROLLER_REVISIONS, CRON_JOBS, CUSTOM_RESOURCE_DEFINITIONS, DAEMON_SETS, DEPLOYMENTS, JOBS,
    NODES, POD_TEMPLATES, PODS, REPLICA_SETS, REPLICATION_CONTROLLERS, ResourceId, STATEFUL_SETS,
};
use kontiki_cluster_images::{ClusterImage, HOST};
use kontiki_state::{Collection, Object, Snapshot};
use memchr::memmem::Finder;

const BUILT_IN_RESOURCES: [&ResourceId; 10] = [
    CONTROLLER_REVISIONS,
    CRON_JOBS,
    DAEMON_SETS,
    DEPLOYMENTS,
    JOBS,
    POD_TEMPLATES,
    PODS,
    REPLICA_SETS,
    REPLICATION_CONTROLLERS,
    STATEFUL_SETS,
];
const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";

/// The start of a JSON string that names an image of the cluster's registry.
static START: LazyLock<Finder<'static>> =
    LazyLock::new(|| Finder::new(&format!("\"{HOST}/")).into_owned());

/// Finds the image references in compact JSON. Searching the bytes covers every kind and field. It
/// is also much faster than decoding the objects, most of which have no such reference.
fn references(json: &[u8]) -> impl Iterator<Item = ClusterImage> {
    START.find_iter(json).filter_map(|quote| {
        let rest = &json[quote + 1..];
        ClusterImage::parse(str::from_utf8(&rest[..memchr::memchr(b'"', rest)?]).ok()?)
    })
}

/// The images that an object refers to. For a namespaced object, only the images of its own
/// namespace count.
fn named_by(object: &Object) -> Vec<ClusterImage> {
    let namespace = &*object.key.namespace;
    let bytes = object.bytes();
    references(&bytes).filter(|it| namespace.is_empty() || it.namespace() == namespace).collect()
}

/// Whether the status of any node lists an image from the cluster's image store.
pub(crate) fn any_node_lists_images(snapshot: &Snapshot) -> bool {
    snapshot.list(NODES, None, None).any(|node| START.find(&node.bytes()).is_some())
}

/// Whether a pod on this node, in the image's namespace, refers to the image. Mirror pods and
/// references in a pod's status do not count. The node itself can write both, and could use them to
/// get any image.
pub(crate) fn is_needed_on(snapshot: &Snapshot, node: &str, image: &ClusterImage) -> bool {
    let pods = snapshot.by_field(PODS, "spec.nodeName", node);
    pods.iter().filter(|pod| named_by(pod).contains(image)).any(|pod| {
        let pod = pod.value();
        pod["metadata"]["annotations"].get(MIRROR_ANNOTATION).is_none()
            && references(pod["spec"].to_string().as_bytes()).any(|it| it == *image)
    })
}

/// Where the objects that refer to an image are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// In the image's namespace.
    Namespace,
    /// In a cluster-scoped object, such as a ClusterImageCatalog of CloudNativePG.
    Cluster,
}

/// Counts the references to each image. An update only reads the objects that have changed.
#[derive(Default)]
pub(crate) struct Usage {
    seen: BTreeMap<ResourceId, Collection>,
    counts: BTreeMap<(Scope, ClusterImage), usize>,
}

impl Usage {
    pub(crate) fn update(&mut self, snapshot: &Snapshot) {
        // The name of a CustomResourceDefinition is also the ID of its resource.
        let definitions = snapshot.list(CUSTOM_RESOURCE_DEFINITIONS, None, None);
        let mut resources: BTreeSet<ResourceId> =
            definitions.map(|it| ResourceId::new(&it.key.name)).collect();
        resources.extend(BUILT_IN_RESOURCES.map(ResourceId::clone));
        let mut seen = std::mem::take(&mut self.seen);
        for resource in resources {
            let current = snapshot.collection(&resource);
            self.count_changes(&seen.remove(&resource).unwrap_or_default(), &current);
            self.seen.insert(resource, current);
        }
        for no_longer_defined in seen.values() {
            self.count_changes(no_longer_defined, &Collection::default());
        }
    }

    fn count_changes(&mut self, seen: &Collection, current: &Collection) {
        for (old, new) in seen.diff_cloned(current) {
            for key in new.iter().flat_map(|it| count_keys(it)) {
                *self.counts.entry(key).or_default() += 1;
            }
            for key in old.iter().flat_map(|it| count_keys(it)) {
                if let Entry::Occupied(mut count) = self.counts.entry(key) {
                    *count.get_mut() -= 1;
                    if *count.get() == 0 {
                        count.remove();
                    }
                }
            }
        }
    }

    /// The narrowest scope in which an object names the image; `None` if the image is unused.
    pub(crate) fn scope(&self, image: &ClusterImage) -> Option<Scope> {
        let is_named_in = |scope: &Scope| self.counts.contains_key(&(*scope, image.clone()));
        [Scope::Namespace, Scope::Cluster].into_iter().find(is_named_in)
    }
}

fn count_keys(object: &Object) -> Vec<(Scope, ClusterImage)> {
    let scope = if object.key.namespace.is_empty() { Scope::Cluster } else { Scope::Namespace };
    named_by(object).into_iter().map(|image| (scope, image)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{Fake, image};

    #[test]
    fn image_is_used_until_the_last_object_of_its_namespace_lets_go() {
        let fake = Fake::with_nodes(&[]);
        let mut usage = Usage::default();
        let template = |id| json!({"data": {"spec": {"containers": [{"image": image(id)}]}}});
        let mut used = || {
            usage.update(&fake.store.snapshot());
            [1, 2].map(|id| usage.scope(&image(id)).is_some())
        };
        fake.put(CONTROLLER_REVISIONS, "shop", "web-1", &template(1));
        fake.put(CRON_JOBS, "shop", "report", &template(1));
        fake.put(DEPLOYMENTS, "other", "web", &template(2));
        assert_eq!(used(), [true, false]);
        fake.put(CRON_JOBS, "shop", "report", &template(2));
        assert_eq!(used(), [true, true]);
        fake.delete(CONTROLLER_REVISIONS, "shop", "web-1");
        assert_eq!(used(), [false, true]);
    }

    #[test]
    fn node_cannot_make_itself_need_an_image() {
        let fake = Fake::with_nodes(&[]);
        let is_needed = |namespace, pod| {
            fake.put(PODS, namespace, "web", &pod);
            ["a", "b"].map(|node| is_needed_on(&fake.store.snapshot(), node, &image(1)))
        };
        let spec = json!({"nodeName": "a", "initContainers": [{"image": image(1)}]});
        let mirror = json!({"annotations": {MIRROR_ANNOTATION: "x"}});
        let status = json!({"containerStatuses": [{"image": image(1)}]});
        assert_eq!(is_needed("other", json!({"spec": spec})), [false; 2]);
        assert_eq!(is_needed("shop", json!({"spec": spec, "metadata": mirror})), [false; 2]);
        let only_status = json!({"spec": {"nodeName": "a"}, "status": status});
        assert_eq!(is_needed("shop", only_status), [false; 2]);
        assert_eq!(is_needed("shop", json!({"spec": spec})), [true, false]);
    }
}
