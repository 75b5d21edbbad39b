//! Pods that are waiting for their volumes. A node is chosen first, so that the volumes can be created for it; its resources
//! stay reserved meanwhile.

use crate::cache::Asked;
use crate::decide::{Decision, pod_ref};
use crate::framework::{Cycle, Plugin as _};
use crate::plugins::volume_binding::VolumeBinding;
use crate::profile::Profile;
use crate::scheduler::Scheduler;
use crate::volumes::Need;

impl Scheduler {
    /// The claims of a pod that was decided for know its node. Once they have their volumes, `with_volumes` tells.
    pub fn wait_for_volumes(&mut self, uid: &str) {
        self.waiting.insert(uid.into());
        self.volumes_changed = true;
    }

    /// Pods that waited for their volumes and have them now. Who can no longer have them on its node looks for another.
    pub fn with_volumes(&mut self, now_ms: u64) -> Vec<Decision> {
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

    /// Takes a pod that waits for its volumes from its node. Whether it was such a one.
    pub(crate) fn give_way(&mut self, uid: &str, now_ms: u64) -> bool {
        let waits = self.waiting.remove(uid);
        if waits {
            self.bind_failed(uid, now_ms);
        }
        waits
    }

    fn binding(&self, uid: &str) -> Option<Decision> {
        let (pod, node) = (self.cache.pod(uid)?, self.cache.node_of(uid)?);
        Some(Decision::Bind {
            pod: pod_ref(pod),
            node: node.to_owned(),
        })
    }

    /// Whether a pod has all of its volumes; none if it cannot have them on its node.
    fn has_volumes(&self, uid: &str) -> Option<bool> {
        let (pod, node) = (self.cache.pod(uid)?, self.cache.node_of(uid)?);
        let slot = self.cache.table.find(node)?;
        self.cache.table.nodes[slot].as_ref()?;
        let (asked, profile) = (Asked::default(), Profile::default());
        let mut cycle = Cycle::new(&self.cache, pod, &asked, &profile);
        VolumeBinding.pre_filter(&mut cycle).ok()?;
        let mut claims = cycle.claims.iter();
        if claims.any(|it| matches!(it, Need::Bound(None))) {
            return Some(false); // the volume is so new that only its claim is known
        }
        VolumeBinding.filter(&cycle, slot).ok()?;
        let mut has_all = true;
        for need in &cycle.claims {
            if let Need::Waiting(waiting) = need {
                // The provisioner may have removed the node from the claim.
                waiting.node().filter(|chosen| *chosen == node)?;
                has_all = false;
            }
        }
        Some(has_all)
    }
}
