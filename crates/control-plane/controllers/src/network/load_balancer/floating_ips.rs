//! Chooses the node that serves each floating IP, called its holder. The holder runs a program that
//! the administrator has configured (the hook), which tells the hosting provider to route the
//! address to that node. Nodes cannot elect the holder as they do for other addresses, because
//! providers drop the broadcasts that the election needs.
//!
//! Moving an address breaks its connections, so it only moves to a node that is strictly better
//! than the holder. If no other node can take over, the address stays even on a holder that has
//! failed.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Node, Service};
use kontiki_apimachinery::time::unix_ms;
use kontiki_queries::cluster_settings;
use kontiki_routes::{NODE_CONDITION, NODE_LABEL};
use kontiki_settings::FLOATING_IP_CONDITION;

use super::node_addresses::{EXCLUDED, serving_nodes};
use super::record::{Entry, Record};
use crate::framework::nodes::{has_condition, is_ready, ready_condition};
use crate::framework::prelude::*;

/// How long a node must have been ready before it replaces a holder that has stopped reporting. If
/// all nodes were cut off from the control plane, the holder may reconnect a little later than the
/// others.
const MIN_READY_MS: u64 = 15_000;

/// The drawbacks of a node as a holder, the most serious first. The node with the smallest penalty
/// wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Penalty {
    is_hook_failing: bool,
    lacks_proxy: bool,
    lacks_endpoint: bool,
    is_cordoned: bool,
}

/// Chooses the holders, and stores them in `record.floating_ips`. `record.addresses` must already
/// be filled in.
pub(super) fn choose_holders(view: &View<'_>, old: &Record, record: &mut Record, plan: &mut Plan) {
    let settings = cluster_settings(view.snapshot);
    if settings.floating_ips.is_empty() {
        return;
    }
    let mut nodes = view.list_decodable::<Node>(None);
    nodes.retain(|node| hook_status(node).is_some());
    for &address in &settings.floating_ips {
        let Some(entry) = record.addresses.get(&address) else {
            continue;
        };
        let last = old.floating_ips.get(&address).and_then(Option::as_deref);
        let holder = nodes.iter().find(|node| Some(node.name()) == last);
        let successor = successor(view, &nodes, holder, entry, plan);
        if let Some(node) = successor {
            plan.event(
                node,
                "FloatingIPAssigned",
                format!("The node was chosen for the floating IP {address}"),
            );
        }
        record.floating_ips.insert(address, successor.or(holder).map(|it| it.name().to_owned()));
    }
}

/// The node to which an address should move. `None` if the address stays where it is.
fn successor<'a>(
    view: &View<'_>,
    nodes: &'a [Stored<Node>],
    holder: Option<&Stored<Node>>,
    entry: &Entry,
    plan: &mut Plan,
) -> Option<&'a Stored<Node>> {
    let serving = nodes_with_endpoints(view, entry);
    let penalty = |node: &Stored<Node>| {
        let header = &node.object.header;
        let has_proxy =
            has_condition(node, NODE_CONDITION) && header.label(NODE_LABEL) != Some("false");
        let is_eligible = is_ready(node) && !header.deleting && header.label(EXCLUDED).is_none();
        is_eligible.then(|| Penalty {
            is_hook_failing: hook_status(node) == Some("False"),
            lacks_proxy: entry.needs_proxy && !has_proxy,
            lacks_endpoint: serving.as_ref().is_some_and(|it| !it.contains(node.name())),
            is_cordoned: is_cordoned(node),
        })
    };
    let current = holder.and_then(penalty);
    let is_silent =
        holder.and_then(|it| ready_condition(it)).is_some_and(|it| it.status == "Unknown");
    let mut has_settled = |node: &Stored<Node>| {
        let since = ready_condition(node).and_then(|it| it.last_transition_time.as_ref());
        let ready_ms = view.now_ms.checked_sub(since.map_or(0, unix_ms));
        // The time comes from the node's clock. If that clock is ahead, the node does not have to
        // wait.
        let wait_ms = ready_ms.map_or(0, |it| MIN_READY_MS.saturating_sub(it));
        if wait_ms > 0 {
            plan.requeue_after_ms(wait_ms);
        }
        wait_ms == 0
    };
    nodes
        .iter()
        .filter_map(|node| Some((penalty(node)?, node)))
        .filter(|(penalty, _)| current.is_none_or(|current| *penalty < current))
        .filter(|(_, node)| !is_silent || has_settled(node))
        .min_by_key(|&(penalty, node)| (penalty, hook_status(node) != Some("True"), node.name()))
        .map(|(_, node)| node)
}

/// The nodes that run an endpoint of the address's Service. `None` if the holder needs no endpoint.
fn nodes_with_endpoints(view: &View<'_>, entry: &Entry) -> Option<BTreeSet<String>> {
    if !entry.needs_endpoint {
        return None;
    }
    let (namespace, name) = entry.service.as_ref()?;
    // A decoding error can be ignored here. It only occurs for a Service whose entry was carried
    // over unchanged from the previous record.
    let service = view.get::<Service>(namespace, name).ok()??;
    Some(serving_nodes(view, &service))
}

/// The status of the node's floating IP condition. `None` if the node has no hook.
fn hook_status(node: &Node) -> Option<&str> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    Some(&conditions.iter().find(|it| it.type_ == FLOATING_IP_CONDITION)?.status)
}

fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true))
}

/// Whether an update cordons or uncordons a node, or begins its deletion.
pub(super) fn changes_cordon(previous: &Object, node: &Object) -> bool {
    let state =
        |it: &Object| (it.header.deleting, it.typed::<Node>().is_ok_and(|node| is_cordoned(&node)));
    state(previous) != state(node)
}

pub(super) fn if_any(view: &View<'_>, _: &Object) -> Vec<WorkKey> {
    let has_any = !cluster_settings(view.snapshot).floating_ips.is_empty();
    Vec::from_iter(has_any.then(WorkKey::singleton))
}
