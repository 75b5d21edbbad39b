//! Runs the registered plugins at the PreFilter and Filter extension points, and maps cluster
//! events to plugins.

use crate::framework::equivalence::EquivalenceClass;
use crate::framework::{ClusterEvent, CycleState, PreFilterRejection, Rejection, Scope};
use crate::plugins::registry::PLUGINS;

/// An extra bit in the mask of plugins that rejected a pod. It is set if placing another pod may
/// help, because the pod's affinity or spread constraints refer to other pods.
pub const DEPENDS_ON_PEERS: u32 = 1 << 31;

/// `find_error` stops after this many feasible nodes, as upstream's filtering does in a large
/// cluster (`minFeasibleNodesToFind`).
const MAX_FEASIBLE_NODES_CHECKED: usize = 100;

impl ClusterEvent {
    /// The mask of this event. The event requeues each pod whose rejection mask has a bit in common
    /// with it.
    pub fn requeue_mask(self) -> u32 {
        match self {
            Self::PodAssigned => DEPENDS_ON_PEERS,
            _ => self.plugins(),
        }
    }

    /// A bit mask of the plugins whose result this event may change.
    pub fn plugins(self) -> u32 {
        PLUGINS
            .iter()
            .enumerate()
            .filter(|(_, plugin)| plugin.requeues_on(self))
            .fold(0, |mask, (idx, _)| mask | 1 << idx)
    }
}

impl<'a> CycleState<'a> {
    pub fn run_pre_filters(&mut self, eligible: &'a [u8]) -> Result<(), PreFilterRejection> {
        self.eligible = eligible;
        for (idx, plugin) in PLUGINS.iter().enumerate() {
            if !self.profile.filters(idx) {
                continue;
            }
            let rejection = |reason| PreFilterRejection { plugin: idx, reason };
            let applies = plugin.pre_filter(self).map_err(rejection)?;
            if applies && plugin.scope() == Scope::Cluster {
                self.filters.push(idx);
            }
        }
        Ok(())
    }

    /// Whether the filter of any `Scope::Cluster` plugin applies to the pod.
    pub fn has_cluster_filters(&self) -> bool {
        !self.filters.is_empty()
    }

    /// Runs the filters of a node-local scope in order, and returns the first rejection.
    pub fn run_local_filters(&self, scope: Scope, slot: usize) -> Result<(), (usize, Rejection)> {
        for (idx, plugin) in PLUGINS.iter().enumerate() {
            if plugin.scope() == scope && self.profile.filters(idx) {
                plugin.filter(self, slot).map_err(|it| (idx, it))?;
            }
        }
        Ok(())
    }

    /// Keeps the slots that pass all `Scope::Cluster` filters.
    pub fn filter_many(&self, slots: &mut Vec<u32>) {
        for idx in &self.filters {
            PLUGINS[*idx].filter_many(self, slots);
        }
    }

    /// Runs the `Scope::Cluster` filters on one node.
    pub fn run_cluster_filters(&self, slot: usize) -> Result<(), (usize, Rejection)> {
        let run = |&idx: &usize| PLUGINS[idx].filter(self, slot).map_err(|it| (idx, it));
        self.filters.iter().try_for_each(run)
    }

    /// Looks for a node on which a filter fails with an error, beginning at the slot `start`.
    /// Returns the plugin's index and the error.
    ///
    /// This needs a separate search, because the selection of the best node skips the filters of
    /// nodes that cannot win.
    pub fn find_error(&self, class: &EquivalenceClass, start: usize) -> Option<(usize, Rejection)> {
        if !self.filters.iter().any(|idx| PLUGINS[*idx].can_fail()) {
            return None;
        }
        let n_slots = class.codes.len();
        let start = start.min(n_slots);
        let mut n_feasible = 0;
        for slot in (start..n_slots).chain(0..start).filter(|slot| class.fits(*slot)) {
            match self.run_cluster_filters(slot) {
                Err((plugin, rejection)) if rejection.is_error => return Some((plugin, rejection)),
                Err(_) => {}
                Ok(()) => n_feasible += 1,
            }
            if n_feasible == MAX_FEASIBLE_NODES_CHECKED {
                break;
            }
        }
        None
    }

    /// Runs all filters on one node.
    pub fn run_filters(&self, slot: usize) -> Result<(), (usize, Rejection)> {
        self.run_local_filters(Scope::Node, slot)?;
        self.run_local_filters(Scope::Usage, slot)?;
        self.run_cluster_filters(slot)
    }
}
