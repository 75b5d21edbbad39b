//! Decides which nodes get a copy of an image, and which nodes the image's record lists as holders.
//! A holder is a node that is known to have the image.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use kontiki_cluster_images::{ClusterImage, Description};

use crate::nodes::{NodeView, Nodes};
use crate::record::Record;

/// How many machines should have a copy of each image that has not expired.
const COPIES: usize = 2;
/// The maximum number of holders in a record. Without a limit, the image of a DaemonSet would cause
/// one write of the record for each node of the cluster.
pub(crate) const MAX_HOLDERS: usize = 32;

/// The nodes that have the image and are connected.
pub(crate) fn connected_holders(nodes: Nodes<'_>, record: &Record) -> Vec<Arc<NodeView>> {
    record.holders.iter().filter_map(|name| nodes.get(name)).filter(|it| it.is_connected).collect()
}

/// Whether a copy on this node can be relied on. A cordoned node still has its copy, but is likely
/// to be switched off.
pub(crate) fn is_lasting(node: &NodeView) -> bool {
    node.is_ready && !node.is_cordoned
}

/// The nodes on which one more copy would make the image safer. The list is empty if the image has
/// enough copies.
pub(crate) fn useful_targets(nodes: Nodes<'_>, record: &Record) -> Vec<Arc<NodeView>> {
    let holders = connected_holders(nodes, record);
    let all: BTreeSet<_> = holders.iter().map(|it| nodes.machine_of(it)).collect();
    let lasting = holders.iter().filter(|it| is_lasting(it));
    let lasting: BTreeSet<_> = lasting.map(|it| nodes.machine_of(it)).collect();
    if lasting.len() >= COPIES {
        return Vec::new();
    }
    let is_useful = |node: &NodeView| {
        let machines = if node.is_cordoned { &all } else { &lasting };
        machines.len() < COPIES && !machines.contains(nodes.machine_of(node))
    };
    nodes.iter().filter(|it| it.accepts(&record.description) && is_useful(it)).collect()
}

/// Whether the image is on only one machine, although another machine has a connected node that
/// could run it.
pub(crate) fn lacks_second_copy(nodes: Nodes<'_>, record: &Record) -> bool {
    let holders = connected_holders(nodes, record);
    let machines: BTreeSet<_> = holders.iter().map(|it| nodes.machine_of(it)).collect();
    let is_elsewhere = |node: Arc<NodeView>| {
        node.is_capable
            && node.is_connected
            && node.has_platform_of(&record.description)
            && !machines.contains(nodes.machine_of(&node))
    };
    machines.len() == 1 && nodes.iter().any(is_elsewhere)
}

/// Orders nodes by how much of the image they probably have already, judging by the namespace's
/// `records`. A hash breaks ties. The hash keeps the images of one namespace on the same nodes, and
/// spreads different namespaces over the cluster.
pub(crate) fn rank(
    mut candidates: Vec<Arc<NodeView>>,
    image: &ClusterImage,
    description: &Description,
    records: &[Arc<Record>],
) -> Vec<String> {
    let mut affinities = BTreeMap::new();
    for record in records {
        let pairs = record.description.layers.iter().zip(&description.layers);
        let n_shared = pairs.take_while(|(a, b)| a == b).count();
        let has_same_name = record.image.name() == image.name();
        let affinity = (record.image == *image, n_shared, has_same_name, record.uploaded_unix_ms);
        for holder in &record.holders {
            let best = affinities.entry(holder.as_str()).or_insert(affinity);
            *best = affinity.max(*best);
        }
    }
    candidates.sort_by_cached_key(|node| {
        let mut hasher = DefaultHasher::new();
        (image.namespace(), &node.name).hash(&mut hasher);
        (node.is_cordoned, Reverse(affinities.get(node.name.as_str()).copied()), hasher.finish())
    });
    candidates.iter().map(|node| node.name.clone()).collect()
}

/// Adds a node to the holders of an image. If the list is full, one entry is dropped: preferably a
/// node that is not ready, is cordoned, or shares its machine with another holder. If there is no
/// such node, the new node is not added.
pub(crate) fn add_holder(nodes: Nodes<'_>, record: &mut Record, node: &str) {
    if record.is_held_by(node) {
        return;
    }
    record.holders.push(node.to_owned());
    if record.holders.len() > MAX_HOLDERS {
        let mut machines = BTreeSet::new();
        let mut counts = |name: &str| {
            let node = nodes.get(name).filter(|it| is_lasting(it));
            node.is_some_and(|it| machines.insert(nodes.machine_of(&it).to_owned()))
        };
        let spare = record.holders.iter().enumerate().filter(|(_, name)| !counts(name));
        let last_spare = spare.fold(MAX_HOLDERS, |_, (idx, _)| idx);
        record.holders.remove(last_spare);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fake, description, image, record};

    fn targets(fake: &Fake, is_local: bool, holders: &[&str]) -> Vec<String> {
        let snapshot = fake.store.snapshot();
        let targets = useful_targets(Nodes::new(&snapshot, is_local), &record(1, &[1], holders));
        targets.iter().map(|it| it.name.clone()).collect()
    }

    #[test]
    fn copies_go_to_other_machines_that_can_run_the_image() {
        let fake = Fake::with_nodes(&["a", "b", "arm", "full", "kubelet", "twin"]);
        fake.edit_node("arm", |it| it["status"]["nodeInfo"]["architecture"] = "arm64".into());
        fake.edit_node("full", |it| it["status"]["conditions"][1]["status"] = "True".into());
        fake.edit_node("kubelet", |it| it["status"]["declaredFeatures"] = serde_json::json!([]));
        fake.edit_node("twin", |it| it["status"]["addresses"][0]["address"] = "a".into());
        assert_eq!(targets(&fake, false, &["a"]), ["b"]);
        assert_eq!(targets(&fake, false, &["a", "twin"]), ["b"]);
        assert!(targets(&fake, false, &["a", "b"]).is_empty());
        assert!(targets(&fake, true, &["a"]).is_empty());
    }

    #[test]
    fn cordoned_node_only_gets_a_copy_that_would_otherwise_be_missing() {
        let fake = Fake::with_nodes(&["a", "b", "c"]);
        fake.cordon("a");
        assert_eq!(targets(&fake, false, &["a", "b"]), ["c"]);
        assert_eq!(targets(&fake, true, &["a"]), ["b", "c"]);
        fake.cordon("c");
        assert!(targets(&fake, false, &["a", "b"]).is_empty());
        assert_eq!(targets(&fake, false, &["b"]), ["a", "c"]);
    }

    #[test]
    fn nodes_with_the_most_layers_of_the_newest_image_come_first() {
        let snapshot = Fake::with_nodes(&["a", "b", "c", "d"]).store.snapshot();
        let newer = Record { uploaded_unix_ms: 1, ..record(3, &[1, 2, 4], &["c"]) };
        let records = [record(1, &[1], &["b"]), record(2, &[1, 2, 3], &["d"]), newer];
        let candidates = Nodes::new(&snapshot, false).iter().collect();
        let ranked = rank(candidates, &image(9), &description(&[1, 2, 5]), &records.map(Arc::new));
        assert_eq!(ranked, ["c", "d", "b", "a"]);
    }

    #[test]
    fn full_list_of_holders_only_changes_for_a_better_one() {
        let names: Vec<_> = (0..=MAX_HOLDERS).map(|idx| format!("n{idx}")).collect();
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        let fake = Fake::with_nodes(&names);
        let full = record(1, &[1], &names[1..]);
        let mut record = full.clone();
        add_holder(Nodes::new(&fake.store.snapshot(), false), &mut record, "n0");
        assert_eq!(record, full);
        fake.cordon("n5");
        add_holder(Nodes::new(&fake.store.snapshot(), false), &mut record, "n0");
        assert!(record.is_held_by("n0") && !record.is_held_by("n5"));
    }
}
