//! Limits the rate of evictions: in each zone, one node at a time gets its NoExecute taint.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use kontiki_base::resources::NODES;
use kontiki_state::{Collection, Difference};

use super::{status_of, taints};
use crate::framework::nodes::{ready_condition, taints_of};
use crate::framework::prelude::*;

/// The interval between tainting two nodes of a zone (`--node-eviction-rate` 0.1/s).
const NORMAL_MS: u64 = 10_000;
/// The interval in a large, partially disrupted zone (`--secondary-node-eviction-rate` 0.01/s).
const SLOW_MS: u64 = 100_000;
/// The percentage of unhealthy nodes at which a zone is partially disrupted
/// (`--unhealthy-zone-threshold`).
const UNHEALTHY_PERCENT: usize = 55;
/// Partially disrupted zones up to this size stop evicting (`--large-cluster-size-threshold`).
const LARGE: usize = 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ZoneState {
    Normal,
    /// More than two nodes, and at least `UNHEALTHY_PERCENT`, are not ready.
    PartialDisruption,
    /// No node is ready.
    FullDisruption,
}

/// A node's region and zone labels.
pub fn labels(node: &Object) -> [&str; 2] {
    let label = |name| node.header.label(name).unwrap_or_default();
    ["topology.kubernetes.io/region", "topology.kubernetes.io/zone"].map(label)
}

/// The name of a zone in work keys.
pub fn name([region, zone]: [&str; 2]) -> String {
    format!("{region}:\u{0}:{zone}")
}

fn ready(node: &Node) -> &str {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_deref());
    status_of(conditions.unwrap_or_default(), "Ready")
}

/// The state of a zone, from the numbers of its nodes.
pub fn state(num_ready: usize, num_not_ready: usize) -> ZoneState {
    if num_ready == 0 && num_not_ready > 0 {
        ZoneState::FullDisruption
    } else if num_not_ready > 2
        && num_not_ready * 100 >= UNHEALTHY_PERCENT * (num_ready + num_not_ready)
    {
        ZoneState::PartialDisruption
    } else {
        ZoneState::Normal
    }
}

/// The interval between evictions, or `None` to evict nothing.
pub fn eviction_interval_ms(zone: ZoneState, num_nodes: usize, all_full: bool) -> Option<u64> {
    match zone {
        _ if all_full => None,
        ZoneState::Normal | ZoneState::FullDisruption => Some(NORMAL_MS),
        ZoneState::PartialDisruption => (num_nodes > LARGE).then_some(SLOW_MS),
    }
}

/// An index of the nodes by zone. It is updated incrementally, so that a change of one node causes
/// no pass over all nodes.
#[derive(Default)]
pub struct Zones {
    seen: Collection,
    /// Only zones with nodes.
    by_name: BTreeMap<String, Zone>,
    /// The ready nodes of all zones, by the time at which they became ready.
    ready: BTreeSet<(u64, Arc<str>)>,
}

#[derive(Default)]
struct Zone {
    num_nodes: usize,
    num_ready: usize,
    /// The nodes that are not ready, or still have a taint that evicts their pods.
    unhealthy: BTreeMap<Arc<str>, Stored<Node>>,
}

impl Zone {
    fn state(&self) -> ZoneState {
        state(self.num_ready, self.num_nodes - self.num_ready)
    }
}

impl Zones {
    /// Undecodable nodes are not counted.
    fn catch_up(&mut self, view: &View<'_>) {
        let current = view.snapshot.collection(NODES);
        for Difference { old, new } in self.seen.diff(&current) {
            if let Some(node) = old.and_then(|old| typed::<Node>(Arc::clone(old)).ok())
                && let Some(zone) = self.by_name.get_mut(&name(labels(&node.object)))
            {
                zone.num_nodes -= 1;
                zone.num_ready -= usize::from(ready(&node) == "True");
                zone.unhealthy.remove(node.name());
                self.ready.remove(&(transition_ms(&node), Arc::clone(&node.object.key.name)));
            }
            if let Some(node) = new.and_then(|new| view.try_decode::<Node>(Arc::clone(new))) {
                let zone = self.by_name.entry(name(labels(&node.object))).or_default();
                let is_ready = ready(&node) == "True";
                zone.num_nodes += 1;
                zone.num_ready += usize::from(is_ready);
                if is_ready {
                    self.ready.insert((transition_ms(&node), Arc::clone(&node.object.key.name)));
                }
                if !is_ready || taints_of(&node).iter().any(taints::evicts) {
                    zone.unhealthy.insert(Arc::clone(&node.object.key.name), node);
                }
            }
        }
        self.by_name.retain(|_, zone| zone.num_nodes > 0);
        self.seen = current;
    }
}

/// Since when a node other than `name` has been ready. `None` if none is.
pub fn others_ready_since_ms(view: &View<'_>, name: &str) -> Option<u64> {
    let mut zones = view.indexes.zones.borrow_mut();
    zones.catch_up(view);
    zones.ready.iter().find(|(_, other)| **other != *name).map(|(since_ms, _)| *since_ms)
}

/// Taints at most one node of the zone.
pub fn reconcile(view: &View<'_>, zone: &str) -> Result<Plan, Error> {
    let mut plan = Plan::default();
    let mut zones = view.indexes.zones.borrow_mut();
    zones.catch_up(view);
    let all_full = zones.by_name.values().all(|zone| zone.state() == ZoneState::FullDisruption);
    let Some(zone) = zones.by_name.get(zone) else {
        return Ok(plan);
    };
    let nodes: Vec<&Stored<Node>> = zone.unhealthy.values().collect();
    let Some(interval) = eviction_interval_ms(zone.state(), zone.num_nodes, all_full) else {
        if all_full {
            release(&nodes, &mut plan);
        }
        return Ok(plan);
    };
    let evicting = |node: &Node| taints_of(node).iter().find(|it| taints::evicts(it)).cloned();
    let mut waiting: Vec<&Stored<Node>> = nodes
        .iter()
        .copied()
        .filter(|node| ready(node) != "True" && evicting(node).is_none())
        .filter(|node| is_past_startup(view, node))
        .collect();
    let next_due = waiting.iter().map(|node| due_ms(view, node)).filter(|at| *at > view.now_ms);
    if let Some(due) = next_due.min() {
        plan.requeue_after_ms(due - view.now_ms);
    }
    waiting.retain(|node| due_ms(view, node) <= view.now_ms);
    waiting.sort_by_key(|node| (transition_ms(node), node.name().to_owned()));
    let Some(first) = waiting.first() else {
        return Ok(plan);
    };
    let added = nodes.iter().filter_map(|node| evicting(node)?.time_added.as_ref().map(unix_ms));
    let next = added.max().map_or(0, |last| last + interval);
    if next > view.now_ms {
        plan.requeue_after_ms(next - view.now_ms);
        return Ok(plan);
    }
    let key = taints::key_for(ready(first)).unwrap_or(taints::UNREACHABLE);
    let mut list = taints_of(first).to_vec();
    list.push(taints::new(key, "NoExecute", view));
    plan.edit(&first.object, |value| taints::write(value, &list));
    if waiting.len() > 1 {
        plan.requeue_after_ms(interval);
    }
    Ok(plan)
}

/// A new node without conditions is not tainted before its grace period is over.
fn is_past_startup(view: &View<'_>, node: &Stored<Node>) -> bool {
    !ready(node).is_empty()
        || super::last_heartbeat_ms(view, node) + super::grace_ms(view) <= view.now_ms
}

/// The earliest time for a node's NoExecute taint. A node that its neighbours have reported as down
/// became `Unknown` without a grace period, so it gets that period here.
fn due_ms(view: &View<'_>, node: &Node) -> u64 {
    let reason = ready_condition(node).and_then(|ready| ready.reason.as_deref());
    if reason == Some(super::MACHINE_DOWN.reason) {
        transition_ms(node) + super::grace_ms(view)
    } else {
        0
    }
}

fn transition_ms(node: &Node) -> u64 {
    ready_condition(node).and_then(|ready| ready.last_transition_time.as_ref()).map_or(0, unix_ms)
}

/// All zones are down: stops evictions, and removes the NoExecute taints again.
fn release(nodes: &[&Stored<Node>], plan: &mut Plan) {
    for node in nodes {
        let mut list = taints_of(node).to_vec();
        if list.iter().any(taints::evicts) {
            list.retain(|taint| !taints::evicts(taint));
            plan.edit(&node.object, |value| taints::write(value, &list));
        }
    }
}
