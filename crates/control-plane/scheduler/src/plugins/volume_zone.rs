//! Respects the zone and region labels of volumes.

use std::borrow::Cow;

use crate::framework::{Cycle, Event, Plugin, Rejection, Scope};
use crate::volumes::Need;

const ELSEWHERE: &[Cow<'static, str>] = &[Cow::Borrowed("node(s) had no available volume zone")];

/// The plugin.
pub struct VolumeZone;

/// Labels that a volume and its node must agree on, if the volume has them; each with the name that the node may have
/// for it instead.
const TOPOLOGY: [(&str, &str); 4] = [
    (
        "failure-domain.beta.kubernetes.io/zone",
        "topology.kubernetes.io/zone",
    ),
    (
        "failure-domain.beta.kubernetes.io/region",
        "topology.kubernetes.io/region",
    ),
    ("topology.kubernetes.io/zone", "topology.kubernetes.io/zone"),
    (
        "topology.kubernetes.io/region",
        "topology.kubernetes.io/region",
    ),
];
/// Between the zones of a volume that is in several.
const DELIMITER: &str = "__";

impl Plugin for VolumeZone {
    fn name(&self) -> &'static str {
        "VolumeZone"
    }

    fn scope(&self) -> Scope {
        Scope::Cluster
    }

    /// After VolumeBinding's, by the order of plugins.
    fn pre_filter(&self, cycle: &mut Cycle<'_>) -> Result<bool, String> {
        let labeled = |need: &Need| match need {
            Need::Bound(Some(volume)) => volume.metadata.labels.is_some(),
            _ => false,
        };
        Ok(cycle.claims.iter().any(labeled))
    }

    fn filter(&self, cycle: &Cycle<'_>, slot: usize) -> Result<(), Rejection> {
        let Some(labels) = cycle.cache.table.labels(slot) else {
            return Ok(());
        };
        if !TOPOLOGY.iter().any(|(key, _)| labels.contains_key(*key)) {
            return Ok(()); // a cluster without zones
        }
        for need in &cycle.claims {
            let Need::Bound(Some(volume)) = need else {
                continue;
            };
            for (key, alias) in TOPOLOGY {
                let of_volume = volume.metadata.labels.as_ref().and_then(|it| it.get(key));
                let Some(wanted) = of_volume else { continue };
                let has = labels.get(key).or_else(|| labels.get(alias));
                if !has.is_some_and(|has| wanted.split(DELIMITER).any(|zone| zone == has)) {
                    return Err(Rejection::unresolvable(ELSEWHERE));
                }
            }
        }
        Ok(())
    }

    fn woken_by(&self, event: Event) -> bool {
        matches!(event, Event::Node | Event::Volume)
    }

    fn remedy(&self, _: &Cycle<'_>, _: usize) -> String {
        "the zone of the pod's volumes".into()
    }
}
