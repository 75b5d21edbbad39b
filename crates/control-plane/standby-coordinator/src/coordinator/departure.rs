//! Moves a volume to its standby without losing a write: after a cordon, when its pods cannot be
//! scheduled, and when its copy is damaged.
//!
//! The standby is updated and checked first, while the pods still run. The record then says that
//! the volume is ready to leave, which allows a drain to evict the pods.

use std::time::Duration;

use kontiki_volume_copies::standby::protocol::Report;
use kontiki_volume_copies::standby::{Departure, Record, SwitchCause};
use tokio::time::Instant;

use super::{Coordinator, Reports};
use crate::situation::Situation;

/// How long pods may be unschedulable before their volume moves.
const UNSCHEDULABLE_DELAY_MS: u64 = 30_000;
/// The delay instead, if such a move has not helped. The pods may fit on neither node.
const REPEATED_MOVE_DELAY_MS: u64 = 600_000;
/// A pod that is created this soon after a move counts as the pod for which the volume has moved.
const SAME_POD_MS: u64 = 60_000;
/// How long the pods of a damaged volume get to end, before their successors are deleted too.
const EVICTION_PERIOD: Duration = Duration::from_secs(120);

/// Why a volume should move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    Cordon,
    Unschedulable,
    Damage,
}

impl Reason {
    pub(super) fn cause(self) -> SwitchCause {
        match self {
            Self::Cordon => SwitchCause::Drain,
            Self::Unschedulable | Self::Damage => SwitchCause::Unschedulable,
        }
    }

    pub(super) fn describe(self) -> &'static str {
        match self {
            Self::Cordon => "was drained",
            Self::Unschedulable => "could not run the claim's pods",
            Self::Damage => "had a damaged copy",
        }
    }
}

impl Coordinator {
    pub(super) fn reason_to_move(&self, situation: &Situation) -> Option<Reason> {
        if situation.is_pinned {
            return None;
        }
        // A pod without a controller would not come back after its deletion.
        let can_be_repaired = situation.record.damage.is_some()
            && self.failed_transfers.is_none()
            && situation.active_pods.iter().all(|pod| pod.has_controller);
        if situation.owner.is_cordoned {
            Some(Reason::Cordon)
        } else if !situation.standby_can_take_pods() {
            None
        } else if can_be_repaired {
            Some(Reason::Damage)
        } else {
            self.are_pods_stuck(situation).then_some(Reason::Unschedulable)
        }
    }

    fn are_pods_stuck(&self, situation: &Situation) -> bool {
        let Some(created_ms) = situation.unschedulable_since_unix_ms else {
            return false;
        };
        // The time for which the pods have waited for their machine does not count. Otherwise the
        // volume would leave a machine that has just come back, before its taints are removed.
        let up_for = self.owner_up_since.map_or(Duration::ZERO, |it| it.elapsed());
        if up_for < Duration::from_millis(UNSCHEDULABLE_DELAY_MS) && !situation.record.is_moving {
            return false;
        }
        let since_ms = match &situation.record.last_switch {
            Some(last)
                if last.cause == SwitchCause::Unschedulable
                    && created_ms < last.unix_ms + SAME_POD_MS =>
            {
                last.unix_ms + REPEATED_MOVE_DELAY_MS
            }
            Some(last) => created_ms.max(last.unix_ms) + UNSCHEDULABLE_DELAY_MS,
            None => created_ms + UNSCHEDULABLE_DELAY_MS,
        };
        situation.active_pods.is_empty() && since_ms < self.cluster.unix_ms()
    }

    /// Whether the volume could leave its node now.
    pub(super) fn departure(
        &self,
        situation: &Situation,
        reports: &Reports,
        next: &Record,
    ) -> Departure {
        if situation.is_pinned {
            return Departure::Blocked(
                "its pods also use a volume that cannot follow, or a command is moving it".into(),
            );
        }
        let standby = reports.healthy_standby();
        let check_error = standby.and_then(|it| it.check.as_ref()?.error.as_ref());
        let is_complete = |report: &Report| report.newest().is_some() && report.is_intact();
        if let Some(problem) = &next.copy_problem {
            Departure::Blocked(problem.clone())
        } else if next.standby != situation.record.standby {
            Departure::Preparing
        } else if !situation.standby_can_take_pods() {
            Departure::Blocked("the standby's node cannot take the claim's pods".into())
        } else if self.has_transferred && standby.is_some_and(is_complete) {
            Departure::Ready
        } else if let Some(error) = check_error {
            Departure::Blocked(format!("the standby cannot be checked: {error}"))
        } else {
            Departure::Preparing
        }
    }

    /// Deletes the pods of a damaged volume. The owner has accepted the order to seal the volume,
    /// so their successors cannot mount it.
    pub(super) async fn evict_pods(&mut self, situation: &Situation) {
        if self.last_eviction.is_some_and(|at| at.elapsed() < EVICTION_PERIOD) {
            return;
        }
        self.last_eviction = Some(Instant::now());
        for pod in &situation.active_pods {
            self.delete_pod(situation, pod, false).await;
        }
    }
}

/// Whether the owner should stop accepting writes, so that its last snapshot can be sent.
pub(super) fn should_seal(reason: Reason, situation: &Situation, owner: &Report) -> bool {
    let is_wanted = match reason {
        Reason::Damage => situation.record.departure == Some(Departure::Ready),
        Reason::Cordon | Reason::Unschedulable => {
            situation.active_pods.is_empty() && !owner.is_in_use
        }
    };
    is_wanted && situation.standby_can_take_pods()
}

/// Whether the standby has all writes of the sealed owner, and has passed its check.
pub(super) fn has_arrived(reports: &Reports) -> bool {
    reports.healthy_owner().zip(reports.healthy_standby()).is_some_and(|(owner, standby)| {
        owner.is_sealed
            && standby.newest().is_some()
            && standby.newest() == owner.newest()
            && standby.is_intact()
    })
}
