//! A disk that forgets what was not synced, and may crash around every sync. It stands in for `kontiki-storage`, and promises
//! no more than that does.

mod log;
mod snapshot;
mod state;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kontiki_consensus::disk::{Disk, Host, LogStorage as _, StateStorage};
use kontiki_storage::Error;
use log::{Log, Records};
use parking_lot::Mutex;
use state::{Image, StoredState};

use crate::bug::Bug;
use crate::invariants::votes;
use crate::life::Life;
use crate::world::spawn;

/// What survives a crash.
#[derive(Default)]
pub struct Durable {
    log: Records,
    state: Image,
    /// Complete snapshots that were not deleted, by a number that is never used twice.
    snapshots: BTreeMap<u64, Image>,
    n_snapshots: u64,
}

/// Opens a disk after a crash or at the first start. Also returns its state, for the simulation to look at.
pub fn open(life: &Life, durable: Arc<Mutex<Durable>>) -> (Disk, Arc<dyn StateStorage>) {
    let world = &life.world;
    if life.number > 1 {
        let mut durable = durable.lock();
        durable.log.recover(world);
        if world.has(Bug::WipedReplicaReturns) && world.below(6) == 0 {
            *durable = Durable::default();
        }
    }
    let log = Arc::new(Log::open(life, &durable));
    let term = log.vote().map_or(0, |vote| vote.term);
    world
        .history
        .look(|seen| votes::recovered(seen, life.id, term));
    let newest = snapshot::newest(life, &durable);
    let state = Arc::new(StoredState::open(life, durable, log.clone()));
    let (host, store) = (Arc::new(life.clone()), state.store.clone());
    (Disk::new(log, state.clone(), host, store, newest), state)
}

impl Life {
    /// Waits as long as a sync takes.
    async fn wait_for_disk(&self) {
        self.world.stalled(self.id).await;
        tokio::time::sleep(self.world.disk_time()).await;
    }
}

impl Host for Life {
    fn run_blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        let life = self.clone();
        let working = spawn(async move {
            life.wait_for_disk().await;
            if !life.world.crash_point(&life, false) {
                work();
                life.world.crash_point(&life, false);
            }
        });
        working.map(drop).boxed()
    }

    fn free_bytes(&self) -> Result<u64, Error> {
        Ok(self.world.free_bytes(self.id))
    }

    /// A failed write ends a life directly, so Raft has no reason to fail while its life lasts.
    fn abort(&self, reason: &str) {
        if !self.is_over() {
            // The caller is a task of the product, whose panic would end the whole test.
            let failure = format!("Raft failed on replica {}: {reason}", self.id);
            spawn(async move { panic!("{failure}") });
        }
    }
}
