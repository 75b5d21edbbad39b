//! The rolling update of a DaemonSet: within `maxUnavailable`, old pods are deleted and `manage`
//! replaces them; within `maxSurge`, new pods are created before the old ones are deleted.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;

use super::Reconciler;
use crate::framework::pods::is_deleting;
use crate::framework::view::Stored;

/// The updated and the outdated pod of one node.
#[derive(Debug, Default, Clone)]
struct PodPair {
    new: Option<Stored<Pod>>,
    old: Option<Stored<Pod>>,
    /// Whether the node has several updated or several outdated pods, which `manage` must resolve
    /// first.
    has_duplicates: bool,
}

impl Reconciler<'_> {
    fn pair(&self, pods: &[Stored<Pod>]) -> PodPair {
        let mut pair = PodPair::default();
        for pod in pods.iter().filter(|pod| !is_deleting(pod)) {
            let slot = if self.is_updated(pod) { &mut pair.new } else { &mut pair.old };
            pair.has_duplicates |= slot.replace(pod.clone()).is_some();
        }
        pair
    }

    /// The pods of each node that has or should have one, and the number of nodes that should.
    fn pairs(&self) -> (BTreeMap<String, PodPair>, i32) {
        let by_node = self.pods.0.iter();
        let mut pairs: BTreeMap<String, PodPair> =
            by_node.map(|(node, pods)| (node.clone(), self.pair(pods))).collect();
        let eligible = self.nodes.iter().filter(|(_, fit)| fit.run);
        let mut desired = 0;
        for (node, _) in eligible {
            pairs.entry(node.name().to_owned()).or_default();
            desired += 1;
        }
        (pairs, desired)
    }

    /// Plans one step of the rolling update.
    pub fn rolling_update_step(&mut self) {
        let (pairs, desired) = self.pairs();
        let surge = self.max_surge(desired);
        let unavailable = self.max_unavailable(desired);
        if surge == 0 {
            self.delete_old_pods(pairs, unavailable);
        } else {
            self.surge(pairs, surge, desired - unavailable);
        }
    }

    fn delete_old_pods(&mut self, pairs: BTreeMap<String, PodPair>, limit: i32) {
        let mut unavailable = 0;
        let mut broken = Vec::new();
        let mut candidates = Vec::new();
        for pair in pairs.into_values() {
            match (pair.new, pair.old, pair.has_duplicates) {
                (Some(new), None, false) => unavailable += i32::from(!self.is_available(&new)),
                (None, Some(old), false) if self.is_available(&old) => candidates.push(old),
                (None, Some(old), false) => {
                    // The pod is already unavailable, so replacing it does not reduce availability.
                    broken.push(old);
                    unavailable += 1;
                }
                _ => unavailable += 1,
            }
        }
        let budget = usize::try_from(limit - unavailable).unwrap_or(0);
        for pod in broken.iter().chain(candidates.iter().take(budget)) {
            self.delete(pod);
        }
    }

    fn surge(&mut self, pairs: BTreeMap<String, PodPair>, limit: i32, min_available: i32) {
        let mut surging = 0;
        let mut available = 0;
        let mut replaced = Vec::new();
        let mut unwanted = Vec::new();
        let mut urgent = Vec::new();
        let mut candidates = Vec::new();
        for (node, pair) in pairs {
            if pair.has_duplicates {
                surging += 1;
                continue;
            }
            let new_available = pair.new.as_ref().is_some_and(|pod| self.is_available(pod));
            let old_available = pair.old.as_ref().is_some_and(|pod| self.is_available(pod));
            let is_available = match pair.old {
                Some(_) => old_available,
                None => new_available,
            };
            available += i32::from(is_available);
            match (pair.new, pair.old) {
                (_, None) => {}
                (None, Some(old)) if !self.should_run(&node) => unwanted.push((old, old_available)),
                (None, Some(_)) if old_available => candidates.push(node),
                (None, Some(_)) => urgent.push(node),
                (Some(_), Some(old)) if !old_available || new_available => replaced.push(old),
                (Some(_), Some(_)) => surging += 1,
            }
        }
        // On nodes that cannot get a new pod, the old one is deleted as long as enough others stay
        // available.
        for (old, is_available) in unwanted {
            if is_available && available <= min_available {
                continue;
            }
            available -= i32::from(is_available);
            replaced.push(old);
        }
        let budget = usize::try_from(limit - surging).unwrap_or(0);
        replaced.iter().for_each(|pod| self.delete(pod));
        for node in urgent.iter().chain(candidates.iter().take(budget)) {
            self.create(node);
        }
    }

    fn should_run(&self, name: &str) -> bool {
        self.fit_of(name).is_some_and(|fit| fit.run)
    }
}
