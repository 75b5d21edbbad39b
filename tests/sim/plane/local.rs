//! One life of a replica as the product's parts see it that run there: its store, the way into the log, the other replicas.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, pending};
use kontiki_consensus::Consensus;
use kontiki_dispatcher::Dispatcher;
use kontiki_replication::{
    CallError, CallHandler, CallStream, Lane, Leadership, Member, Peers, ProposeError, ReadError,
    ReplicatedStore,
};
use kontiki_state::{OpResult, Proposal, Revision, Store};
use tokio::sync::watch;

use crate::bug::Bug;
use crate::client::commit;
use crate::life::Running;
use crate::world::{Id, World, spawn};

/// One proposal in so many has no answer in time.
const UNHEARD_ONE_IN: u64 = 8;
/// Longest delay of such a proposal.
const UNHEARD_DELAY_MS: u64 = 300;
/// How often the simulation looks whether a replica has started, or whether the run is over.
pub const LOOK: Duration = Duration::from_millis(50);

/// What nodes find at a replica; of its last life, until the next one begins.
pub struct Front {
    life: u64,
    pub dispatcher: Arc<Dispatcher>,
}

/// The `Consensus` of one life, with answers that get lost and with the known bugs of its callers. Cloning is cheap.
#[derive(Clone)]
pub struct Local(Running);

impl Local {
    /// The present life of a replica, if it has one.
    pub fn of(world: &World, id: Id) -> Option<Self> {
        world.running(id).map(Self)
    }

    pub fn consensus(&self) -> &Consensus {
        &self.0.consensus
    }

    fn world(&self) -> &World {
        &self.0.life.world
    }

    /// Lets nodes reach what runs here.
    pub fn open(&self, dispatcher: Arc<Dispatcher>) {
        let life = &self.0.life;
        let front = Front {
            life: life.number,
            dispatcher,
        };
        self.world().fronts.lock().insert(life.id, front);
    }

    /// Waits until this life or the simulation is over.
    pub async fn until_over(&self) {
        let simulation = async {
            while !self.world().is_over() {
                tokio::time::sleep(LOOK).await;
            }
        };
        self.0.life.until_over(simulation).await;
    }

    /// Never returns once this life or the simulation is over.
    async fn commit(self, proposal: Proposal, lane: Lane) -> Result<Vec<OpResult>, ProposeError> {
        let world = self.world();
        if world.is_over() {
            return pending().await;
        }
        let answer = if world.one_in(UNHEARD_ONE_IN) {
            // The caller gives up, and the proposal arrives all the same, perhaps after later ones.
            let (replica, delay) = (self.0.clone(), world.below(UNHEARD_DELAY_MS));
            spawn(async move {
                tokio::time::sleep(Duration::from_millis(delay)).await;
                commit(&replica, proposal, lane, None).await;
            });
            let patience = tokio::time::sleep(Duration::from_millis(world.below(15)));
            let given_up = self.0.life.until_over(patience).await;
            given_up.map(|()| Err(ProposeError::Unknown))
        } else {
            commit(&self.0, proposal, lane, None).await
        };
        match answer {
            None => pending().await,
            Some(Err(ProposeError::Unknown)) if world.has(Bug::RoomGivenTwice) => {
                Err(ProposeError::NoLeader)
            }
            Some(answer) => answer,
        }
    }
}

impl ReplicatedStore for Local {
    fn store(&self) -> &Store {
        self.consensus().store()
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<(), ReadError>> {
        async {
            if self.world().has(Bug::SessionWithoutBarrier) {
                return Ok(());
            }
            let barrier = self.0.life.until_over(self.consensus().read_barrier());
            barrier.await.unwrap_or(Err(ReadError::Stopping))
        }
        .boxed()
    }

    fn propose(
        &self,
        proposal: Proposal,
        lane: Lane,
    ) -> BoxFuture<'_, Result<Vec<OpResult>, ProposeError>> {
        self.clone().commit(proposal, lane).boxed()
    }

    fn wait_revision(
        &self,
        revision: Revision,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<(), ReadError>> {
        self.consensus().wait_revision(revision, timeout)
    }
}

impl Peers for Local {
    fn id(&self) -> Id {
        self.consensus().id()
    }

    fn lineage(&self) -> String {
        self.consensus().cluster_id().to_owned()
    }

    fn members(&self) -> Vec<Member> {
        self.consensus().members()
    }

    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.consensus().leadership()
    }

    fn call(
        &self,
        to: Id,
        method: &'static str,
        payload: Bytes,
    ) -> BoxFuture<'_, Result<CallStream, CallError>> {
        self.consensus().call(to, method, payload).boxed()
    }

    fn handle_calls(&self, method: &'static str, handler: Arc<dyn CallHandler>) {
        self.consensus().handle_calls(method, handler);
    }
}

impl Front {
    /// The dispatcher of a replica's present life.
    pub fn dispatcher(world: &World, id: Id) -> Option<(u64, Arc<Dispatcher>)> {
        let life = world.life(id);
        let fronts = world.fronts.lock();
        let front = fronts.get(&id).filter(|front| front.life == life)?;
        Some((life, front.dispatcher.clone()))
    }
}
