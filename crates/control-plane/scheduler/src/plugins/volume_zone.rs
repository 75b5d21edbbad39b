//! Respects the zone and region labels of volumes.

use crate::cache::volumes::VolumeClaim;
use crate::framework::{ClusterEvent, CycleState, Plugin, Rejection, Scope};
use crate::pod_info::terms::ZONE;

const REGION: &str = "topology.kubernetes.io/region";
const ZONE_CONFLICT: &str = "node(s) had no available volume zone";

pub struct VolumeZone;

/// Labels on which a volume and its node must agree if the volume has them, each with the key that
/// the node may use instead.
const TOPOLOGY: [(&str, &str); 4] = [
    ("failure-domain.beta.kubernetes.io/zone", ZONE),
    ("failure-domain.beta.kubernetes.io/region", REGION),
    (ZONE, ZONE),
    (REGION, REGION),
];
/// Separates the zones of a multi-zone volume.
const DELIMITER: &str = "__";

impl Plugin for VolumeZone {
    fn name(&self) -> &'static str {
        "VolumeZone"
    }

    fn scope(&self) -> Scope {
        Scope::Cluster
    }

    /// Uses the state of VolumeBinding, which runs earlier.
    fn pre_filter(&self, cycle: &mut CycleState<'_>) -> Result<bool, String> {
        let labeled = |claim: &VolumeClaim| match claim {
            VolumeClaim::Bound(Some(volume)) => volume.metadata.labels.is_some(),
            _ => false,
        };
        Ok(cycle.claims.iter().any(labeled))
    }

    fn filter(&self, cycle: &CycleState<'_>, slot: usize) -> Result<(), Rejection> {
        let Some(labels) = cycle.cache.table.labels(slot) else {
            return Ok(());
        };
        if !TOPOLOGY.iter().any(|(key, _)| labels.contains_key(*key)) {
            return Ok(()); // a cluster without zones
        }
        for claim in &cycle.claims {
            let VolumeClaim::Bound(Some(volume)) = claim else {
                continue;
            };
            for (key, alias) in TOPOLOGY {
                let volume_zones = volume.metadata.labels.as_ref().and_then(|it| it.get(key));
                let Some(volume_zones) = volume_zones else {
                    continue;
                };
                let node_zone = labels.get(key).or_else(|| labels.get(alias));
                if !node_zone.is_some_and(|zone| volume_zones.split(DELIMITER).any(|it| it == zone))
                {
                    return Err(Rejection::unresolvable(ZONE_CONFLICT));
                }
            }
        }
        Ok(())
    }

    fn requeues_on(&self, event: ClusterEvent) -> bool {
        matches!(event, ClusterEvent::Node | ClusterEvent::Volume)
    }

    fn remedy(&self, _: &CycleState<'_>, _: usize) -> String {
        "the same zone as the pod's volumes".into()
    }
}
