//! Respects the number of volumes that a driver can attach to a node, according to its CSINode.

use std::collections::BTreeSet;

use crate::framework::{ClusterEvent, CycleState, Plugin, Rejection, Scope};
use crate::pod_info::PodInfo;

const MAX_VOLUME_COUNT_EXCEEDED: &str = "node(s) exceed max volume count";

pub struct NodeVolumeLimits;

/// The CSI driver and the volume handle of each of a pod's claims.
fn volumes(cycle: &CycleState<'_>, pod: &PodInfo) -> BTreeSet<(String, String)> {
    let cached = &cycle.cache.volumes;
    pod.claims
        .iter()
        .filter_map(|name| cached.handle(cached.claim(pod.namespace(), name)?))
        .collect()
}

impl Plugin for NodeVolumeLimits {
    fn name(&self) -> &'static str {
        "NodeVolumeLimits"
    }

    fn scope(&self) -> Scope {
        Scope::Cluster
    }

    fn pre_filter(&self, cycle: &mut CycleState<'_>) -> Result<bool, String> {
        Ok(!cycle.pod.claims.is_empty())
    }

    fn filter(&self, cycle: &CycleState<'_>, slot: usize) -> Result<(), Rejection> {
        let Some(limits) = cycle.cache.volumes.limits(cycle.cache.table.name(slot)) else {
            return Ok(());
        };
        // Claims only have to be resolved to volumes and drivers on the few nodes that are close to
        // a limit.
        let n_claims = cycle.cache.table.n_claims[slot] + cycle.pod.claims.len() as i64;
        if limits.values().all(|limit| n_claims <= *limit) {
            return Ok(());
        }
        let others = cycle.cache.pods_on(slot);
        let existing: BTreeSet<_> = others.flat_map(|pod| volumes(cycle, pod)).collect();
        let requested = volumes(cycle, cycle.pod);
        let new: BTreeSet<_> = requested.difference(&existing).collect();
        for (driver, limit) in limits {
            let has_driver = |it: &&(String, String)| it.0 == *driver;
            let n_new = new.iter().filter(|it| has_driver(it)).count();
            let n_attached = existing.iter().filter(has_driver).count();
            if n_new > 0 && (n_attached + n_new) as i64 > *limit {
                return Err(Rejection::resolvable(MAX_VOLUME_COUNT_EXCEEDED));
            }
        }
        Ok(())
    }

    fn requeues_on(&self, event: ClusterEvent) -> bool {
        matches!(event, ClusterEvent::Node | ClusterEvent::PodReleased | ClusterEvent::Volume)
    }

    fn remedy(&self, _: &CycleState<'_>, _: usize) -> String {
        "fewer volumes attached to the node".into()
    }
}
