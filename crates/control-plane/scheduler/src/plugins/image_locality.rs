//! Prefers nodes that already have the pod's images. Images count by their size, and less if only
//! few nodes have them, so that a rare image does not attract all pods to one node.

use k8s_openapi::api::core::v1::Container;

use crate::cache::node_table::NodeTable;
use crate::cache::slot_map::SlotMap;
use crate::framework::score_groups::ScoreGroups;
use crate::framework::{CycleState, MAX_SCORE, Plugin, Scope};

const MIB: i64 = 1024 * 1024;
/// Images that add up to less than this score 0.
const MIN_THRESHOLD: i64 = 23 * MIB;
/// Images that add up to more than this per container get the maximum score.
const MAX_CONTAINER_THRESHOLD: i64 = 1000 * MIB;

pub struct ImageLocality;

/// All containers, including init containers.
fn containers<'a>(cycle: &CycleState<'a>) -> impl Iterator<Item = &'a Container> + use<'a> {
    let spec = cycle.pod.spec().into_iter();
    spec.flat_map(|spec| spec.init_containers.iter().flatten().chain(&spec.containers))
}

fn images<'a>(cycle: &CycleState<'a>) -> impl Iterator<Item = String> + use<'a> {
    containers(cycle).map(|it| normalized(it.image.as_deref().unwrap_or_default()))
}

/// Scales an image's size by the fraction of nodes that have it.
fn scaled_size(size: i64, nodes: &SlotMap<i64>, table: &NodeTable) -> i64 {
    (size as f64 * (nodes.len() as f64 / table.n_present() as f64)) as i64
}

fn normalized(image: &str) -> String {
    let tagged = image.rfind(':') > image.rfind('/');
    if tagged { image.to_owned() } else { format!("{image}:latest") }
}

impl Plugin for ImageLocality {
    fn name(&self) -> &'static str {
        "ImageLocality"
    }

    fn scope(&self) -> Scope {
        Scope::Cluster
    }

    fn weight(&self) -> i64 {
        1
    }

    /// False if even the best node would stay below `MIN_THRESHOLD`.
    fn scores_vary(&self, cycle: &mut CycleState<'_>) -> bool {
        let table = &cycle.cache.table;
        if table.images.is_empty() {
            return false;
        }
        let max_sizes = images(cycle).filter_map(|image| {
            let nodes = table.images.get(&image)?;
            let largest = nodes.iter().map(|(_, size)| size).max()?;
            Some(scaled_size(largest, nodes, table))
        });
        max_sizes.sum::<i64>() > MIN_THRESHOLD
    }

    fn pre_score(&self, cycle: &mut CycleState<'_>, _: &[u32]) {
        let table = &cycle.cache.table;
        let mut sums = vec![0; table.n_slots()];
        for image in images(cycle) {
            if let Some(nodes) = table.images.get(&image) {
                (nodes.iter())
                    .for_each(|(slot, size)| sums[slot] += scaled_size(size, nodes, table));
            }
        }
        let n_containers = containers(cycle).count();
        let max = MAX_CONTAINER_THRESHOLD * n_containers.max(1) as i64;
        // Most nodes have the same images, so remembering the last result saves most divisions.
        let mut last = (0, 0);
        let score = |sum: i64| {
            if sum != last.0 {
                let above = sum.clamp(MIN_THRESHOLD, max) - MIN_THRESHOLD;
                last = (sum, MAX_SCORE * above / (max - MIN_THRESHOLD));
            }
            last.1
        };
        cycle.images = sums.into_iter().map(score).collect();
    }

    fn split_groups(&self, cycle: &CycleState<'_>, groups: &mut ScoreGroups) -> bool {
        let scores = cycle.images.iter().map(|score| *score as u32);
        groups.split(MAX_SCORE as usize + 1, scores)
    }

    fn score(&self, cycle: &CycleState<'_>, slot: usize) -> i64 {
        cycle.images[slot]
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn image_without_tag_defaults_to_latest() {
        for (image, normalized) in [
            ("web", "web:latest"),
            ("registry:5000/web", "registry:5000/web:latest"),
            ("registry:5000/web:v1", "registry:5000/web:v1"),
            ("web@sha256:0123", "web@sha256:0123"),
        ] {
            assert_eq!(super::normalized(image), normalized);
        }
    }
}
