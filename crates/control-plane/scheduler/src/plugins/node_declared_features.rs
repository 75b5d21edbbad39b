//! Filters out the nodes that do not declare all features that the pod needs.

use kontiki_declared_features::{declared_by, missing, required_to_run};

use crate::framework::{CycleState, Plugin, Rejection, Scope};

const MISSING_FEATURES: &str = "node(s) didn't match Pod's required features";

pub struct NodeDeclaredFeatures;

fn missing_on(cycle: &CycleState<'_>, slot: usize) -> Vec<&'static str> {
    let node = cycle.cache.table.nodes[slot].as_deref();
    missing(&cycle.features, node.map(declared_by).unwrap_or_default())
}

impl Plugin for NodeDeclaredFeatures {
    fn name(&self) -> &'static str {
        "NodeDeclaredFeatures"
    }

    /// Returns `Scope::Cluster` to turn off the caching of this filter's results. Pods with the
    /// same signature share cached results. Such pods may still need different features: signatures
    /// are looked up by a digest of the stored pod, and that digest does not cover restart rules.
    fn scope(&self) -> Scope {
        Scope::Cluster
    }

    fn pre_filter(&self, cycle: &mut CycleState<'_>) -> Result<bool, String> {
        cycle.features = cycle.pod.spec().map(required_to_run).unwrap_or_default();
        Ok(!cycle.features.is_empty())
    }

    fn filter(&self, cycle: &CycleState<'_>, slot: usize) -> Result<(), Rejection> {
        if missing_on(cycle, slot).is_empty() {
            return Ok(());
        }
        Err(Rejection::unresolvable(MISSING_FEATURES))
    }

    fn remedy(&self, cycle: &CycleState<'_>, slot: usize) -> String {
        format!("a node that declares {}", missing_on(cycle, slot).join(", "))
    }
}
