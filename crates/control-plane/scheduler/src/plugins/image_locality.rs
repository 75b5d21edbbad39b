//! Prefers nodes that already have the pod's images. Images count by their size, and less if only few nodes have them, so that
//! a rare image does not attract all pods to one node.

use crate::framework::{Cycle, MAX_SCORE, Plugin, Scope};
use crate::kinds::Kinds;
use crate::node_table::NodeTable;
use crate::sparse::Sparse;

const MIB: i64 = 1024 * 1024;
/// Below this sum of image sizes the score is 0.
const MIN_THRESHOLD: i64 = 23 * MIB;
/// Above this sum for each container the score is full.
const MAX_CONTAINER_THRESHOLD: i64 = 1000 * MIB;

/// The plugin.
pub struct ImageLocality;

/// Images of all containers, as nodes name them.
fn images<'a>(cycle: &Cycle<'a>) -> impl Iterator<Item = String> + use<'a> {
    let spec = cycle.pod.spec();
    let containers = spec.into_iter().flat_map(|spec| {
        let inits = spec.init_containers.iter().flatten();
        inits.chain(&spec.containers)
    });
    containers.map(|container| normalized(container.image.as_deref().unwrap_or_default()))
}

/// The size of an image by the share of nodes that hold it.
fn weighed(size: i64, nodes: &Sparse<i64>, table: &NodeTable) -> i64 {
    (size as f64 * (nodes.len() as f64 / table.n_present() as f64)) as i64
}

fn normalized(image: &str) -> String {
    let tagged = image.rfind(':') > image.rfind('/');
    if tagged {
        image.to_owned()
    } else {
        format!("{image}:latest")
    }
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

    /// What few nodes hold counts for too little to matter.
    fn scores(&self, cycle: &mut Cycle<'_>) -> bool {
        let table = &cycle.cache.table;
        if table.images.is_empty() {
            return false;
        }
        let most = images(cycle).filter_map(|image| {
            let nodes = table.images.get(&image)?;
            let largest = nodes.iter().map(|(_, size)| size).max()?;
            Some(weighed(largest, nodes, table))
        });
        most.sum::<i64>() > MIN_THRESHOLD
    }

    fn pre_score(&self, cycle: &mut Cycle<'_>, _: &[u32]) {
        let table = &cycle.cache.table;
        let mut sums = vec![0; table.n_slots()];
        for image in images(cycle) {
            if let Some(nodes) = table.images.get(&image) {
                (nodes.iter()).for_each(|(slot, size)| sums[slot] += weighed(size, nodes, table));
            }
        }
        let n_containers = cycle.pod.spec().map_or(0, |spec| {
            spec.containers.len() + spec.init_containers.as_ref().map_or(0, Vec::len)
        });
        let max = MAX_CONTAINER_THRESHOLD * n_containers.max(1) as i64;
        // Nodes mostly have the same images: then there is one division for all.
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

    fn part(&self, cycle: &Cycle<'_>, kinds: &mut Kinds) -> bool {
        let scores = cycle.images.iter().map(|score| *score as u32);
        kinds.part(MAX_SCORE as usize + 1, scores)
    }

    fn score(&self, cycle: &Cycle<'_>, slot: usize) -> i64 {
        cycle.images[slot]
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_image_without_a_tag_is_the_latest() {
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
