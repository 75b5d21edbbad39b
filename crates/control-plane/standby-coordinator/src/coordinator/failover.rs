//! When an owner is fenced, and when its standby is promoted without a command.

use kontiki_volume_copies::standby::protocol::{LEASE_DURATION, Report};
use kontiki_volume_copies::standby::{Fencing, Record};

use super::Reports;
use crate::situation::{Health, Situation};

/// How old the standby's snapshot was when it last heard from the owner.
fn lag_ms(standby: &Report) -> Option<u64> {
    Some(standby.last_grant_unix_ms.saturating_sub(standby.newest()?.unix_ms))
}

/// A claim that opts in accepts the loss of its maximum age, and no more.
fn is_recent(situation: &Situation, standby: &Report) -> bool {
    lag_ms(standby).is_some_and(|lag_ms| lag_ms <= situation.policy.max_age_s * 1000)
}

/// Whether only the owner's lease stands in the way of a promotion.
pub(super) fn may_promote(situation: &Situation, standby: &Report) -> bool {
    situation.record.fencing == Fencing::Armed
        && situation.policy.is_automatic
        && situation.fencing_obstacle.is_none()
        && !situation.is_owner_drained()
        && matches!(situation.owner.health, Health::Down { .. })
        && situation.standby_can_take_pods()
        && is_recent(situation, standby)
}

/// The longest time whose writes are lost, if the standby is to be promoted now. An owner that was
/// only cut off has served the clients on its side until its lease ended.
pub(super) fn loss_if_promoted(situation: &Situation, reports: &Reports) -> Option<u64> {
    let standby = reports.healthy_standby().filter(|it| it.is_revoked && reports.owner.is_err())?;
    may_promote(situation, standby).then_some(lag_ms(standby)? + LEASE_DURATION.as_secs() * 1000)
}

pub(super) fn update_fencing(situation: &Situation, reports: &Reports, next: &mut Record) {
    if !situation.policy.is_automatic {
        (next.fencing, next.promotion_problem) = (Fencing::Off, None);
        return;
    }
    if let Some(reason) = reason_against_fencing(situation, reports) {
        (next.fencing, next.promotion_problem) = (Fencing::Off, Some(reason));
        return;
    }
    // Only the owner's word changes the state. Its silence is what fencing is for.
    if let Ok(owner) = &reports.owner {
        next.fencing = match (situation.record.fencing, owner.is_fenced) {
            (Fencing::Off, _) | (Fencing::Requested, false) => Fencing::Requested,
            (Fencing::Requested, true) | (Fencing::Armed, _) => Fencing::Armed,
        };
    }
    let problem = if next.fencing != Fencing::Armed {
        let earlier = situation.record.promotion_problem.as_deref();
        earlier.or(Some("the volume's node has not confirmed that its pods are fenced"))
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
    // A machine that is drained, or shuts down in good order, is expected back with all its writes.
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
    let unreachable =
        || format!("the volume's node gets no lease from its standby at {address} (UDP)");
    owner.fence_error.clone().or_else(|| (!owner.has_lease).then(unreachable))
}
