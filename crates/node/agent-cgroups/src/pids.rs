//! Limits each namespace to a share of the node's process IDs (PIDs). Threads use PIDs too.
//!
//! The kernel cannot enforce this directly. A namespace has no cgroup, because tools expect a pod's
//! cgroup directly below the cgroup of its QoS class. Instead, the namespace's share is divided
//! among its pods: the limit of each pod is the number of PIDs that it uses, plus a part of the
//! unused share. The limits are recomputed as pods grow.
//!
//! The limits are written directly to the cgroups even with the `systemd` driver, because they
//! change too often for `systemctl`. If systemd overwrites a limit, the agent restores it within a
//! few seconds.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_agent_core::pod::PodExt as _;

use super::Cgroups;
use super::tree::{Group, Tree, pod_pid_limit};

/// Interval at which the limits are recomputed, if the number of PIDs in use has changed.
const PERIOD: Duration = Duration::from_secs(1);
/// The number of periods after which the limits are recomputed even without a change.
const RESYNC_EVERY: u32 = 5;
/// For this long after a container was created, its pod gets `STARTUP_WEIGHT` times as many of the
/// unused PIDs as other pods do. Programs create most of their threads when they start.
const STARTUP_MS: u64 = 60_000;
const STARTUP_WEIGHT: u64 = 8;
/// Sets the minimum headroom of a pod, which is the node's total number of PIDs divided by this
/// number. A pod gets that headroom as long as its namespace has that many PIDs left. Without a
/// minimum, many idle pods would split the unused PIDs so finely that a burst of threads would
/// fail.
///
/// The drawback is that several pods which fork within the same period can together exceed the
/// share of their namespace. If 32 pods do so, they can take all PIDs of the node.
const MIN_GROWTH_DIVISOR: u64 = 32;

struct PodUsage<'a> {
    group: &'a Group,
    used: u64,
    limit: u64,
    weight: u64,
}

impl Cgroups {
    pub(super) async fn share_pids_periodically(&self) {
        let mut last_used = None;
        for n_periods in (0..RESYNC_EVERY).cycle() {
            tokio::time::sleep(PERIOD).await;
            let Some(tree) = self.tree() else {
                continue;
            };
            let used = Some(tree.used_pids(&Group::All));
            if std::mem::replace(&mut last_used, used) != used || n_periods == 0 {
                self.share_pids(&tree);
            }
        }
    }

    /// Sets the PID limits of all pods. A namespace may use three quarters of the PIDs that other
    /// namespaces are not using.
    pub(super) fn share_pids(&self, tree: &Tree) {
        let Some(total) = tree.max_pids else {
            return;
        };
        // The lock is held to the end, so that an older result cannot overwrite a newer one.
        let state = self.state.lock();
        let now_ms = self.node.monotonic_ms();
        let mut namespaces: BTreeMap<&str, Vec<PodUsage>> = BTreeMap::new();
        for entry in state.pods.values() {
            let group = &entry.group;
            let Some(limit) = tree.pid_limit(group) else {
                continue;
            };
            let is_starting = entry.started_ms.is_some_and(|at_ms| now_ms < at_ms + STARTUP_MS);
            let weight = if is_starting { STARTUP_WEIGHT } else { 1 };
            let usage = PodUsage { group, used: tree.used_pids(group), limit, weight };
            namespaces.entry(entry.pod.namespace()).or_default().push(usage);
        }
        // This total also counts running pods that are missing from `state`, because the agent has
        // restarted and has not received them from the control plane yet.
        let used_by_all = tree.used_pids(&Group::All);
        let mut changes = Vec::new();
        for pods in namespaces.values() {
            let used: u64 = pods.iter().map(|pod| pod.used).sum();
            let weights: u64 = pods.iter().map(|pod| pod.weight).sum();
            let share = total.saturating_sub(used_by_all.saturating_sub(used)) * 3 / 4;
            let unused = share.saturating_sub(used);
            let min_growth = unused.min(total / MIN_GROWTH_DIVISOR);
            for pod in pods {
                let growth = (unused * pod.weight / weights).max(min_growth);
                let limit = (pod.used + growth).min(pod_pid_limit(total));
                changes.extend((limit != pod.limit).then_some((pod, limit)));
            }
        }
        // Lower limits first and raise limits afterwards, so that the same free PIDs are never
        // available to two pods during the update.
        changes.sort_by_key(|(pod, limit)| *limit > pod.limit);
        for (pod, limit) in changes {
            if let Err(error) = tree.set_pid_limit(pod.group, limit) {
                tracing::debug!(%error, "failed to limit the process IDs of a pod; retrying");
            }
        }
    }
}
