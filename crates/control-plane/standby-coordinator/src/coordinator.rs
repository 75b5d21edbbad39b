//! The control loop of one standby volume. The volume has two copies on different nodes: the owner,
//! which the pods use, and the standby. The volume's record, an annotation of the PersistentVolume,
//! says which copy has which role.
//!
//! In each round, the loop sends each copy an order, which is a message with the copy's desired
//! state. The copy answers with a report of its actual state.
//!
//! ```text
//! read the record ─▶ send its orders to both copies ─▶ derive the next record from their reports ─▶ store it
//! ```
//!
//! Every restriction in an order, such as "stop writing", is derived from the record alone. The
//! next record is stored only if the volume has not changed since the orders were sent. A former
//! leader or a late message can therefore delay a step, but cannot make it unsafe.
//!
//! With automatic failover, the owner is also fenced: its pods lose their network unless the
//! standby keeps renewing the owner's lease.

mod departure;
mod failover;
mod growth;
mod standby;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::future::OptionFuture;
use kontiki_volume_copies::Location;
use kontiki_volume_copies::standby::protocol::{Order, Report, Role};
use kontiki_volume_copies::standby::{
    Departure, Fault, Fencing, Record, ReplacedCopy, Switch, SwitchCause,
};
use tokio::time::{Instant, timeout};

use self::departure::Reason;
use self::failover::CutOff;
use self::standby::{Failures, Transfer};
use crate::situation::{PodRef, Situation};
use crate::{Cluster, EventReason};

const IDLE_PERIOD: Duration = Duration::from_secs(5);
/// The pause between rounds while the owner's lease may be running out, and after a failed round.
const ALERT_PERIOD: Duration = Duration::from_secs(1);
/// The pause between rounds while pods wait for the volume to move.
const MOVE_PERIOD: Duration = Duration::from_millis(250);
/// The time limit of a call to a node. Several calls must fit into the duration of a lease.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How old a check of a copy may get while the reason for it lasts.
const MAX_CHECK_AGE: Duration = Duration::from_secs(3600);
/// The minimum time between updates of the record that only reword an ongoing problem. Each update
/// is a write to the store.
const PROBLEM_PERIOD: Duration = Duration::from_secs(60);

struct Coordinator {
    cluster: Arc<dyn Cluster>,
    /// Since when this coordinator has seen the owner's machine run without an interruption.
    owner_up_since: Option<Instant>,
    /// The standby that the following fields describe.
    standby: Option<Location>,
    standby_report: Option<Report>,
    standby_check: CheckRequest,
    /// The owner's response in the last round.
    owner_report: Option<Report>,
    owner_check: CheckRequest,
    /// Whether the last transfer has succeeded.
    has_transferred: bool,
    cut_off: Option<CutOff>,
    last_eviction: Option<Instant>,
    transfer: Option<Transfer>,
    last_transfer: Option<Instant>,
    /// How long the last transfer took.
    transfer_duration: Duration,
    failed_transfers: Option<Failures>,
    failed_orders: Option<Failures>,
    /// The time of the last search that found no node for a standby, and the reason.
    failed_search: Option<(Instant, String)>,
    /// The nodes on which a standby has failed recently. The most recent failure comes last.
    failed_nodes: Vec<String>,
    last_write: Instant,
}

/// The time since which a check of a copy's checksums has been needed.
#[derive(Default)]
struct CheckRequest(Option<Instant>);

impl CheckRequest {
    fn set(&mut self, is_needed: bool) {
        self.0 = is_needed.then(|| self.0.unwrap_or_else(Instant::now));
    }

    fn max_age_ms(&self) -> Option<u64> {
        self.0.map(|since| since.elapsed().min(MAX_CHECK_AGE).as_millis() as u64)
    }
}

/// How the volume changes its owner.
enum Change {
    Move(Reason),
    Promotion { lost_ms: u64 },
}

/// The responses to the orders of one round.
struct Reports {
    owner: Result<Report>,
    /// `None` if the volume has no standby.
    standby: Option<Result<Report>>,
}

impl Reports {
    fn healthy_owner(&self) -> Option<&Report> {
        self.owner.as_ref().ok().filter(|it| it.error.is_none())
    }

    fn healthy_standby(&self) -> Option<&Report> {
        self.standby.as_ref()?.as_ref().ok().filter(|it| it.error.is_none())
    }
}

async fn in_time<T>(call: impl Future<Output = Result<T>>) -> Result<T> {
    timeout(CALL_TIMEOUT, call).await.context("there was no response in time")?
}

/// Looks after one volume until the future is dropped.
pub async fn coordinate(cluster: Arc<dyn Cluster>) {
    let mut coordinator = Coordinator {
        cluster,
        owner_up_since: None,
        standby: None,
        standby_report: None,
        standby_check: CheckRequest::default(),
        owner_report: None,
        owner_check: CheckRequest::default(),
        has_transferred: false,
        cut_off: None,
        last_eviction: None,
        transfer: None,
        last_transfer: None,
        transfer_duration: Duration::ZERO,
        failed_transfers: None,
        failed_orders: None,
        failed_search: None,
        failed_nodes: Vec::new(),
        last_write: Instant::now(),
    };
    loop {
        let pause = match coordinator.cluster.situation() {
            Some(situation) => coordinator.round(&situation).await.unwrap_or_else(|error| {
                tracing::warn!(claim = situation.claim, "failed to update a volume: {error:#}");
                ALERT_PERIOD
            }),
            None => IDLE_PERIOD,
        };
        coordinator.pause(pause).await;
    }
}

impl Coordinator {
    /// Runs one round of the loop, and returns the pause before the next round.
    async fn round(&mut self, situation: &Situation) -> Result<Duration> {
        if self.standby != situation.record.standby {
            self.standby.clone_from(&situation.record.standby);
            self.standby_report = None;
            self.standby_check = CheckRequest::default();
            self.owner_report = None;
            self.has_transferred = false;
            self.cut_off = None;
            self.last_eviction = None;
            self.transfer = None;
            self.last_transfer = None;
            self.failed_transfers = None;
            self.failed_orders = None;
        }
        if situation.is_deleted {
            return self.delete_copies(situation).await.map(|()| IDLE_PERIOD);
        }
        self.delete_stranded_pods(situation).await;
        self.owner_up_since =
            situation.owner.is_up().then(|| self.owner_up_since.unwrap_or_else(Instant::now));
        let reason = self.reason_to_move(situation);
        // `is_leaving` makes a drain of the node wait for the volume to move. It is not set if the
        // volume has nowhere to go.
        let is_leaving = reason.is_some()
            && (situation.standby_can_take_pods() || situation.record.copy_problem.is_none());
        self.request_checks(situation, reason);
        let reports = self.send_orders(situation, is_leaving).await;
        let mut next = situation.record.clone();
        self.update_fault(situation, &reports, &mut next);
        if let Some(lost_ms) = self.loss_if_promoted(situation, &reports, &next) {
            return self.switch(situation, Change::Promotion { lost_ms }).await;
        }
        if let Ok(owner) = &reports.owner {
            next.is_moving = reason.is_some_and(|it| departure::should_seal(it, situation, owner));
        }
        if let Some(reason) = reason
            && next.is_moving
        {
            if departure::has_arrived(&reports) {
                return self.switch(situation, Change::Move(reason)).await;
            }
            let is_in_use = reports.healthy_owner().is_some_and(|it| it.is_in_use);
            if reason == Reason::Damage && situation.record.is_moving && is_in_use {
                self.evict_pods(situation).await;
            }
        }
        failover::update_fencing(situation, &reports, &mut next);
        // If the fencing state has changed, skip the maintenance of the standby, which can take
        // several calls. Turning fencing off is urgent, so the change must be stored at once.
        if next.fencing == situation.record.fencing {
            self.maintain_standby(situation, &reports, &mut next).await;
        }
        growth::update_reserve_problem(&reports, &mut next);
        let is_asked_to_leave = reason.is_some() || situation.owner.is_cordoned;
        next.departure = is_asked_to_leave.then(|| self.departure(situation, &reports, &next));
        if self.store(situation, next).await? {
            return Ok(Duration::ZERO);
        }
        let record = &situation.record;
        let both_respond = reports.owner.is_ok() && reports.healthy_standby().is_some();
        let is_alert = record.fencing != Fencing::Off && (!both_respond || record.fault.is_some());
        let are_pods_gone = situation.active_pods.is_empty() || record.is_moving;
        Ok(if is_leaving && reports.healthy_owner().is_some() && are_pods_gone {
            MOVE_PERIOD
        } else if is_alert || record.departure == Some(Departure::Preparing) {
            ALERT_PERIOD
        } else {
            IDLE_PERIOD
        })
    }

    /// Asks for a check of a copy before anything relies on it, and when transfers keep failing.
    fn request_checks(&mut self, situation: &Situation, reason: Option<Reason>) {
        let replaced = &situation.record.replaced;
        let is_failing = self.failed_transfers.as_ref().is_some_and(Failures::is_suspicious);
        let may_take_over = reason.is_some()
            || (situation.policy.is_automatic && failover::has_owner_failed(situation));
        let is_reachable =
            |it: &ReplacedCopy| situation.connected_nodes.contains(&it.location.node);
        self.standby_check.set(is_failing || may_take_over || replaced.iter().any(is_reachable));
        self.owner_check
            .set(is_failing || replaced.iter().any(|it| it.is_damaged && is_reachable(it)));
    }

    async fn send_orders(&mut self, situation: &Situation, is_leaving: bool) -> Reports {
        let send = |copy, role, check: &CheckRequest| {
            let claim = situation.claim.clone();
            let max_age_s = situation.policy.max_age_s;
            let order = Order {
                revision: situation.revision,
                claim,
                size_bytes: situation.size_bytes,
                max_age_s,
                max_check_age_ms: check.max_age_ms(),
                role,
            };
            in_time(self.cluster.order(copy, order))
        };
        let record = &situation.record;
        let known = self.standby_report.as_ref();
        let owner = Role::Owner {
            seal: record.is_moving,
            is_leaving,
            acknowledged: known.and_then(Report::newest),
            lease: known.and_then(|it| it.lease.clone()),
            fence: record.fencing != Fencing::Off,
        };
        let may_promote = known
            .is_some_and(|it| failover::may_promote(situation, self.owner_report.as_ref(), it));
        let standby = Role::Standby {
            lease_address: if situation.policy.is_automatic {
                situation.lease_address
            } else {
                None
            },
            revoke: may_promote,
            withhold: may_promote && record.fault.is_some(),
        };
        let owner = send(&record.owner, owner, &self.owner_check);
        let standby = record.standby.as_ref().map(|copy| send(copy, standby, &self.standby_check));
        let (owner, standby) = tokio::join!(owner, OptionFuture::from(standby));
        self.owner_report = owner.as_ref().ok().cloned();
        if let Some(Ok(report)) = &standby {
            self.standby_report = Some(report.clone());
        }
        Reports { owner, standby }
    }

    /// Stores the next record, and returns whether it was written. A change that only rewords a
    /// problem is written at most once per `PROBLEM_PERIOD`.
    async fn store(&mut self, situation: &Situation, next: Record) -> Result<bool> {
        let is_reworded = without_texts(&next) == without_texts(&situation.record);
        if next == situation.record || (is_reworded && self.last_write.elapsed() < PROBLEM_PERIOD) {
            return Ok(false);
        }
        self.cluster.store(situation.revision, &next).await?;
        self.last_write = Instant::now();
        Ok(true)
    }

    /// Makes the standby the owner. After a move, the old owner becomes the standby. After a
    /// failure, the old owner's copy is dropped from the record. That copy is not deleted, because
    /// it may have writes that the standby lacks.
    async fn switch(&self, situation: &Situation, change: Change) -> Result<Duration> {
        let cause = match change {
            Change::Move(reason) => reason.cause(),
            Change::Promotion { .. } => SwitchCause::Failure,
        };
        let old = &situation.record.owner;
        let has_failed = cause == SwitchCause::Failure;
        let next = Record {
            standby: (!has_failed).then(|| old.clone()),
            replaced: situation.record.replaced.clone(),
            last_switch: Some(Switch {
                from_node: old.node.clone(),
                unix_ms: self.cluster.unix_ms(),
                cause,
            }),
            ..Record::new(situation.record.standby.clone().context("the volume has no standby")?)
        };
        self.cluster.store(situation.revision, &next).await?;
        let from = &old.node;
        let to = &next.owner.node;
        let (reason, message) = match change {
            Change::Move(reason) => (
                EventReason::VolumeMoved,
                format!(
                    "Moved the volume from {from} to {to}, because {from} {}.",
                    reason.describe()
                ),
            ),
            Change::Promotion { lost_ms } => {
                let failure = match &situation.record.fault {
                    Some(fault) => format!("on {from}, {}", fault.message),
                    None => format!("{from} is down"),
                };
                let loss = match lost_ms.div_ceil(1000) {
                    0 => format!("has all writes that clients have seen. The old copy is {old}"),
                    lost_s => format!("lacks up to {lost_s} s of writes, which remain in {old}"),
                };
                let message = format!(
                    "Promoted the standby on {to}, because {failure}. The promoted copy {loss}."
                );
                (EventReason::StandbyPromoted, message)
            }
        };
        tracing::info!(claim = situation.claim, "{message}");
        self.cluster.record_event(reason, &message).await;
        Ok(Duration::ZERO)
    }

    /// Deletes the pods that are bound to the volume's previous node, so that their controllers
    /// replace them. After a failure the deletion is forced, because the node cannot confirm it.
    /// That is safe, because fencing has already cut the pods off from the network.
    async fn delete_stranded_pods(&self, situation: &Situation) {
        let is_forced = situation
            .record
            .last_switch
            .as_ref()
            .is_some_and(|it| it.cause == SwitchCause::Failure);
        for pod in situation.stranded_pods.iter().filter(|it| is_forced || !it.is_terminating) {
            self.delete_pod(situation, pod, is_forced).await;
        }
    }

    async fn delete_pod(&self, situation: &Situation, pod: &PodRef, is_forced: bool) {
        if let Err(error) = in_time(self.cluster.delete_pod(pod, is_forced)).await {
            let claim = &situation.claim;
            tracing::warn!(claim, pod = pod.name, "failed to delete a pod: {error:#}");
        }
    }
}

/// A record without the wording of its problems.
fn without_texts(record: &Record) -> Record {
    let blank = |problem: &Option<String>| problem.as_ref().map(|_| String::new());
    let departure = match &record.departure {
        Some(Departure::Blocked(_)) => Some(Departure::Blocked(String::new())),
        other => other.clone(),
    };
    Record {
        copy_problem: blank(&record.copy_problem),
        promotion_problem: blank(&record.promotion_problem),
        growth_problem: blank(&record.growth_problem),
        reserve_problem: blank(&record.reserve_problem),
        damage: blank(&record.damage),
        fault: record.fault.as_ref().map(|_| Fault::default()),
        departure,
        ..record.clone()
    }
}
