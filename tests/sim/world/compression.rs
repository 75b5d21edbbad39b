//! A cluster that moves to the data format with compressed entries, and then has to survive the
//! usual faults.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use kontiki_base::resources::ResourceId;
use kontiki_state::{Key, format};
use tokio::time::{Instant, sleep};

use super::{FAULT_PERIOD, World, spawn_with_signal};
use crate::client;
use crate::machine::RESOURCE;

/// The pause between two writes, and between two attempts to raise the format.
const PAUSE: Duration = Duration::from_millis(20);
const RAISE_ATTEMPTS: usize = 100;

impl World {
    /// Checks that entries are compressed once the format allows it and no sooner, and that all
    /// invariants hold with them.
    pub async fn compress_entries(seed: u64) {
        let world = Self::bootstrap(seed, None).await;
        world.write_several("before").await;
        world.await_agreement().await;
        assert_eq!(world.history().compressed, 0);

        world.raise_format().await;
        world.write_several("after").await;
        world.await_agreement().await;
        assert!(world.history().compressed > 0);

        *world.faults_enabled.lock() = true;
        let stop = Instant::now() + FAULT_PERIOD;
        let writer = spawn_with_signal(world.clone().keep_writing(stop).boxed());
        world.run_faults(stop, vec![writer]).await;
        world.finish().await;
    }

    async fn raise_format(&self) {
        for id in self.replicas() {
            self.running(id).unwrap().consensus.offer_newest_format();
        }
        for _ in 0..RAISE_ATTEMPTS {
            let leader = self.running(self.leader().unwrap()).unwrap().consensus;
            if leader.raise_format().await == Ok(format::NEWEST) {
                return;
            }
            sleep(PAUSE).await;
        }
        panic!("the replicas do not agree on the newest format");
    }

    async fn keep_writing(self: Arc<Self>, until: Instant) {
        let mut n = 0;
        while Instant::now() < until {
            n += 1;
            self.write_large(&n.to_string()).await;
            sleep(PAUSE).await;
        }
    }

    /// A single write is not enough, because a client may abandon it before it reaches the log.
    async fn write_several(&self, prefix: &str) {
        for n in 0..4 {
            self.write_large(&format!("{prefix}-{n}")).await;
        }
    }

    /// Creates an object that is worth compressing.
    async fn write_large(&self, name: &str) {
        let key = Key::new(ResourceId::new(RESOURCE), "default", name);
        let content = format!("{name}-{}", "x".repeat(500));
        client::write(self, self.any_replica(), key, content).await;
    }
}
