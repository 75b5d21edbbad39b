//! Pods that are waiting for their volumes. A node is chosen first, so that the volumes can be
//! created for it; its resources stay reserved meanwhile.

use crate::cache::CounterLookups;
use crate::cache::volumes::VolumeClaim;
use crate::framework::profile::Profile;
use crate::framework::{CycleState, Plugin as _};
use crate::plugins::volume_binding::VolumeBinding;
use crate::pod_info::DecodedPod;
use crate::scheduler::Scheduler;
use crate::scheduler::schedule_one::{Decision, pod_ref};

impl Scheduler {
    /// Holds back the binding of an assumed pod whose claims have a selected node, until its
    /// volumes are bound.
    pub fn wait_for_volumes(&mut self, uid: &str) {
        self.waiting.insert(uid.into());
        self.volumes_changed = true;
    }

    /// Returns the bindings of waiting pods whose volumes are now ready. Pods that can no longer
    /// get their volumes on the selected node are requeued.
    pub fn take_ready_bindings(&mut self, now_ms: u64) -> Vec<Decision> {
        let mut ready = Vec::new();
        if !std::mem::take(&mut self.volumes_changed) {
            return ready;
        }
        for uid in std::mem::take(&mut self.waiting) {
            match self.has_volumes(&uid) {
                Some(true) => ready.extend(self.binding(&uid)),
                Some(false) => drop(self.waiting.insert(uid)),
                None => self.bind_failed(&uid, now_ms),
            }
        }
        ready
    }

    /// Releases a pod's node if the pod is still waiting for its volumes, and returns whether it
    /// was.
    pub(crate) fn release_if_waiting(&mut self, uid: &str, now_ms: u64) -> bool {
        let was_waiting = self.waiting.remove(uid);
        if was_waiting {
            self.bind_failed(uid, now_ms);
        }
        was_waiting
    }

    fn binding(&self, uid: &str) -> Option<Decision> {
        let pod = self.cache.pod(uid)?;
        let node = self.cache.node_of(uid)?;
        Some(Decision::Bind { pod: pod_ref(pod), node: node.to_owned() })
    }

    /// Whether all of a pod's volumes are bound. `None` if the pod cannot get them on its node.
    fn has_volumes(&self, uid: &str) -> Option<bool> {
        let pod = self.cache.pod(uid)?;
        let node = self.cache.node_of(uid)?;
        let slot = self.cache.table.find(node)?;
        self.cache.table.nodes[slot].as_ref()?;
        let lookups = CounterLookups::default();
        let profile = Profile::default();
        let pod = DecodedPod { pod: pod.read()?, info: pod.clone() };
        let mut cycle = CycleState::new(&self.cache, &pod, &lookups, &profile);
        VolumeBinding.pre_filter(&mut cycle).ok()?;
        if cycle.claims.iter().any(|it| matches!(it, VolumeClaim::Bound(None))) {
            return Some(false); // the claim's update was observed before its new volume
        }
        VolumeBinding.filter(&cycle, slot).ok()?;
        let mut has_all = true;
        for claim in &cycle.claims {
            if let VolumeClaim::Unbound(unbound) = claim {
                // The provisioner may have removed the node from the claim.
                unbound.selected_node().filter(|it| *it == node)?;
                has_all = false;
            }
        }
        Some(has_all)
    }
}
