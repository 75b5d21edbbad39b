//! Filters nodes from which the pod's volumes cannot be reached, or where unbound claims cannot get a volume.

use std::borrow::Cow;

use k8s_openapi::api::core::v1::PersistentVolume;
use kontiki_apimachinery::volumes::{NodeRef, best, is_reachable};

use crate::framework::{Cycle, Event, Plugin, Rejection, Scope};
use crate::labels::Labels;
use crate::volumes::{Need, Waiting};

const GONE: &[Cow<'static, str>] = &[Cow::Borrowed(
    "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)",
)];
const FAR: &[Cow<'static, str>] = &[Cow::Borrowed(
    "node(s) didn't match PersistentVolume's node affinity",
)];
const NONE: &[Cow<'static, str>] = &[Cow::Borrowed(
    "node(s) didn't find available persistent volumes to bind",
)];

const NO_SPACE: &[Cow<'static, str>] = &[Cow::Borrowed("node(s) did not have enough free storage")];

/// What the pod's claims ask for.
pub type State = Vec<Need>;

/// The plugin.
pub struct VolumeBinding;

/// Why a claim cannot be served on a node; a volume is taken by one claim only.
fn lack<'a>(
    cycle: &'a Cycle<'_>,
    waiting: &Waiting,
    node: NodeRef<'_>,
    taken: &mut Vec<&'a PersistentVolume>,
) -> Option<&'static [Cow<'static, str>]> {
    let table = &cycle.cache.table;
    // Where its volume is being made it stays, as long as that node does. One that was there may be another's by now.
    let chosen = waiting.node().filter(|_| waiting.is_made());
    if let Some(chosen) = chosen.filter(|it| table.find(it).is_some()) {
        return (chosen != node.name).then_some(NONE);
    }
    let free = cycle.cache.volumes.free(node.labels);
    let free = free.filter(|volume| !taken.iter().any(|it| std::ptr::eq(*it, *volume)));
    match best(free, &waiting.claim, Some(node), false) {
        Some(volume) => {
            taken.push(volume);
            None
        }
        None if !waiting.can_be_made(node.labels) => Some(NONE),
        None if waiting.is_refused_by(node.name) => Some(NO_SPACE),
        None => (!cycle.cache.volumes.has_space(waiting, node.labels)).then_some(NO_SPACE),
    }
}

impl Plugin for VolumeBinding {
    fn name(&self) -> &'static str {
        "VolumeBinding"
    }

    fn scope(&self) -> Scope {
        Scope::Cluster
    }

    fn pre_filter(&self, cycle: &mut Cycle<'_>) -> Result<bool, String> {
        cycle.claims = cycle.cache.volumes.needs(cycle.pod)?;
        Ok(!cycle.claims.is_empty())
    }

    fn filter(&self, cycle: &Cycle<'_>, slot: usize) -> Result<(), Rejection> {
        let table = &cycle.cache.table;
        let empty = Labels::new();
        let node = NodeRef {
            name: table.name(slot),
            labels: table.labels(slot).unwrap_or(&empty),
        };
        let mut taken = Vec::new();
        for need in &cycle.claims {
            let reason = match need {
                Need::Bound(None) => GONE,
                Need::Bound(Some(volume)) if !is_reachable(volume, node) => FAR,
                Need::Bound(Some(_)) => continue,
                Need::Waiting(waiting) => match lack(cycle, waiting, node, &mut taken) {
                    Some(reason) => reason,
                    None => continue,
                },
            };
            return Err(Rejection::unresolvable(reason));
        }
        Ok(())
    }

    fn woken_by(&self, event: Event) -> bool {
        matches!(event, Event::Node | Event::Volume)
    }

    fn remedy(&self, cycle: &Cycle<'_>, _: usize) -> String {
        format!(
            "a volume for claim {} that the node reaches",
            cycle.pod.claims.join(", ")
        )
    }
}
