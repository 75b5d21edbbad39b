//! The rolling update of a DaemonSet: within `maxUnavailable`, old pods are deleted and `manage`
//! replaces them; within `maxSurge`, new pods are created before the old ones are deleted.

use super::Reconciler;
use super::summary::{DaemonNode, Progress};

impl Reconciler<'_> {
    /// Plans one step of the rolling update.
    pub fn rolling_update_step(&mut self) {
        let desired = self.pods.counts.desired;
        let surge = self.max_surge(desired);
        let unavailable = self.max_unavailable(desired);
        if surge == 0 {
            self.delete_old_pods(unavailable);
        } else {
            self.surge(surge, desired - unavailable);
        }
    }

    fn delete_old_pods(&mut self, limit: i32) {
        let pods = self.pods;
        let n_unavailable = pods.n_nodes_at(|it| {
            !matches!(
                it,
                Progress::Outdated { is_available: true, .. }
                    | Progress::Updated { is_available: true }
            )
        });
        let budget = usize::try_from(limit - n_unavailable).unwrap_or(0);
        // Replacing a pod that is already unavailable does not reduce availability.
        let broken =
            pods.nodes_at(|it| matches!(it, Progress::Outdated { is_available: false, .. }));
        let serving =
            pods.nodes_at(|it| matches!(it, Progress::Outdated { is_available: true, .. }));
        for (_, node) in broken.chain(serving.take(budget)).take(self.burst_left) {
            self.delete_old_pod(node);
        }
    }

    fn surge(&mut self, limit: i32, min_available: i32) {
        const WAITING: Progress =
            Progress::Both { is_old_available: true, is_new_available: false };
        let pods = self.pods;
        let outdated = |is_available: bool, should_run: bool| {
            pods.nodes_at(move |it| it == Progress::Outdated { is_available, should_run })
        };
        let n_available = pods.n_nodes_at(|it| {
            matches!(
                it,
                Progress::Outdated { is_available: true, .. }
                    | Progress::Both { is_old_available: true, .. }
                    | Progress::Updated { is_available: true }
            )
        });
        let replaced = pods.nodes_at(|it| matches!(it, Progress::Both { .. }) && it != WAITING);
        // On nodes that cannot get a new pod, the old one is deleted as long as enough others stay
        // available.
        let n_spare = usize::try_from(n_available - min_available).unwrap_or(0);
        let unwanted = outdated(false, false).chain(outdated(true, false).take(n_spare));
        for (_, node) in replaced.chain(unwanted).take(self.burst_left) {
            self.delete_old_pod(node);
        }

        let n_surging = pods.n_nodes_at(|it| it == WAITING || it == Progress::Duplicates);
        let budget = usize::try_from(limit - n_surging).unwrap_or(0);
        let due = outdated(false, true).chain(outdated(true, true).take(budget));
        for (name, _) in due.take(self.burst_left) {
            self.create(name);
        }
    }

    fn delete_old_pod(&mut self, node: &DaemonNode) {
        if let Some(pod) = node.live_pods().find(|pod| !pod.is_updated) {
            self.delete(pod);
        }
    }
}
