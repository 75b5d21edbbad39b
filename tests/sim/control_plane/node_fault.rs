//! A node that is unreachable until its pods are evicted, and then returns.

use std::sync::Arc;
use std::time::Duration;

use kontiki_base::resources::PODS;
use tokio::time::Instant;

use super::{NODES, any_snapshot, describe, is_terminal};
use crate::history::Outage;
use crate::invariants::convergence;
use crate::world::World;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodeFault {
    /// Its containers keep running.
    Partitioned,
    PoweredOff,
}

/// Fails a node until its pods are evicted. Meanwhile the leader crashes and its successor's clock
/// jumps forward, which must not evict the pods of other nodes.
pub async fn lose_node(world: &Arc<World>) {
    let name = NODES[world.below(NODES.len() as u64) as usize];
    let node_fault = match world.below(2) {
        0 => NodeFault::Partitioned,
        _ => NodeFault::PoweredOff,
    };
    let from = Instant::now();
    world.node_faults.lock().insert(name, node_fault);
    world.replace_leader().await;
    let is_evicted = || {
        let pods = any_snapshot(world).map(|now| now.by_field(PODS, "spec.nodeName", name));
        pods.is_some_and(|pods| pods.iter().all(|pod| pod.header.deleting || is_terminal(pod)))
    };
    let problem = format!("pods remain on the lost node {name}");
    convergence::until(&problem, is_evicted, || describe(world)).await;
    // Gives the other components time to react.
    tokio::time::sleep(Duration::from_millis(world.below(5000))).await;
    world.node_faults.lock().remove(name);
    let outage = Outage {
        node: name,
        from: from.duration_since(world.start_time),
        to: world.start_time.elapsed(),
    };
    world.history().outages.push(outage);
}
