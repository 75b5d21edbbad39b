//! Filters nodes without enough free resources. Prefers emptier nodes, or fuller ones if the
//! profile says so.

use std::borrow::Cow;

use kontiki_apimachinery::pod::requests::Resources;

use crate::framework::profile::ScoringStrategy;
use crate::framework::{ClusterEvent, CycleState, MAX_SCORE, Plugin, Rejection, Scope};

pub struct NodeResourcesFit;

/// A resource of which a node has less free than the pod requests.
struct InsufficientResource<'a> {
    name: &'a str,
    request: i64,
    free: i64,
    allocatable: i64,
}

fn for_each_insufficient<'a>(
    cycle: &CycleState<'a>,
    slot: usize,
    mut visit: impl FnMut(InsufficientResource<'a>),
) {
    let table = &cycle.cache.table;
    let requests = &cycle.pod.requests;
    let allocatable = &table.allocatable[slot];
    let used = &table.requested[slot];
    let mut check = |name: &'a str, amount: &dyn Fn(&Resources) -> i64| {
        let request = amount(requests);
        let allocatable = amount(allocatable);
        let free = allocatable - amount(used);
        if request > 0 && request > free {
            visit(InsufficientResource { name, request, free, allocatable });
        }
    };
    check("cpu", &|it| it.cpu_milli);
    check("memory", &|it| it.memory);
    check("ephemeral-storage", &|it| it.ephemeral_storage);
    // DynamicResources checks the resources that come from a DeviceClass.
    let devices = &cycle.cache.devices;
    let node = table.nodes[slot].as_deref();
    let names = requests.other.keys();
    for name in names.filter(|name| devices.class_for(name, node, allocatable).is_none()) {
        check(name, &|it| it.other.get(name).copied().unwrap_or(0));
    }
}

impl Plugin for NodeResourcesFit {
    fn name(&self) -> &'static str {
        "NodeResourcesFit"
    }

    fn scope(&self) -> Scope {
        Scope::Usage
    }

    fn filter(&self, cycle: &CycleState<'_>, slot: usize) -> Result<(), Rejection> {
        let table = &cycle.cache.table;
        let mut reasons = Vec::new();
        let mut unresolvable = false;
        if table.n_pods[slot] + 1 > table.allocatable_pods[slot] {
            reasons.push("Too many pods".into());
        }
        for_each_insufficient(cycle, slot, |resource| {
            reasons.push(insufficient_message(resource.name));
            unresolvable |= resource.request > resource.allocatable;
        });
        if reasons.is_empty() {
            return Ok(());
        }
        Err(Rejection {
            reason: reasons.remove(0),
            more_reasons: reasons,
            unresolvable,
            is_error: false,
        })
    }

    fn requeues_on(&self, event: ClusterEvent) -> bool {
        matches!(event, ClusterEvent::Node | ClusterEvent::PodReleased)
    }

    fn remedy(&self, cycle: &CycleState<'_>, slot: usize) -> String {
        let table = &cycle.cache.table;
        let mut parts = Vec::new();
        let max_pods = table.allocatable_pods[slot];
        if table.n_pods[slot] >= max_pods {
            parts.push(format!("fewer than {max_pods} pods on the node"));
        }
        for_each_insufficient(cycle, slot, |resource| {
            let name = resource.name;
            // The request is rounded up and the free amount down, so that the request never seems
            // to fit.
            let request = amount(name, resource.request, MIB - 1);
            let free = amount(name, resource.free.max(0), 0);
            parts.push(format!("{request} {name} free, has {free}"));
        });
        parts.join("; ")
    }

    fn weight(&self) -> i64 {
        1
    }

    fn score(&self, cycle: &CycleState<'_>, slot: usize) -> i64 {
        let table = &cycle.cache.table;
        let allocatable = &table.allocatable[slot];
        let used = &table.non_zero_requests[slot];
        let requests = &cycle.pod.non_zero_requests;
        let score = |allocatable: i64, used: i64| match cycle.profile.strategy {
            ScoringStrategy::LeastAllocated if used > allocatable => 0,
            ScoringStrategy::LeastAllocated => (allocatable - used) * MAX_SCORE / allocatable,
            ScoringStrategy::MostAllocated => used.min(allocatable) * MAX_SCORE / allocatable,
        };
        let mut sum = 0;
        let mut n_resources = 0;
        for (allocatable, used) in [
            (allocatable.cpu_milli, used.cpu_milli + requests.cpu_milli),
            (allocatable.memory, used.memory + requests.memory),
        ] {
            if allocatable > 0 {
                sum += score(allocatable, used);
                n_resources += 1;
            }
        }
        sum / i64::max(n_resources, 1)
    }
}

fn insufficient_message(name: &str) -> Cow<'static, str> {
    match name {
        "cpu" => "Insufficient cpu".into(),
        "memory" => "Insufficient memory".into(),
        other => format!("Insufficient {other}").into(),
    }
}

const MIB: i64 = 1 << 20;

/// An amount in the notation of manifests. Bytes are rounded down to whole MiB after `round_up` is
/// added.
fn amount(resource: &str, value: i64, round_up: i64) -> String {
    let n_mib = value.saturating_add(round_up) / MIB;
    match resource {
        "cpu" => format!("{value}m"),
        "memory" | "ephemeral-storage" if n_mib > 0 && n_mib % 1024 == 0 => {
            format!("{}Gi", n_mib / 1024)
        }
        "memory" | "ephemeral-storage" => format!("{n_mib}Mi"),
        _ => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_written_as_in_manifests() {
        assert_eq!(amount("memory", 512 << 30, MIB - 1), "512Gi");
        assert_eq!(amount("memory", 5 * MIB + 1, MIB - 1), "6Mi");
        assert_eq!(amount("memory", 5 * MIB + 1, 0), "5Mi");
        assert_eq!(amount("example.com/gpu", 2, MIB - 1), "2");
    }
}
