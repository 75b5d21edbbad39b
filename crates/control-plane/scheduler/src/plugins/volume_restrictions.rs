//! Prevents conflicting use of volumes: a ReadWriteOncePod claim can only be used by one pod in the
//! cluster, and some inline disks only by one pod per node.

use k8s_openapi::api::core::v1::Volume;

use crate::framework::{ClusterEvent, CycleState, Plugin, Rejection, Scope};

const IN_USE: &str = "node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode \
    already in-use by another pod";
const DISK_CONFLICT: &str = "node(s) had no available disk";

pub struct VolumeRestrictions;

/// Whether two volumes are the same disk and cannot share it. All kinds except EBS can be shared
/// read-only.
fn conflict(one: &Volume, other: &Volume) -> bool {
    let both_read_only = |one: Option<bool>, other: Option<bool>| one == Some(true) && one == other;
    if let (Some(one), Some(other)) = (&one.gce_persistent_disk, &other.gce_persistent_disk)
        && one.pd_name == other.pd_name
        && !both_read_only(one.read_only, other.read_only)
    {
        return true;
    }
    if let (Some(one), Some(other)) = (&one.aws_elastic_block_store, &other.aws_elastic_block_store)
        && one.volume_id == other.volume_id
    {
        return true;
    }
    if let (Some(one), Some(other)) = (&one.iscsi, &other.iscsi)
        && one.iqn == other.iqn
        && !both_read_only(one.read_only, other.read_only)
    {
        return true;
    }
    if let (Some(one), Some(other)) = (&one.rbd, &other.rbd) {
        let mut monitors = one.monitors.iter();
        return monitors.any(|it| other.monitors.contains(it))
            && (&one.pool, &one.image) == (&other.pool, &other.image)
            && !both_read_only(one.read_only, other.read_only);
    }
    false
}

/// Whether another pod uses one of this pod's ReadWriteOncePod claims.
fn is_claim_in_use(cycle: &CycleState<'_>) -> bool {
    let cache = cycle.cache;
    let namespace = cycle.pod.namespace();
    cycle.pod.claims.iter().any(|name| {
        let claim = cache.volumes.claim(namespace, name);
        let modes = claim.and_then(|it| it.spec.as_ref()?.access_modes.as_ref());
        modes.into_iter().flatten().any(|mode| mode == "ReadWriteOncePod")
            && cache.is_claimed(namespace, name)
    })
}

impl Plugin for VolumeRestrictions {
    fn name(&self) -> &'static str {
        "VolumeRestrictions"
    }

    fn scope(&self) -> Scope {
        Scope::Cluster
    }

    fn pre_filter(&self, cycle: &mut CycleState<'_>) -> Result<bool, String> {
        Ok(!cycle.pod.disks.is_empty() || is_claim_in_use(cycle))
    }

    fn filter(&self, cycle: &CycleState<'_>, slot: usize) -> Result<(), Rejection> {
        let disks = || cycle.pod.disks.iter();
        let mut others = cycle.cache.pods_on(slot).flat_map(|pod| pod.disks.iter());
        if disks().next().is_some()
            && others.any(|other| disks().any(|volume| conflict(volume, other)))
        {
            return Err(Rejection::resolvable(DISK_CONFLICT));
        }
        if is_claim_in_use(cycle) { Err(Rejection::resolvable(IN_USE)) } else { Ok(()) }
    }

    fn requeues_on(&self, event: ClusterEvent) -> bool {
        matches!(event, ClusterEvent::Node | ClusterEvent::PodReleased | ClusterEvent::Volume)
    }

    fn remedy(&self, _: &CycleState<'_>, _: usize) -> String {
        "delete the pod that uses the volume".into()
    }
}
