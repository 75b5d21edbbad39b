//! Filters nodes without enough free resources. Prefers emptier nodes, or fuller ones if the profile says so.

use std::borrow::Cow;

use kontiki_apimachinery::pod::requests::Resources;

use crate::framework::{Cycle, Event, MAX_SCORE, Plugin, Rejection, Scope};
use crate::profile::Strategy;

/// The plugin.
pub struct NodeResourcesFit;

/// Something that a node has too little of.
struct Lack<'a> {
    name: &'a str,
    need: i64,
    free: i64,
    all: i64,
}

fn lacks<'a>(cycle: &Cycle<'a>, slot: usize, mut found: impl FnMut(Lack<'a>)) {
    let table = &cycle.cache.table;
    let needs = &cycle.pod.requests;
    let (all, used) = (&table.allocatable[slot], &table.requested[slot]);
    let mut check = |name: &'a str, need: i64, all: i64, used: i64| {
        let free = all - used;
        if need > 0 && need > free {
            found(Lack {
                name,
                need,
                free,
                all,
            });
        }
    };
    check("cpu", needs.cpu_milli, all.cpu_milli, used.cpu_milli);
    check("memory", needs.memory, all.memory, used.memory);
    let (need, most) = (needs.ephemeral_storage, all.ephemeral_storage);
    check("ephemeral-storage", need, most, used.ephemeral_storage);
    for (name, need) in &needs.other {
        let amount = |from: &Resources| from.other.get(name).copied().unwrap_or(0);
        check(name, *need, amount(all), amount(used));
    }
}

impl Plugin for NodeResourcesFit {
    fn name(&self) -> &'static str {
        "NodeResourcesFit"
    }

    fn scope(&self) -> Scope {
        Scope::Usage
    }

    fn filter(&self, cycle: &Cycle<'_>, slot: usize) -> Result<(), Rejection> {
        let table = &cycle.cache.table;
        let (mut reasons, mut unresolvable) = (Vec::new(), false);
        if table.n_pods[slot] + 1 > table.allocatable_pods[slot] {
            reasons.push("Too many pods".into());
        }
        lacks(cycle, slot, |lack| {
            reasons.push(insufficient(lack.name));
            unresolvable |= lack.need > lack.all;
        });
        if reasons.is_empty() {
            return Ok(());
        }
        Err(Rejection {
            reasons: reasons.into(),
            unresolvable,
        })
    }

    fn woken_by(&self, event: Event) -> bool {
        matches!(event, Event::Node | Event::PodGone)
    }

    fn remedy(&self, cycle: &Cycle<'_>, slot: usize) -> String {
        let table = &cycle.cache.table;
        let mut parts = Vec::new();
        if table.n_pods[slot] + 1 > table.allocatable_pods[slot] {
            parts.push(format!(
                "fewer than {} pods there",
                table.allocatable_pods[slot]
            ));
        }
        lacks(cycle, slot, |lack| {
            let unit = match lack.name {
                "cpu" => "m",
                _ => "",
            };
            let (need, free, name) = (lack.need, lack.free.max(0), lack.name);
            parts.push(format!("{need}{unit} {name} free, has {free}{unit}"));
        });
        parts.join("; ")
    }

    fn weight(&self) -> i64 {
        1
    }

    fn score(&self, cycle: &Cycle<'_>, slot: usize) -> i64 {
        let table = &cycle.cache.table;
        let (all, used) = (&table.allocatable[slot], &table.assumed[slot]);
        let needs = &cycle.pod.assumed;
        let score = |all: i64, used: i64| match cycle.profile.strategy {
            Strategy::LeastAllocated if used > all => 0,
            Strategy::LeastAllocated => (all - used) * MAX_SCORE / all,
            Strategy::MostAllocated => used.min(all) * MAX_SCORE / all,
        };
        let (mut sum, mut n_resources) = (0, 0);
        for (all, used) in [
            (all.cpu_milli, used.cpu_milli + needs.cpu_milli),
            (all.memory, used.memory + needs.memory),
        ] {
            if all > 0 {
                sum += score(all, used);
                n_resources += 1;
            }
        }
        if n_resources == 0 {
            0
        } else {
            sum / n_resources
        }
    }
}

fn insufficient(name: &str) -> Cow<'static, str> {
    match name {
        "cpu" => "Insufficient cpu".into(),
        "memory" => "Insufficient memory".into(),
        other => format!("Insufficient {other}").into(),
    }
}
