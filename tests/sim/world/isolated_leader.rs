//! An asymmetric partition: the leader can send but receives nothing, while a client keeps writing
//! to it.

use std::sync::Arc;
use std::time::Duration;

use kontiki_base::resources::ResourceId;
use kontiki_state::{Key, OpResult, Proposal};
use tokio::time::Instant;

use super::{Id, World, spawn};
use crate::client::{ProposeResult, create, propose};
use crate::machine::RESOURCE;

/// The pause between two writes.
const PAUSE: Duration = Duration::from_millis(10);

impl World {
    /// Returns the simulated time until a new leader acknowledges a write.
    pub async fn isolate_leader(seed: u64) -> Duration {
        let world = Self::bootstrap(seed, None).await;
        let isolated = world.leader().unwrap();
        let others = world.replicas().into_iter().filter(|id| *id != isolated);
        *world.cut.lock() = others.map(|other| (other, isolated)).collect();
        let start_time = Instant::now();
        for n in 0.. {
            // Its entries still reach the followers, like its heartbeats.
            let writing = write(world.clone(), isolated, format!("deaf-{n}"));
            spawn(async move {
                let _ = writing.await;
            });
            if let Some(leader) = world.another_leader(isolated)
                && write(world.clone(), leader, format!("after-{n}")).await
            {
                break;
            }
            tokio::time::sleep(PAUSE).await;
        }
        let elapsed = start_time.elapsed();
        world.heal().await;
        world.await_agreement().await;
        elapsed
    }

    /// A replica other than `first` that considers itself the leader.
    pub fn another_leader(&self, first: Id) -> Option<Id> {
        let leads = |id: &Id| {
            let running = self.running(*id);
            running.is_some_and(|it| it.consensus.leadership().borrow().is_leader)
        };
        let mut others = self.replicas().into_iter().filter(|id| *id != first);
        others.find(leads)
    }
}

/// Whether a write is acknowledged.
pub(super) async fn write(world: Arc<World>, replica: Id, unique: String) -> bool {
    let key = Key::new(ResourceId::new(RESOURCE), "default", unique.as_str());
    let proposal = Proposal::batch(vec![create(key, &unique)]);
    match propose(&world, replica, proposal).await {
        ProposeResult::Applied(results) => results.iter().all(OpResult::is_done),
        ProposeResult::NotProposed | ProposeResult::Unknown => false,
    }
}
