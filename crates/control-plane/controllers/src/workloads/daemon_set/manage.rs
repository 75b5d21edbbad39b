//! Creates pods on nodes that lack one, and deletes pods from nodes that should not have one.

use kontiki_apimachinery::pod::PodPhase;

use super::Reconciler;
use super::summary::{DaemonNode, DaemonPod, Eligibility};
use crate::framework::prelude::*;

/// The minimum age at which the replacement of a failed pod is replaced when it fails too. The
/// delay doubles up to the cap, so that a node that rejects pods is not overwhelmed (upstream's
/// `failedPodsBackoff`).
const INITIAL_BACKOFF_MS: u64 = 1_000;
const MAX_BACKOFF_MS: u64 = 900_000;
/// The delay is reset after a pod has run for this long.
const BACKOFF_RESET_MS: u64 = 2 * MAX_BACKOFF_MS;

impl Reconciler<'_> {
    /// Whether the update strategy is `RollingUpdate`.
    pub fn is_rolling_update(&self) -> bool {
        let strategy = self.spec.update_strategy.as_ref();
        strategy.and_then(|strategy| strategy.type_.as_deref()) != Some("OnDelete")
    }

    /// `maxSurge` in pods, given the number of nodes that should run one.
    pub fn max_surge(&self, desired: i32) -> i32 {
        self.surge.scaled(desired, true)
    }

    /// `maxUnavailable` in nodes. It is at least 1 if there is no surge.
    pub fn max_unavailable(&self, desired: i32) -> i32 {
        let limit = self.unavailable.scaled(desired, true);
        if limit == 0 && self.max_surge(desired) == 0 { 1 } else { limit }
    }

    pub fn create(&mut self, node: &str) {
        self.create_after(node, 0);
    }

    /// Creates the pod for a node, after `num_failures` consecutive failures.
    fn create_after(&mut self, node: &str, num_failures: u32) {
        if self.burst_left > 0 {
            self.burst_left -= 1;
            let pod = self.new_pod(node, num_failures);
            self.plan.create_for_owner(&pod, CreateReport::pod(self.set));
        }
    }

    pub fn delete(&mut self, pod: &DaemonPod) {
        if self.burst_left > 0 {
            self.burst_left -= 1;
            self.plan.delete(&pod.object);
            self.plan.event(self.set, "SuccessfulDelete", format!("Deleted pod: {}", pod.name()));
        }
    }

    /// Creates and deletes pods so that each eligible node has one. Returns whether anything was
    /// planned.
    pub fn manage(&mut self) -> bool {
        let before = self.burst_left;
        for (name, node) in self.pods.to_manage() {
            if self.burst_left == 0 {
                break;
            }
            match node.eligibility {
                _ if node.lacks_pod(self.pods.rules.surges) => self.create(name),
                Eligibility::Known(fit) if fit.stay => self.prune(name, node),
                Eligibility::Known(_) => node.live_pods().for_each(|pod| self.delete(pod)),
                // No other controller deletes unscheduled pods for nodes that do not exist.
                Eligibility::Missing => {
                    node.live_pods().filter(|pod| !pod.is_bound).for_each(|pod| self.delete(pod));
                }
                Eligibility::Undecodable => {}
            }
        }
        self.burst_left != before
    }

    /// Replaces finished pods, and deletes all but one pod on the node. Two may remain during a
    /// surge.
    fn prune(&mut self, name: &str, node: &DaemonNode) {
        let mut running: Vec<&DaemonPod> = Vec::new();
        let mut ended = Vec::new();
        let mut num_failures = None;
        for pod in node.live_pods() {
            let description = format!("{}/{} on node {name}", self.set.namespace(), pod.name());
            match pod.phase {
                PodPhase::Failed => {
                    let age = self.view.now_ms.saturating_sub(pod.created_ms);
                    let before = pod.failures_before;
                    let wait = backoff_ms(before);
                    if age < wait {
                        self.plan.requeue_after_ms(wait - age);
                        continue;
                    }
                    let before = if age < BACKOFF_RESET_MS { before } else { 0 };
                    num_failures = num_failures.max(Some(before.saturating_add(1)));
                    let message =
                        format!("Found failed daemon pod {description}, will try to kill it");
                    self.plan.warn(self.set, "FailedDaemonPod", message);
                    ended.push(pod);
                }
                PodPhase::Succeeded => {
                    let message =
                        format!("Found succeeded daemon pod {description}, will try to delete it");
                    self.plan.event(self.set, "SucceededDaemonPod", message);
                    ended.push(pod);
                }
                _ => running.push(pod),
            }
        }
        // Create the replacement before deleting the failed pod, because it carries the failure
        // count on.
        if node.should_run()
            && ended.len() == node.pods.len()
            && let Some(num_failures) = num_failures
        {
            self.create_after(name, num_failures);
        }
        ended.iter().for_each(|pod| self.delete(pod));
        if running.len() <= 1 {
            return;
        }
        if !self.pods.rules.surges {
            running[1..].iter().for_each(|pod| self.delete(pod));
            return;
        }
        let mut new = None;
        let mut old = None;
        for pod in running {
            let slot = if pod.is_updated { &mut new } else { &mut old };
            match slot {
                Some(_) => self.delete(pod),
                None => *slot = Some(pod),
            }
        }
        if let (Some(new), Some(old)) = (new, old)
            && (!old.is_ready || new.is_available)
        {
            self.delete(old);
        }
    }
}

fn backoff_ms(num_failures: u32) -> u64 {
    match num_failures.checked_sub(1) {
        None => 0,
        Some(doublings) => (INITIAL_BACKOFF_MS << doublings.min(16)).min(MAX_BACKOFF_MS),
    }
}
