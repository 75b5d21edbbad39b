//! Prefers nodes on which the pod brings the usage of cpu and memory closer together.

use kontiki_apimachinery::pod::requests::Resources;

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
        let allocatable = &table.allocatable[slot];
        let requested = &table.requested[slot];
        let before = balance(allocatable, requested.cpu_milli, requested.memory);
        let after = balance(
            allocatable,
            requested.cpu_milli + requests.cpu_milli,
            requested.memory + requests.memory,
        );
        // Maps the change from -50..=50 to 50..=100.
        MAX_SCORE / 2 + (MAX_SCORE / 2 + after - before) / 2
    }
}

/// How evenly these amounts use a node, from 50 to 100.
fn balance(allocatable: &Resources, cpu_milli: i64, memory: i64) -> i64 {
    if allocatable.cpu_milli == 0 || allocatable.memory == 0 {
        return MAX_SCORE; // a single resource is always balanced
    }
    let fraction = |requested: i64, total: i64| (requested as f64 / total as f64).min(1.0);
    let difference =
        fraction(cpu_milli, allocatable.cpu_milli) - fraction(memory, allocatable.memory);
    // The standard deviation of two values is half their difference.
    ((1.0 - (difference / 2.0).abs()) * MAX_SCORE as f64) as i64
}
