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

mod failover;
mod standby;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures::future::OptionFuture;
use kontiki_volume_copies::Location;
use kontiki_volume_copies::standby::protocol::{Order, Report, Role};
use kontiki_volume_copies::standby::{Fencing, Record, Switch, SwitchCause};
use tokio::time::{Instant, timeout};

use self::standby::{Failures, Transfer};
use crate::situation::Situation;
use crate::{Cluster, EventReason};

const IDLE_PERIOD: Duration = Duration::from_secs(5);
/// The pause between rounds while the owner's lease may be running out, and after a failed round.
const ALERT_PERIOD: Duration = Duration::from_secs(1);
/// The pause between rounds while pods wait for the volume to move.
const MOVE_PERIOD: Duration = Duration::from_millis(250);
/// The time limit of a call to a node. Several calls must fit into the duration of a lease.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long pods may be unschedulable after a drain, before their volume moves back to the previous
/// node.
const RETURN_DELAY_MS: u64 = 30_000;
/// The minimum time between updates of the record that only reword an ongoing problem. Each update
/// is a write to the store.
const PROBLEM_PERIOD: Duration = Duration::from_secs(60);

struct Coordinator {
    cluster: Arc<dyn Cluster>,
    /// The standby that the following fields describe.
    standby: Option<Location>,
    standby_report: Option<Report>,
    transfer: Option<Transfer>,
    last_transfer: Option<Instant>,
    failed_transfers: Option<Failures>,
    failed_orders: Option<Failures>,
    /// The time of the last search that found no node for a standby, and the reason.
    failed_search: Option<(Instant, String)>,
    /// The nodes on which a standby has failed recently. The most recent failure comes last.
    failed_nodes: Vec<String>,
    last_write: Instant,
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
        standby: None,
        standby_report: None,
        transfer: None,
        last_transfer: None,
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
            self.transfer = None;
            self.last_transfer = None;
            self.failed_transfers = None;
            self.failed_orders = None;
        }
        if situation.is_deleted {
            return self.delete_copies(situation).await.map(|()| IDLE_PERIOD);
        }
        self.delete_stranded_pods(situation).await;
        let cause = self.reason_to_move(situation);
        // `is_leaving` makes a drain of the node wait for the volume to move. It is not set if the
        // volume has nowhere to go.
        let is_leaving = cause.is_some()
            && (situation.standby_can_take_pods() || situation.record.copy_problem.is_none());
        let reports = self.send_orders(situation, is_leaving).await;
        if let Some(lost_ms) = failover::loss_if_promoted(situation, &reports) {
            return self.switch(situation, SwitchCause::Failure, lost_ms).await;
        }
        let mut next = situation.record.clone();
        if let Ok(owner) = &reports.owner {
            next.is_moving = cause.is_some()
                && situation.standby_can_take_pods()
                && !situation.has_active_pods
                && !owner.is_in_use;
            let is_copied = reports.healthy_standby().is_some_and(|standby| {
                standby.newest().is_some() && standby.newest() == owner.newest()
            });
            if let Some(cause) = cause
                && next.is_moving
                && owner.is_sealed
                && is_copied
            {
                return self.switch(situation, cause, 0).await;
            }
        }
        failover::update_fencing(situation, &reports, &mut next);
        // If the fencing state has changed, skip the maintenance of the standby, which can take
        // several calls. Turning fencing off is urgent, so the change must be stored at once.
        if next.fencing == situation.record.fencing {
            self.maintain_standby(situation, &reports, &mut next).await;
        }
        if self.store(situation, next).await? {
            return Ok(Duration::ZERO);
        }
        let both_respond = reports.owner.is_ok() && reports.healthy_standby().is_some();
        Ok(if is_leaving && reports.owner.is_ok() && !situation.has_active_pods {
            MOVE_PERIOD
        } else if situation.record.fencing == Fencing::Off || both_respond {
            IDLE_PERIOD
        } else {
            ALERT_PERIOD
        })
    }

    fn reason_to_move(&self, situation: &Situation) -> Option<SwitchCause> {
        let may_return = |last: &Switch| {
            last.cause == SwitchCause::Drain
                && last.unix_ms + RETURN_DELAY_MS < self.cluster.unix_ms()
        };
        if situation.is_pinned {
            None
        } else if situation.owner.is_cordoned {
            Some(SwitchCause::Drain)
        } else {
            let is_stuck = situation.has_unschedulable_pods && situation.standby_can_take_pods();
            (is_stuck && situation.record.last_switch.as_ref().is_some_and(may_return))
                .then_some(SwitchCause::Unschedulable)
        }
    }

    async fn send_orders(&mut self, situation: &Situation, is_leaving: bool) -> Reports {
        let send = |copy, role| {
            let claim = situation.claim.clone();
            let max_age_s = situation.policy.max_age_s;
            let order = Order {
                revision: situation.revision,
                claim,
                size_bytes: situation.size_bytes,
                max_age_s,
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
        let standby = Role::Standby {
            lease_address: if situation.policy.is_automatic {
                situation.lease_address
            } else {
                None
            },
            revoke: known.is_some_and(|it| failover::may_promote(situation, it)),
        };
        let standby = OptionFuture::from(record.standby.as_ref().map(|copy| send(copy, standby)));
        let (owner, standby) = tokio::join!(send(&record.owner, owner), standby);
        if let Some(Ok(report)) = &standby {
            self.standby_report = Some(report.clone());
        }
        Reports { owner, standby }
    }

    /// Stores the next record, and returns whether it was written. A change that only rewords a
    /// problem is written at most once per `PROBLEM_PERIOD`.
    async fn store(&mut self, situation: &Situation, next: Record) -> Result<bool> {
        let without_texts = |record: &Record| Record {
            copy_problem: record.copy_problem.as_ref().map(|_| String::new()),
            promotion_problem: record.promotion_problem.as_ref().map(|_| String::new()),
            ..record.clone()
        };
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
    async fn switch(
        &self,
        situation: &Situation,
        cause: SwitchCause,
        lost_ms: u64,
    ) -> Result<Duration> {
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
        let lost_s = lost_ms.div_ceil(1000);
        let (reason, message) = if has_failed {
            (
                EventReason::StandbyPromoted,
                format!(
                    "Promoted the standby on {to}, because {from} is down. The promoted copy \
                     lacks up to {lost_s} s of writes, which remain in {old}."
                ),
            )
        } else {
            (EventReason::VolumeMoved, format!("Moved the volume from {from} to {to}."))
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
            if let Err(error) = in_time(self.cluster.delete_pod(pod, is_forced)).await {
                tracing::warn!(
                    claim = situation.claim,
                    pod = pod.name,
                    "failed to delete a pod: {error:#}"
                );
            }
        }
    }
}
