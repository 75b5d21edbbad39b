//! A story of its own: the leader reaches the others and hears none of them, while somebody goes on writing at it.

use std::sync::Arc;
use std::time::Duration;

use kontiki_state::{Key, OpResult, Proposal};
use tokio::time::Instant;

use super::{Id, World, spawn};
use crate::client::{Answer, create, propose};
use crate::machine::RESOURCE;

/// Between two writes.
const PAUSE: Duration = Duration::from_millis(10);

impl World {
    /// How long it takes until a write is acknowledged again, in simulated time.
    pub async fn deafen_the_leader(seed: u64) -> Duration {
        let world = Self::begin(seed, None).await;
        let deaf = world.leader().unwrap();
        let others = world.replicas().into_iter().filter(|id| *id != deaf);
        *world.cut.lock() = others.map(|other| (other, deaf)).collect();
        let begun = Instant::now();
        for n in 0.. {
            // Its entries reach the others as its heartbeats do.
            let writing = write(world.clone(), deaf, format!("deaf-{n}"));
            spawn(async move {
                let _ = writing.await;
            });
            if let Some(leader) = world.another_leader(deaf)
                && write(world.clone(), leader, format!("after-{n}")).await
            {
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
        let took = begun.elapsed();
        world.repair().await;
        world.agree().await;
        took
    }

    /// A replica that leads, as it says itself, though the first one may not know.
    fn another_leader(&self, first: Id) -> Option<Id> {
        let leads = |id: &Id| {
            let running = self.running(*id);
            running.is_some_and(|it| it.consensus.leadership().borrow().is_leader)
        };
        let mut others = self.replicas().into_iter().filter(|id| *id != first);
        others.find(leads)
    }
}

/// Whether a write is acknowledged.
async fn write(world: Arc<World>, replica: Id, unique: String) -> bool {
    let key = Key::new(RESOURCE, "default", unique.as_str());
    let proposal = Proposal::batch(vec![create(key, &unique)]);
    match propose(&world, replica, proposal).await {
        Answer::Results(results) => results.iter().all(OpResult::is_done),
        Answer::NotProposed | Answer::Nothing => false,
    }
}
