//! Fault injection: crashes around durable writes; lost, delayed and duplicated messages;
//! partitions, stalls and clock jumps.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Id, World, spawn};
use crate::invariants::convergence;
use crate::process::Process;

const HOUR_MS: u64 = 3_600_000;
/// How long an operator waits for a transfer of leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    Arrived,
    /// Its connection broke, or the process at either end has ended.
    Dropped,
    /// A partition blocks it.
    Blocked,
}

#[derive(Debug, Clone, Copy)]
pub struct FaultRates {
    /// The process crashes at one in this many crash points.
    crash_one_in: u64,
    /// The same around writes of votes. Such crashes are what could lead to two leaders in one
    /// term.
    vote_crash_one_in: u64,
    drop_one_in: u64,
    duplicate_one_in: u64,
    /// The longest time between two major faults.
    max_gap_ms: u64,
}

impl FaultRates {
    /// The cluster makes progress between faults.
    pub const MILD: Self = Self {
        crash_one_in: 250,
        vote_crash_one_in: 50,
        drop_one_in: 30,
        duplicate_one_in: 20,
        max_gap_ms: 1500,
    };
    /// Faults follow each other closely.
    pub const HARSH: Self = Self {
        crash_one_in: 100,
        vote_crash_one_in: 5,
        drop_one_in: 15,
        duplicate_one_in: 10,
        max_gap_ms: 500,
    };
}

impl World {
    /// Waits while a replica is stalled.
    pub async fn stalled(&self, id: Id) {
        let until = self.stalls.lock().get(&id).copied();
        if let Some(until) = until {
            tokio::time::sleep_until(until).await;
        }
    }

    /// True with probability `1/n`, but only while faults are enabled.
    pub fn one_in(&self, n: u64) -> bool {
        *self.faults_enabled.lock() && self.below(n) == 0
    }

    /// Kills a replica's process. Whatever is not durable is lost, and it sends nothing more.
    pub fn crash(&self, id: Id) {
        let running = {
            let mut slots = self.slots.lock();
            let slot = slots.get_mut(&id).unwrap();
            slot.generation += 1;
            slot.ended.cancel();
            // Otherwise the whole machine is gone, and the others only notice its silence.
            slot.refuses_connections = self.below(2) == 0;
            slot.running.take()
        };
        let Some(running) = running else { return };
        self.stats.lock().crashes += 1;
        // Its disk and network are dead already. This only ends its tasks, which would cost time.
        spawn(async move { running.consensus.shutdown().await });
        self.close_connections(id);
    }

    /// Cuts a replica off by a firewall that rejects connections. The others conclude that its
    /// process has exited, so they replace a leader long before its lease ends.
    pub(super) fn reject_connections(&self, id: Id) {
        let others = self.replicas().into_iter().filter(|other| *other != id);
        *self.cut.lock() = others.flat_map(|it| [(id, it), (it, id)]).collect();
        *self.rejecting.lock() = Some(id);
        self.stats.lock().firewalls += 1;
        self.close_connections(id);
    }

    fn close_connections(&self, id: Id) {
        for other in self.replicas() {
            if self.refuses_connections(id, other)
                && let Some(other) = self.running(other)
            {
                other.consensus.inbound().disconnected(id);
            }
        }
    }

    /// Whether it looks to `observer` as if the process of a replica has ended.
    pub fn refuses_connections(&self, id: Id, observer: Id) -> bool {
        let is_reachable = !self.is_cut(observer, id) && !self.is_cut(id, observer);
        let is_rejected = *self.rejecting.lock() == Some(id) && self.is_cut(observer, id);
        is_rejected || (is_reachable && self.slots.lock()[&id].refuses_connections)
    }

    /// Waits while a follower's responses to entries are held back.
    pub async fn wait_while_responses_are_held(&self, follower: Id, leader: Id) {
        while self.held_responses.lock().contains(&(follower, leader)) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// May crash the process. Returns whether it has ended, now or earlier.
    pub fn crash_point(&self, process: &Process, is_vote: bool) -> bool {
        if process.has_ended() {
            return true;
        }
        let one_in = if is_vote { self.rates.vote_crash_one_in } else { self.rates.crash_one_in };
        if !self.is_running(process.id) || !self.one_in(one_in) {
            return false;
        }
        self.crash(process.id);
        true
    }

    /// Delays a message between two processes, and decides whether it arrives.
    pub async fn deliver(&self, from: &Process, to: &Process) -> Delivery {
        self.stalled(from.id).await;
        // Only checked here: a message in flight arrives even if its sender crashes.
        if from.has_ended() {
            return Delivery::Dropped;
        }
        self.stalled(to.id).await;
        let delay = self.below(8) + if self.one_in(25) { self.below(150) } else { 0 };
        let one_way = self.latency.lock().round_trip / 2;
        tokio::time::sleep(one_way + Duration::from_millis(delay)).await;
        if self.is_cut(from.id, to.id) {
            Delivery::Blocked
        } else if to.has_ended() {
            Delivery::Dropped
        } else if self.one_in(self.rates.drop_one_in) {
            self.stats.lock().dropped += 1;
            Delivery::Dropped
        } else {
            Delivery::Arrived
        }
    }

    /// Whether a message arrives twice.
    pub fn duplicates(&self) -> bool {
        let twice = self.one_in(self.rates.duplicate_one_in);
        self.stats.lock().duplicated += u64::from(twice);
        twice
    }

    pub(super) async fn inject_faults(self: Arc<Self>, until: Instant) {
        while Instant::now() < until {
            let max_gap_ms = 200 + self.below(self.rates.max_gap_ms);
            tokio::time::sleep(Duration::from_millis(max_gap_ms)).await;
            match self.below(12) {
                0 => self.crash(self.any_replica()),
                1 | 2 => {
                    *self.cut.lock() = self.partition();
                    *self.rejecting.lock() = None;
                    self.stats.lock().partitions += 1;
                }
                3 => self.cut.lock().clear(),
                4 => self.stall(),
                5 => self.slow_down_disks(),
                6 => self.fill_disks(),
                7 => self.jump_clock(),
                8 => self.stop_replica().await,
                9 => self.transfer_leadership(),
                10 => self.reject_connections(self.leader().unwrap_or_else(|| self.any_replica())),
                // A power failure.
                _ => self.replicas().into_iter().for_each(|id| self.crash(id)),
            }
            self.restart_crashed().await;
        }
    }

    /// Stalls the leader, or all followers. In that case the leader's proposals take effect much
    /// later.
    fn stall(&self) {
        let until = Instant::now() + Duration::from_millis(self.below(2500));
        let leader = self.leader().unwrap_or_else(|| self.any_replica());
        let others = self.below(2) == 0;
        let replicas = self.replicas().into_iter();
        let stalled = replicas.filter(|id| (*id != leader) == others);
        self.stalls.lock().extend(stalled.map(|id| (id, until)));
        self.stats.lock().stalls += 1;
    }

    /// Shuts a random replica down gracefully. A leader transfers its leadership first.
    async fn stop_replica(&self) {
        let Some(replica) = self.running(self.any_replica()) else {
            return;
        };
        let shutdown = replica.consensus.shutdown();
        if replica.process.unless_ended(shutdown).await.is_some() {
            self.crash(replica.process.id);
            self.stats.lock().stops += 1;
        }
    }

    /// Asks a random replica to transfer leadership to a random replica.
    fn transfer_leadership(self: &Arc<Self>) {
        let replica = self.running(self.any_replica());
        let to = self.any_replica();
        let (world, Some(replica)) = (self.clone(), replica) else {
            return;
        };
        spawn(async move {
            let transfer = replica.consensus.transfer_leader(Some(to));
            if let Ok(Ok(_)) = tokio::time::timeout(TRANSFER_TIMEOUT, transfer).await {
                world.stats.lock().transfers += 1;
            }
        });
    }

    /// Crashes the leader, and sets its successor's clock forward soon after the election.
    pub async fn replace_leader(self: &Arc<Self>) {
        let first = self.leader().unwrap_or_else(|| self.any_replica());
        self.crash(first);
        let leader = loop {
            tokio::time::sleep(Duration::from_millis(10)).await;
            if let Some(leader) = self.leader().filter(|leader| *leader != first) {
                break leader;
            }
        };
        tokio::time::sleep(Duration::from_millis(self.below(1000))).await;
        self.clocks.lock().insert(leader, HOUR_MS as i64);
        self.stats.lock().clock_jumps += 1;
        self.restart_crashed().await;
    }

    /// Makes a random replica's wall clock jump by up to an hour.
    fn jump_clock(&self) {
        // Eviction depends on stored times, which a wrong clock would distort.
        if self.loses_node {
            return;
        }
        let offset_ms = self.below(2 * HOUR_MS) as i64 - HOUR_MS as i64;
        let machine_id = self.any_replica();
        self.clocks.lock().insert(machine_id, offset_ms);
        self.stats.lock().clock_jumps += 1;
    }

    /// The offset of a machine's wall clock from the true time, in milliseconds.
    pub fn clock_offset_ms(&self, machine_id: u64) -> i64 {
        // Clocks are skewed even without a jump.
        let skew_ms = machine_id as i64 % 4 * 20_000;
        skew_ms + self.clocks.lock().get(&machine_id).copied().unwrap_or(0)
    }

    pub fn is_cut(&self, from: Id, to: Id) -> bool {
        self.cut.lock().contains(&(from, to))
    }

    /// A random partition: one replica is isolated in one or both directions, or the link between
    /// two replicas is cut.
    fn partition(&self) -> BTreeSet<(Id, Id)> {
        let one = self.any_replica();
        let replicas = self.replicas();
        let others = replicas.iter().copied().filter(|id| *id != one);
        match self.below(4) {
            0 => others.map(|other| (one, other)).collect(),
            1 => others.map(|other| (other, one)).collect(),
            2 => {
                let next = replicas.iter().position(|id| *id == one).unwrap() + 1;
                let other = replicas[next % replicas.len()];
                [(one, other), (other, one)].into()
            }
            _ => others.flat_map(|other| [(one, other), (other, one)]).collect(),
        }
    }

    async fn restart_crashed(self: &Arc<Self>) {
        for id in self.replicas() {
            if !self.is_running(id) {
                tokio::time::sleep(Duration::from_millis(self.below(300))).await;
                self.start(id).await;
            }
        }
    }

    /// Ends all faults.
    pub(super) async fn heal(self: &Arc<Self>) {
        *self.faults_enabled.lock() = false;
        self.cut.lock().clear();
        self.stalls.lock().clear();
        *self.slow_until.lock() = None;
        self.full.lock().clear();
        self.restart_crashed().await;
    }

    /// Waits until all replicas follow one leader and have applied the same index, and until each
    /// could bring a follower up to date, which requires that there is no gap between its snapshot
    /// and its log.
    pub(super) async fn await_agreement(&self) {
        let status = |id| Some(self.running(id)?.consensus.status());
        let has_no_gap = |id| status(id).is_some_and(|it| it.purged_index <= it.snapshot_index);
        let agreed = || {
            let applied = |id| self.running(id)?.applied_index();
            let applied: BTreeSet<_> = self.replicas().into_iter().map(applied).collect();
            applied.len() == 1
                && !applied.contains(&None)
                && self.leader().is_some()
                && self.replicas().into_iter().all(has_no_gap)
        };
        let explain = || {
            let statuses = self.replicas().into_iter().map(status);
            format!("{:#?}", statuses.collect::<Vec<_>>())
        };
        convergence::until("replicas do not agree", agreed, explain).await;
    }
}
