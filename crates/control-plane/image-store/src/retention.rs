//! How many images a namespace may have, and when an unused one expires.

use std::cmp::Reverse;
use std::sync::Arc;

use kontiki_base::status::{Reason, Status};
use kontiki_cluster_images::ClusterImage;

use crate::SnapshotId;
use crate::record::Record;

const GIB: u64 = 1 << 30;
const HOUR_MS: u64 = 3_600_000;
/// How long an unused image is kept. This is longer than the history of changes is kept, so an
/// object that `kontiki undo` restores still finds its image.
pub(crate) const GRACE_PERIOD_MS: u64 = 8 * 24 * HOUR_MS;
/// An unused image is kept at least this long, even beyond the limits for unused images, so that
/// its rollout has time to begin.
const MIN_GRACE_PERIOD_MS: u64 = HOUR_MS;
/// The limits for all images of a namespace. A shared layer counts once for each image that
/// contains it.
const MAX_IMAGES: usize = 1000;
const MAX_BYTES: u64 = 1024 * GIB;
/// Beyond these limits, the namespace's oldest unused images expire early, so that frequent
/// releases do not reach the limits above.
const MAX_UNUSED_IMAGES: usize = 200;
const MAX_UNUSED_BYTES: u64 = 100 * GIB;
/// The maximum number of expired images per namespace whose records are kept. Older records are
/// dropped, and their files stay in the backups.
const MAX_EXPIRED_IMAGES: usize = 1000;

/// Fails if the namespace, which has `records`, has no room for the image.
pub(crate) fn admit(
    records: &[Arc<Record>],
    image: &ClusterImage,
    size_bytes: u64,
) -> Result<(), Status> {
    let sizes = records.iter().map(|it| it.description.size_bytes);
    let is_full =
        records.len() >= MAX_IMAGES || sizes.fold(size_bytes, u64::saturating_add) > MAX_BYTES;
    if is_full && !records.iter().any(|it| it.image == *image) {
        let message = format!(
            "namespace {:?} would exceed its limit of {MAX_IMAGES} images or {} GiB. Delete \
             workloads or old revisions, and try again in an hour.",
            image.namespace(),
            MAX_BYTES / GIB
        );
        return Err(Status::new(Reason::Forbidden, message));
    }
    Ok(())
}

/// The unused images of one namespace that expire now. `is_full` tells whether a node is low on
/// disk space. An image on such a node expires early, because the node's own garbage collection
/// does not remove the cluster's images.
pub(crate) fn expiring(
    records: &[Arc<Record>],
    is_full: impl Fn(&str) -> bool,
    now_unix_ms: u64,
) -> Vec<Arc<Record>> {
    let wanted = records.iter().filter(|it| it.is_wanted());
    let mut unused: Vec<_> = wanted.filter_map(|it| Some((it.unused_since_unix_ms?, it))).collect();
    unused.sort_by_key(|(since_unix_ms, _)| Reverse(*since_unix_ms));
    let mut expiring = Vec::new();
    let mut size_bytes = 0_u64;
    for (n_newer, (since_unix_ms, record)) in unused.into_iter().enumerate() {
        // Only the newer images count against the size limit here, so the newest unused image never
        // exceeds it.
        let is_excess = n_newer >= MAX_UNUSED_IMAGES
            || size_bytes >= MAX_UNUSED_BYTES
            || record.holders.iter().any(|it| is_full(it));
        size_bytes = size_bytes.saturating_add(record.description.size_bytes);
        let grace_ms = if is_excess { MIN_GRACE_PERIOD_MS } else { GRACE_PERIOD_MS };
        if now_unix_ms.saturating_sub(since_unix_ms) >= grace_ms {
            expiring.push(record.clone());
        }
    }
    expiring
}

/// The records of expired images in one namespace that can be deleted. That is the case if no node
/// has the image and this cluster has no backup of it. `last` is the cluster's last snapshot.
pub(crate) fn obsolete(records: &[Arc<Record>], last: &SnapshotId) -> Vec<Arc<Record>> {
    let mut expired: Vec<_> =
        records.iter().filter_map(|it| Some((it.expired_at.as_ref()?, it))).collect();
    expired.sort_by_key(|(at, record)| Reverse((at.number, record.unused_since_unix_ms)));
    let obsolete = expired.into_iter().enumerate().filter(|(n_newer, (at, record))| {
        let may_have_backup = !at.series.is_empty() && at.series == last.series;
        *n_newer >= MAX_EXPIRED_IMAGES || (record.holders.is_empty() && !may_have_backup)
    });
    obsolete.map(|(_, (_, record))| record.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{image, record};

    /// Creates records of unused images. Each image's ID is also the time in milliseconds since
    /// which it has been unused.
    fn unused(n_images: usize, size_bytes: u64) -> Vec<Arc<Record>> {
        let unused = |id: u64| {
            let mut record = record(id, &[1], &[]);
            record.unused_since_unix_ms = Some(id);
            record.description.size_bytes = size_bytes;
            Arc::new(record)
        };
        (0..n_images as u64).map(unused).collect()
    }

    fn images(records: Vec<Arc<Record>>) -> Vec<ClusterImage> {
        records.iter().map(|it| it.image.clone()).collect()
    }

    #[test]
    fn only_unused_images_expire_and_the_excess_does_so_early() {
        let mut records = unused(2, 1);
        records.push(Arc::new(Record { unused_since_unix_ms: None, ..record(7, &[1], &[]) }));
        assert!(expiring(&records, |_| false, GRACE_PERIOD_MS - 1).is_empty());
        assert_eq!(images(expiring(&records, |_| false, GRACE_PERIOD_MS)), [image(0)]);
        assert_eq!(images(expiring(&records, |_| false, u64::MAX)), [image(1), image(0)]);
        for records in [unused(MAX_UNUSED_IMAGES + 1, 1), unused(2, MAX_UNUSED_BYTES)] {
            assert!(expiring(&records, |_| false, MIN_GRACE_PERIOD_MS - 1).is_empty());
            assert_eq!(images(expiring(&records, |_| false, 2 * MIN_GRACE_PERIOD_MS)), [image(0)]);
        }
    }

    #[test]
    fn unused_image_on_a_full_node_expires_early() {
        let on = |id, node: &str, unused_since_unix_ms| {
            let holders = vec!["roomy".to_owned(), node.to_owned()];
            Arc::new(Record { holders, unused_since_unix_ms, ..record(id, &[1], &[]) })
        };
        let records = [on(1, "full", Some(0)), on(2, "full", None), on(3, "other", Some(0))];
        let expiring = |now_unix_ms| images(expiring(&records, |it| it == "full", now_unix_ms));
        assert_eq!(expiring(MIN_GRACE_PERIOD_MS - 1), []);
        assert_eq!(expiring(MIN_GRACE_PERIOD_MS), [image(1)]);
    }

    #[test]
    fn full_namespace_only_admits_images_that_it_has() {
        let new = image(5000);
        assert_eq!(admit(&unused(MAX_IMAGES - 1, 1), &new, 1), Ok(()));
        for records in [unused(MAX_IMAGES, 1), unused(2, u64::MAX)] {
            assert!(admit(&records, &new, 1).unwrap_err().message.contains("1000 images"));
            assert_eq!(admit(&records, &image(1), 1), Ok(()));
        }
    }

    #[test]
    fn records_of_expired_images_are_limited() {
        let at = |number| SnapshotId { series: "s".into(), number };
        let expired = |id| Arc::new(Record { expired_at: Some(at(id)), ..record(id, &[1], &[]) });
        let records: Vec<_> = (0..=MAX_EXPIRED_IMAGES as u64).map(expired).collect();
        assert_eq!(images(obsolete(&records, &at(5000))), [image(0)]);
        assert_eq!(obsolete(&records, &SnapshotId::default()).len(), records.len());
    }
}
