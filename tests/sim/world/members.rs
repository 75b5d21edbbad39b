//! An operator who replaces replicas while everything else goes wrong: a new one joins and gets a vote, then an old one leaves.

use std::sync::Arc;
use std::time::Duration;

use kontiki_consensus::{Consensus, MembershipError};
use tokio::time::Instant;

use super::{Id, World};
use crate::life::member;

/// One run in so many has an operator.
const OPERATED_ONE_IN: u64 = 3;
/// Longest wait for one attempt.
const TIMEOUT: Duration = Duration::from_millis(1500);

#[derive(Clone, Copy)]
enum Change {
    Add(Id),
    Promote(Id),
    Remove(Id),
}

impl Change {
    async fn ask(self, consensus: &Consensus) -> Result<(), MembershipError> {
        match self {
            Change::Add(id) => consensus.add_learner(member(id)).await,
            Change::Promote(id) => consensus.promote(id).await,
            Change::Remove(id) => consensus.remove(id).await,
        }
    }
}

impl World {
    /// Goes on until what was begun is done, which may need a cluster without faults.
    pub(super) async fn replace_replicas(self: Arc<Self>, until: Instant) {
        if self.below(OPERATED_ONE_IN) > 0 {
            return;
        }
        let known = self.replicas();
        for new in self.seats() {
            if known.contains(&new) {
                continue;
            }
            tokio::time::sleep(Duration::from_millis(self.below(3000))).await;
            if Instant::now() > until {
                return;
            }
            self.start(new).await;
            self.take_seat(new, true);
            self.change(Change::Add(new)).await;
            self.change(Change::Promote(new)).await;
            let old = known[self.below(known.len() as u64) as usize];
            if self.replicas().contains(&old) {
                self.change(Change::Remove(old)).await;
                self.take_seat(old, false);
                self.crash(old);
                self.outcome.lock().replaced += 1;
            }
        }
    }

    fn take_seat(&self, id: Id, is_taken: bool) {
        self.seats.lock().get_mut(&id).unwrap().is_taken = is_taken;
    }

    /// Asks any replica, until one says that it is done. A change may be abandoned half-way, or made twice.
    async fn change(&self, change: Change) {
        loop {
            tokio::time::sleep(Duration::from_millis(50 + self.below(100))).await;
            let Some(asked) = self.running(self.any_replica()) else {
                continue;
            };
            let changing = asked.life.until_over(change.ask(&asked.consensus));
            if let Ok(Some(Ok(()))) = tokio::time::timeout(TIMEOUT, changing).await {
                return;
            }
        }
    }
}
