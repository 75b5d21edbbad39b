//! Creates pods on nodes that lack one, and deletes pods from nodes that should not have one.

use k8s_openapi::api::core::v1::Pod;
use kontiki_apimachinery::pod::{HasPhase, PodPhase};

use super::Reconciler;
use super::template::failures_before;
use crate::framework::pods::{is_available, is_bound, is_deleting, is_ready};
use crate::framework::prelude::*;

/// The minimum age at which the replacement of a failed pod is replaced when it fails too. The
/// delay doubles up to the cap, so that a node that rejects pods is not overwhelmed (upstream's
/// `failedPodsBackoff`).
const INITIAL_BACKOFF_MS: u64 = 1_000;
const MAX_BACKOFF_MS: u64 = 900_000;
/// The delay is reset after a pod has run for this long.
const BACKOFF_RESET_MS: u64 = 2 * MAX_BACKOFF_MS;

impl Reconciler<'_> {
    /// Whether a pod has been ready for `minReadySeconds`. Requeues the DaemonSet if it will be.
    pub fn is_available(&mut self, pod: &Pod) -> bool {
        let min_ready_seconds = self.spec.min_ready_seconds.unwrap_or(0);
        is_available(pod, min_ready_seconds, self.view.now_ms, &mut self.plan)
    }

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

    fn surges(&self) -> bool {
        // Percentages are rounded up, so any positive one is at least one pod.
        self.max_surge(100) > 0
    }

    pub fn create(&mut self, node: &str) {
        self.create_after(node, 0);
    }

    /// Creates the pod for a node, after `num_failures` consecutive failures.
    fn create_after(&mut self, node: &str, num_failures: u32) {
        if self.burst_left > 0 {
            self.burst_left -= 1;
            let pod = self.new_pod(node, num_failures);
            self.plan.create_for_owner(&pod, CreateReport::pod(&self.set));
        }
    }

    pub fn delete(&mut self, pod: &Stored<Pod>) {
        if self.burst_left > 0 {
            self.burst_left -= 1;
            self.plan.delete(&pod.object);
            self.plan.event(&self.set, "SuccessfulDelete", format!("Deleted pod: {}", pod.name()));
        }
    }

    /// Creates and deletes pods so that each eligible node has one. Returns whether anything was
    /// planned.
    pub fn manage(&mut self) -> bool {
        let before = self.burst_left;
        let nodes: Vec<_> = self.nodes.clone();
        for (node, fit) in &nodes {
            let pods = self.pods.on_node(node.name()).to_vec();
            // With surge, the replacement does not wait for the old pod to terminate.
            let is_free =
                pods.is_empty() || self.surges() && pods.iter().all(|pod| is_deleting(pod));
            if fit.run && is_free {
                self.create(node.name());
            } else if fit.stay {
                self.prune(node.name(), &pods, fit.run);
            } else {
                for pod in pods.iter().filter(|pod| !is_deleting(pod)) {
                    self.delete(pod);
                }
            }
        }
        // No other controller deletes unscheduled pods for nodes that do not exist.
        let known = |name: &str| self.fit_of(name).is_some();
        let orphans: Vec<_> = self
            .pods
            .0
            .iter()
            .filter(|(node, _)| !known(node))
            .flat_map(|(_, pods)| pods.clone())
            .collect();
        for pod in orphans.iter().filter(|pod| !is_bound(pod) && !is_deleting(pod)) {
            self.delete(pod);
        }
        self.burst_left != before
    }

    /// Replaces finished pods, and deletes all but one pod on the node. Two may remain during a
    /// surge.
    fn prune(&mut self, node: &str, pods: &[Stored<Pod>], should_run: bool) {
        let mut running: Vec<&Stored<Pod>> = Vec::new();
        let mut ended = Vec::new();
        let mut num_failures = None;
        for pod in pods.iter().filter(|pod| !is_deleting(pod)) {
            let description = format!("{}/{} on node {node}", pod.namespace(), pod.name());
            match pod.phase() {
                PodPhase::Failed => {
                    let created = created_ms(&pod.metadata);
                    let age = self.view.now_ms.saturating_sub(created);
                    let before = failures_before(pod);
                    let wait = backoff_ms(before);
                    if age < wait {
                        self.plan.requeue_after_ms(wait - age);
                        continue;
                    }
                    let before = if age < BACKOFF_RESET_MS { before } else { 0 };
                    num_failures = num_failures.max(Some(before.saturating_add(1)));
                    let message =
                        format!("Found failed daemon pod {description}, will try to kill it");
                    self.plan.warn(&self.set, "FailedDaemonPod", message);
                    ended.push(pod);
                }
                PodPhase::Succeeded => {
                    let message =
                        format!("Found succeeded daemon pod {description}, will try to delete it");
                    self.plan.event(&self.set, "SucceededDaemonPod", message);
                    ended.push(pod);
                }
                _ => running.push(pod),
            }
        }
        // Create the replacement before deleting the failed pod, because it carries the failure
        // count on.
        if should_run
            && ended.len() == pods.len()
            && let Some(num_failures) = num_failures
        {
            self.create_after(node, num_failures);
        }
        ended.iter().for_each(|pod| self.delete(pod));
        if running.len() <= 1 {
            return;
        }
        if !self.surges() {
            running[1..].iter().for_each(|pod| self.delete(pod));
            return;
        }
        let mut new = None;
        let mut old = None;
        for pod in running {
            let slot = if self.is_updated(pod) { &mut new } else { &mut old };
            match slot {
                Some(_) => self.delete(pod),
                None => *slot = Some(pod),
            }
        }
        if let (Some(new), Some(old)) = (new, old)
            && (!is_ready(old) || self.is_available(new))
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
