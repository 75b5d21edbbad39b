//! Prefers nodes on which cpu and memory would be used to a similar degree.

use crate::framework::{CycleState, MAX_SCORE, Plugin, Scope};

pub struct BalancedAllocation;

impl Plugin for BalancedAllocation {
    fn name(&self) -> &'static str {
        "NodeResourcesBalancedAllocation"
    }

    fn scope(&self) -> Scope {
        Scope::Usage
    }

    fn weight(&self) -> i64 {
        1
    }

    fn score(&self, cycle: &CycleState<'_>, slot: usize) -> i64 {
        let requests = &cycle.pod.requests;
        if requests.cpu_milli == 0 && requests.memory == 0 {
            return 0; // upstream skips best-effort pods
        }
        let table = &cycle.cache.table;
        let (allocatable, requested) = (&table.allocatable[slot], &table.requested[slot]);
        if allocatable.cpu_milli == 0 || allocatable.memory == 0 {
            return MAX_SCORE; // a single resource is always balanced
        }
        let fraction =
            |allocatable: i64, requested: i64| (requested as f64 / allocatable as f64).min(1.0);
        let cpu = fraction(allocatable.cpu_milli, requested.cpu_milli + requests.cpu_milli);
        let memory = fraction(allocatable.memory, requested.memory + requests.memory);
        // The standard deviation of two values is half their difference.
        ((1.0 - ((cpu - memory) / 2.0).abs()) * MAX_SCORE as f64) as i64
    }
}
