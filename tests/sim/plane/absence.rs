//! A node that nobody hears for so long that its pods are evicted, and that then comes back.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{NODES, describe, is_over, newest};
use crate::history::Away;
use crate::invariants::convergence;
use crate::world::World;

/// Why no replica hears a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Absence {
    /// Its network is gone, and its containers run on.
    Silent,
    /// It has no power.
    Dead,
}

/// Loses a node until its pods are evicted. Meanwhile the leader dies, and its successor's clock is set forward: that costs no
/// other node its pods.
pub async fn lose_a_node(world: &Arc<World>) {
    let name = NODES[world.below(NODES.len() as u64) as usize];
    let absence = match world.below(2) {
        0 => Absence::Silent,
        _ => Absence::Dead,
    };
    let from = Instant::now();
    world.absences.lock().insert(name, absence);
    world.replace_the_leader().await;
    let is_evicted = || {
        let pods = newest(world).map(|now| now.by_field("pods", "spec.nodeName", name));
        pods.is_some_and(|pods| pods.iter().all(|pod| pod.header.deleting || is_over(pod)))
    };
    let what = format!("pods stay on {name}, which is gone");
    convergence::until(&what, is_evicted, || describe(world)).await;
    // Long enough for whoever is not told yet.
    tokio::time::sleep(Duration::from_millis(world.below(5000))).await;
    world.absences.lock().remove(name);
    let away = Away {
        node: name,
        from: from.duration_since(world.begun),
        to: world.begun.elapsed(),
    };
    world.history.note(|seen| seen.away.push(away));
}
