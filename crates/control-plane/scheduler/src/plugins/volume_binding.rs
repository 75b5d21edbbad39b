//! Filters nodes from which the pod's volumes cannot be reached, or where unbound claims cannot get
//! a volume.

use k8s_openapi::api::core::v1::PersistentVolume;
use kontiki_apimachinery::volumes::{NodeRef, find_matching_volume, is_accessible_from};

use crate::cache::volumes::{UnboundClaim, VolumeClaim};
use crate::framework::{ClusterEvent, CycleState, Plugin, Rejection, Scope};

const VOLUME_NOT_FOUND: &str =
    "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)";
const NODE_AFFINITY_CONFLICT: &str = "node(s) didn't match PersistentVolume's node affinity";
const NO_VOLUME_TO_BIND: &str = "node(s) didn't find available persistent volumes to bind";

const NOT_ENOUGH_STORAGE: &str = "node(s) did not have enough free storage";

pub struct VolumeBinding;

/// The reason why a claim cannot get a volume on a node, if any. `taken` holds the volumes of the
/// pod's previous claims.
fn binding_failure<'a>(
    cycle: &'a CycleState<'_>,
    unbound: &UnboundClaim,
    node: NodeRef<'_>,
    taken: &mut Vec<&'a PersistentVolume>,
) -> Option<&'static str> {
    let table = &cycle.cache.table;
    // A claim that is being provisioned sticks to its selected node while that node exists. A
    // static volume that was picked earlier may have been bound to another claim since, so it is
    // searched for again.
    if unbound.is_dynamic()
        && let Some(selected_node) = unbound.selected_node()
        && table.find(selected_node).is_some()
    {
        return (selected_node != node.name).then_some(NO_VOLUME_TO_BIND);
    }
    let free = cycle
        .cache
        .volumes
        .free(node.labels)
        .filter(|volume| !taken.iter().any(|it| std::ptr::eq(*it, *volume)));
    match find_matching_volume(free, &unbound.claim, Some(node), false) {
        Some(volume) => {
            taken.push(volume);
            None
        }
        None if !unbound.can_provision(node.labels) => Some(NO_VOLUME_TO_BIND),
        None if unbound.has_failed_on(node.name) => Some(NOT_ENOUGH_STORAGE),
        None => {
            (!cycle.cache.volumes.has_capacity(unbound, node.labels)).then_some(NOT_ENOUGH_STORAGE)
        }
    }
}

impl Plugin for VolumeBinding {
    fn name(&self) -> &'static str {
        "VolumeBinding"
    }

    fn scope(&self) -> Scope {
        Scope::Cluster
    }

    fn pre_filter(&self, cycle: &mut CycleState<'_>) -> Result<bool, String> {
        cycle.claims = cycle.cache.volumes.pod_claims(cycle.pod)?;
        Ok(!cycle.claims.is_empty())
    }

    fn filter(&self, cycle: &CycleState<'_>, slot: usize) -> Result<(), Rejection> {
        let node = cycle.cache.table.node_ref(slot);
        let mut taken = Vec::new();
        for claim in &cycle.claims {
            let reason = match claim {
                VolumeClaim::Bound(None) => VOLUME_NOT_FOUND,
                VolumeClaim::Bound(Some(volume)) if !is_accessible_from(volume, node) => {
                    NODE_AFFINITY_CONFLICT
                }
                VolumeClaim::Bound(Some(_)) => continue,
                VolumeClaim::Unbound(unbound) => {
                    match binding_failure(cycle, unbound, node, &mut taken) {
                        Some(reason) => reason,
                        None => continue,
                    }
                }
            };
            return Err(Rejection::unresolvable(reason));
        }
        Ok(())
    }

    fn requeues_on(&self, event: ClusterEvent) -> bool {
        matches!(event, ClusterEvent::Node | ClusterEvent::Volume)
    }

    fn remedy(&self, cycle: &CycleState<'_>, _: usize) -> String {
        let claims = cycle.pod.claims.join(", ");
        format!("a volume for claim {claims} that the node can access")
    }
}
