//! Respects the number of volumes that a driver can attach to a node, according to its CSINode.

use std::borrow::Cow;
use std::collections::BTreeSet;

use crate::framework::{Cycle, Event, Plugin, Rejection, Scope};
use crate::pod_info::PodInfo;

const FULL: &[Cow<'static, str>] = &[Cow::Borrowed("node(s) exceed max volume count")];

/// The plugin.
pub struct NodeVolumeLimits;

/// Driver and handle of each volume of a pod.
fn volumes(cycle: &Cycle<'_>, pod: &PodInfo) -> BTreeSet<(String, String)> {
    let known = &cycle.cache.volumes;
    let claims = pod.claims.iter();
    let claims = claims.filter_map(|name| known.claim(pod.namespace(), name));
    claims.filter_map(|claim| known.handle(claim)).collect()
}

impl Plugin for NodeVolumeLimits {
    fn name(&self) -> &'static str {
        "NodeVolumeLimits"
    }

    fn scope(&self) -> Scope {
        Scope::Cluster
    }

    fn pre_filter(&self, cycle: &mut Cycle<'_>) -> Result<bool, String> {
        Ok(!cycle.pod.claims.is_empty())
    }

    fn filter(&self, cycle: &Cycle<'_>, slot: usize) -> Result<(), Rejection> {
        let Some(limits) = cycle.cache.volumes.limits(cycle.cache.table.name(slot)) else {
            return Ok(());
        };
        // Few nodes are near a limit. Only for those, the claims have to be mapped to volumes and drivers.
        let n_claims = cycle.cache.table.n_claims[slot] + cycle.pod.claims.len() as i64;
        if limits.values().all(|limit| n_claims <= *limit) {
            return Ok(());
        }
        let others = cycle.cache.pods_on(slot);
        let there: BTreeSet<_> = others.flat_map(|pod| volumes(cycle, pod)).collect();
        let new = volumes(cycle, cycle.pod);
        let new: BTreeSet<_> = new.difference(&there).collect();
        for (driver, limit) in limits {
            let of_driver = |it: &&(String, String)| it.0 == *driver;
            let more = new.iter().filter(|it| of_driver(it)).count();
            let attached = there.iter().filter(of_driver).count();
            if more > 0 && (attached + more) as i64 > *limit {
                return Err(Rejection::resolvable(FULL));
            }
        }
        Ok(())
    }

    fn woken_by(&self, event: Event) -> bool {
        matches!(event, Event::Node | Event::PodGone | Event::Volume)
    }

    fn remedy(&self, _: &Cycle<'_>, _: usize) -> String {
        "fewer volumes attached to the node".into()
    }
}
