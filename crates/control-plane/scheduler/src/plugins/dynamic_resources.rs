//! Filters nodes by devices: each of the pod's ResourceClaims must be allocated on the node, or be
//! allocatable there.

use kontiki_apimachinery::scheduling::node_terms_match;

use crate::cache::devices::{AllocationError, allocate};
use crate::framework::{ClusterEvent, CycleState, Plugin, Rejection, Scope};

const CLAIM_UNAVAILABLE: &str = "resourceclaim not available on the node";
const CANNOT_ALLOCATE: &str = "cannot allocate all claims";

pub struct DynamicResources;

impl Plugin for DynamicResources {
    fn name(&self) -> &'static str {
        "DynamicResources"
    }

    fn scope(&self) -> Scope {
        Scope::Cluster
    }

    fn pre_filter(&self, cycle: &mut CycleState<'_>) -> Result<bool, String> {
        cycle.devices = cycle.cache.devices.pod_claims(cycle.pod)?;
        let has_claims = !(cycle.devices.allocated.is_empty() && cycle.devices.pending.is_empty());
        Ok(has_claims || cycle.cache.devices.backs_a_request_of(cycle.pod))
    }

    fn filter(&self, cycle: &CycleState<'_>, slot: usize) -> Result<(), Rejection> {
        let table = &cycle.cache.table;
        let pod_claims = &cycle.devices;
        let node = table.node_ref(slot);
        let mut nodes = pod_claims.allocated.iter().filter_map(|it| it.nodes());
        if !nodes.all(|it| node_terms_match(&it.node_selector_terms, node.labels, node.name)) {
            return Err(Rejection::resolvable(CLAIM_UNAVAILABLE));
        }
        let extended = cycle.cache.extended_claim(cycle.pod, slot);
        if pod_claims.pending.is_empty() && extended.is_none() {
            return Ok(());
        }
        match allocate(&cycle.cache.devices, pod_claims, extended.as_ref(), node) {
            Ok(Some(_)) => Ok(()),
            Ok(None) => Err(Rejection::resolvable(CANNOT_ALLOCATE)),
            Err(error @ AllocationError::Selector { .. }) => {
                Err(Rejection::error(error.to_string()))
            }
            Err(error @ AllocationError::TooManySteps) => {
                Err(Rejection::unresolvable(error.to_string()))
            }
        }
    }

    fn can_fail(&self) -> bool {
        true
    }

    fn requeues_on(&self, event: ClusterEvent) -> bool {
        matches!(event, ClusterEvent::Node | ClusterEvent::Device)
    }

    fn remedy(&self, cycle: &CycleState<'_>, _: usize) -> String {
        let claims = cycle.devices.pending.iter().chain(&cycle.devices.allocated);
        let names: Vec<&str> =
            claims.filter_map(|claim| claim.object.metadata.name.as_deref()).collect();
        if names.is_empty() {
            return "free devices for its extended resources".to_owned();
        }
        format!("free devices for claim {}", names.join(", "))
    }
}
