//! Automatic failover of a volume from the owner, which is the copy that pods use, to the standby
//! copy.
//!
//! Failover is only safe if the owner is fenced: its pods lose their network unless the standby
//! keeps renewing the owner's lease. This module decides when fencing is turned on, and when the
//! standby is promoted to owner.

use kontiki_volume_copies::standby::protocol::{LEASE_DURATION, Report};
use kontiki_volume_copies::standby::{Fencing, Record};

use super::Reports;
use crate::situation::{Health, Situation};

/// The age of the standby's newest snapshot at the time when the standby last heard from the owner.
fn lag_ms(standby: &Report) -> Option<u64> {
    Some(standby.last_grant_unix_ms.saturating_sub(standby.newest()?.unix_ms))
}

/// Whether the standby is recent enough to be promoted. The policy of the PersistentVolumeClaim
/// sets a maximum age for the standby's data, which limits the writes that a failover may lose.
fn is_recent(situation: &Situation, standby: &Report) -> bool {
    lag_ms(standby).is_some_and(|lag_ms| lag_ms <= situation.policy.max_age_s * 1000)
}

/// Whether the standby may be promoted as soon as the owner's lease has ended.
pub(super) fn may_promote(situation: &Situation, standby: &Report) -> bool {
    situation.record.fencing == Fencing::Armed
        && situation.policy.is_automatic
        && situation.fencing_obstacle.is_none()
        && !situation.is_owner_drained()
        && matches!(situation.owner.health, Health::Down { .. })
        && situation.standby_can_take_pods()
        && is_recent(situation, standby)
}

/// Returns `None` unless the standby should be promoted now. Otherwise, returns how many
/// milliseconds of writes are lost at most. That time includes the full duration of a lease,
/// because an owner behind a network partition keeps accepting writes until its lease ends.
pub(super) fn loss_if_promoted(situation: &Situation, reports: &Reports) -> Option<u64> {
    let standby = reports.healthy_standby().filter(|it| it.is_revoked && reports.owner.is_err())?;
    may_promote(situation, standby).then_some(lag_ms(standby)? + LEASE_DURATION.as_secs() * 1000)
}

pub(super) fn update_fencing(situation: &Situation, reports: &Reports, next: &mut Record) {
    if !situation.policy.is_automatic {
        next.fencing = Fencing::Off;
        next.promotion_problem = None;
        return;
    }
    if let Some(reason) = reason_against_fencing(situation, reports) {
        next.fencing = Fencing::Off;
        next.promotion_problem = Some(reason);
        return;
    }
    // The state changes only when the owner responds. Fencing must stay on while the owner is
    // silent, because a failover may be needed.
    if let Ok(owner) = &reports.owner {
        next.fencing = match (situation.record.fencing, owner.is_fenced) {
            (Fencing::Off, _) | (Fencing::Requested, false) => Fencing::Requested,
            (Fencing::Requested, true) | (Fencing::Armed, _) => Fencing::Armed,
        };
    }
    let problem = if next.fencing != Fencing::Armed {
        let earlier = situation.record.promotion_problem.as_deref();
        earlier.or(Some(
            "the volume's node has not confirmed that it will cut off the pods' network during a \
             failover",
        ))
    } else if !situation.standby_can_take_pods() {
        Some("the standby's node cannot take the claim's pods")
    } else if !reports.healthy_standby().is_some_and(|it| is_recent(situation, it)) {
        Some("the standby copy is too old or unusable")
    } else {
        None
    };
    next.promotion_problem = problem.map(str::to_owned);
}

fn reason_against_fencing(situation: &Situation, reports: &Reports) -> Option<String> {
    if let Some(obstacle) = situation.fencing_obstacle {
        return Some(obstacle.to_owned());
    }
    // A node that is drained or shuts down cleanly is expected to return with all its writes.
    if situation.is_owner_drained() {
        return Some("the volume's node is drained".to_owned());
    }
    if situation.owner.health == Health::NotReady {
        return Some("the volume's node is shutting down, or not ready".to_owned());
    }
    let Some(address) = situation.lease_address else {
        return Some("the volume has no standby".to_owned());
    };
    let owner = reports.owner.as_ref().ok()?;
    let unreachable = || {
        format!("the volume's node cannot get a lease from the standby's node at {address} (UDP)")
    };
    owner.fence_error.clone().or_else(|| (!owner.has_lease).then(unreachable))
}
