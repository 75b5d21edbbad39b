//! The state of the images, for the health checks.

use kontiki_cluster_images::ClusterImage;

use crate::{ImageStore, placement, record};

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub n_images: usize,
    pub unavailable: Vec<Unavailable>,
    /// The images that are stored on only one machine, although the cluster has several machines.
    pub single_copies: Vec<ClusterImage>,
    /// The images whose last backup has failed, with the error.
    pub backup_failures: Vec<(ClusterImage, String)>,
}

/// An image that is in use, but that no connected node has.
#[derive(Debug, PartialEq, Eq)]
pub struct Unavailable {
    pub image: ClusterImage,
    /// The nodes that have the image, but are down.
    pub holders: Vec<String>,
    pub is_backed_up: bool,
}

impl ImageStore {
    pub fn summary(&self) -> Summary {
        let snapshot = self.snapshot();
        let nodes = self.nodes(&snapshot);
        let mut summary = Summary::default();
        for record in record::all(&snapshot).iter().filter(|it| it.is_wanted()) {
            let image = record.image.clone();
            summary.n_images += 1;
            if placement::connected_holders(nodes, record).is_empty() {
                // The loss of an unused image is not reported, because it needs no action.
                if record.unused_since_unix_ms.is_none() {
                    let holders = record.holders.clone();
                    let is_backed_up = record.backup.folder.is_some();
                    summary.unavailable.push(Unavailable { image, holders, is_backed_up });
                }
                continue;
            }
            if placement::lacks_second_copy(nodes, record) {
                summary.single_copies.push(image.clone());
            }
            summary.backup_failures.extend(record.backup.error.clone().map(|it| (image, it)));
        }
        summary
    }
}
