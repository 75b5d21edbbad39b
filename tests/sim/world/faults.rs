//! What goes wrong: crashes around durable writes, lost, late and doubled messages, partitions, replicas that stand still.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::{Id, World, spawn};
use crate::invariants::convergence;
use crate::life::{Life, Running};

const HOUR_MS: u64 = 3_600_000;
/// How long an operator waits for a transfer of leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// The fate of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    Arrived,
    /// Its connection broke, or the process at either end has ended.
    Dropped,
    /// A partition is in its way.
    Blocked,
}

/// How often something goes wrong.
#[derive(Debug, Clone, Copy)]
pub struct Weather {
    /// One persist point in so many is a crash.
    crash_one_in: u64,
    /// One vote in so many is given just before a crash: two leaders of a term need such moments.
    vote_crash_one_in: u64,
    drop_one_in: u64,
    duplicate_one_in: u64,
    /// Longest time between two larger faults.
    lull_ms: u64,
}

impl Weather {
    /// Work goes on for a while between faults.
    pub const FAIR: Self = Self {
        crash_one_in: 250,
        vote_crash_one_in: 50,
        drop_one_in: 30,
        duplicate_one_in: 20,
        lull_ms: 1500,
    };
    /// Hardly anything is done twice in the same way.
    pub const ROUGH: Self = Self {
        crash_one_in: 100,
        vote_crash_one_in: 5,
        drop_one_in: 15,
        duplicate_one_in: 10,
        lull_ms: 500,
    };
}

impl World {
    /// Waits while a replica stands still.
    pub async fn stalled(&self, id: Id) {
        let until = self.stalls.lock().get(&id).copied();
        if let Some(until) = until {
            tokio::time::sleep_until(until).await;
        }
    }

    /// Whether a fault that comes one time in `n` comes now.
    pub fn one_in(&self, n: u64) -> bool {
        *self.faulty.lock() && self.below(n) == 0
    }

    /// Ends a life: nothing that is not durable is left, and nothing of it reaches anybody.
    pub fn crash(&self, id: Id) {
        let running = {
            let mut seats = self.seats.lock();
            let seat = seats.get_mut(&id).unwrap();
            seat.life += 1;
            seat.ended.cancel();
            // Otherwise the whole machine is gone, and the others only notice its silence.
            seat.refuses_connections = self.below(2) == 0;
            seat.running.take()
        };
        let Some(running) = running else { return };
        self.outcome.lock().crashes += 1;
        // Its disk and network are dead already. This only ends its tasks, which would cost time.
        spawn(async move { running.consensus.shutdown().await });
        for other in self.replicas() {
            if self.refuses_connections(id, other)
                && let Some(other) = self.running(other)
            {
                other.consensus.inbound().disconnected(id);
            }
        }
    }

    /// Whether `observer` can tell that the process of a replica has ended.
    pub fn refuses_connections(&self, id: Id, observer: Id) -> bool {
        let is_reachable = !self.is_cut(observer, id) && !self.is_cut(id, observer);
        is_reachable && self.seats.lock()[&id].refuses_connections
    }

    /// Whether the life of a replica ends here; true also when it ended before.
    pub fn crash_point(&self, life: &Life, is_vote: bool) -> bool {
        if life.is_over() {
            return true;
        }
        let one_in = if is_vote {
            self.weather.vote_crash_one_in
        } else {
            self.weather.crash_one_in
        };
        if !self.is_running(life.id) || !self.one_in(one_in) {
            return false;
        }
        self.crash(life.id);
        true
    }

    /// Takes as long as a message from one life to another does, and decides whether it arrives.
    pub async fn deliver(&self, from: &Life, to: &Life) -> Delivery {
        self.stalled(from.id).await;
        // What was sent arrives, even if its sender has died meanwhile.
        if from.is_over() {
            return Delivery::Dropped;
        }
        self.stalled(to.id).await;
        let delay = self.below(8) + if self.one_in(25) { self.below(150) } else { 0 };
        tokio::time::sleep(Duration::from_millis(delay)).await;
        if self.is_cut(from.id, to.id) {
            Delivery::Blocked
        } else if to.is_over() {
            Delivery::Dropped
        } else if self.one_in(self.weather.drop_one_in) {
            self.outcome.lock().dropped += 1;
            Delivery::Dropped
        } else {
            Delivery::Arrived
        }
    }

    /// Whether a message arrives twice.
    pub fn duplicates(&self) -> bool {
        let twice = self.one_in(self.weather.duplicate_one_in);
        if twice {
            self.outcome.lock().duplicated += 1;
        }
        twice
    }

    pub(super) async fn make_faults(self: Arc<Self>, until: Instant) {
        while Instant::now() < until {
            let lull_ms = 200 + self.below(self.weather.lull_ms);
            tokio::time::sleep(Duration::from_millis(lull_ms)).await;
            match self.below(11) {
                0 => self.crash(self.any_replica()),
                1 | 2 => {
                    *self.cut.lock() = self.partition();
                    self.outcome.lock().partitions += 1;
                }
                3 => self.cut.lock().clear(),
                4 => self.stall(),
                5 => self.slow_the_disks(),
                6 => self.fill_disks(),
                7 => self.set_a_clock(),
                8 => self.stop_a_replica().await,
                9 => self.transfer_leadership(),
                // The power is gone.
                _ => self.replicas().into_iter().for_each(|id| self.crash(id)),
            }
            self.restart_the_dead().await;
        }
    }

    /// The leader stands still, or all the others do: then it leads on, and what it proposes takes effect much later.
    fn stall(&self) {
        let until = Instant::now() + Duration::from_millis(self.below(2500));
        let leader = self.leader().unwrap_or_else(|| self.any_replica());
        let others = self.below(2) == 0;
        let replicas = self.replicas().into_iter();
        let still = replicas.filter(|id| (*id != leader) == others);
        self.stalls.lock().extend(still.map(|id| (id, until)));
        self.outcome.lock().stalls += 1;
    }

    /// A replica is asked to stop. If it leads, it hands over first.
    async fn stop_a_replica(&self) {
        let Some(Running {
            life, consensus, ..
        }) = self.running(self.any_replica())
        else {
            return;
        };
        if life.until_over(consensus.shutdown()).await.is_some() {
            self.crash(life.id);
            self.outcome.lock().stops += 1;
        }
    }

    /// Somebody asks any replica to make any replica the leader.
    fn transfer_leadership(self: &Arc<Self>) {
        let (asked, to) = (self.running(self.any_replica()), self.any_replica());
        let (world, Some(asked)) = (self.clone(), asked) else {
            return;
        };
        spawn(async move {
            let transfer = asked.consensus.transfer_leader(Some(to));
            if let Ok(Ok(_)) = tokio::time::timeout(TRANSFER_TIMEOUT, transfer).await {
                world.outcome.lock().transfers += 1;
            }
        });
    }

    /// The leader dies, and the next one's clock is set forward as soon as it leads.
    pub async fn replace_the_leader(self: &Arc<Self>) {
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
        self.outcome.lock().clock_jumps += 1;
        self.restart_the_dead().await;
    }

    /// Somebody sets a wall clock, by up to an hour.
    fn set_a_clock(&self) {
        // Eviction looks at times that are stored, which a wrong clock may have written.
        if self.loses_a_node {
            return;
        }
        let by_ms = self.below(2 * HOUR_MS) as i64 - HOUR_MS as i64;
        let whose = self.any_replica();
        self.clocks.lock().insert(whose, by_ms);
        self.outcome.lock().clock_jumps += 1;
    }

    /// How far the wall clock of a replica is from the right time, in milliseconds.
    pub fn clock_error(&self, whose: u64) -> i64 {
        // They never agreed to begin with.
        let apart = whose as i64 % 4 * 20_000;
        apart + self.clocks.lock().get(&whose).copied().unwrap_or(0)
    }

    /// Whether nothing passes from one replica to another.
    pub fn is_cut(&self, from: Id, to: Id) -> bool {
        self.cut.lock().contains(&(from, to))
    }

    /// A partition: one replica alone, in both directions or one; or two that reach each other only through the others.
    fn partition(&self) -> BTreeSet<(Id, Id)> {
        let (one, replicas) = (self.any_replica(), self.replicas());
        let others = replicas.iter().copied().filter(|id| *id != one);
        match self.below(4) {
            0 => others.map(|other| (one, other)).collect(),
            1 => others.map(|other| (other, one)).collect(),
            2 => {
                let next = replicas.iter().position(|id| *id == one).unwrap() + 1;
                let other = replicas[next % replicas.len()];
                [(one, other), (other, one)].into()
            }
            _ => others
                .flat_map(|other| [(one, other), (other, one)])
                .collect(),
        }
    }

    async fn restart_the_dead(self: &Arc<Self>) {
        for id in self.replicas() {
            if !self.is_running(id) {
                tokio::time::sleep(Duration::from_millis(self.below(300))).await;
                self.start(id).await;
            }
        }
    }

    /// Ends all faults.
    pub(super) async fn repair(self: &Arc<Self>) {
        *self.faulty.lock() = false;
        self.cut.lock().clear();
        self.stalls.lock().clear();
        *self.slow_until.lock() = None;
        self.full.lock().clear();
        self.restart_the_dead().await;
    }

    /// Waits until all replicas follow one leader and have applied the same index.
    pub(super) async fn agree(&self) {
        let agreed = || {
            let applied = |id| self.running(id)?.applied_index();
            let applied: BTreeSet<_> = self.replicas().into_iter().map(applied).collect();
            applied.len() == 1 && !applied.contains(&None) && self.leader().is_some()
        };
        let status = |id| Some(self.running(id)?.consensus.status());
        let explain = || {
            let statuses = self.replicas().into_iter().map(status);
            format!("{:#?}", statuses.collect::<Vec<_>>())
        };
        convergence::until("replicas do not agree", agreed, explain).await;
    }
}
