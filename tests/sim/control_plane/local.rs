//! A replica as the dispatcher and the controllers on it see it: `ReplicatedStore` and `Peers`,
//! with injected faults.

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
use crate::process::RunningReplica;
use crate::world::{Id, World, spawn};

/// One in this many proposals times out.
const TIMEOUT_ONE_IN: u64 = 8;
/// The longest delay of such a proposal.
const MAX_DELAY_MS: u64 = 300;
/// How often to check whether a replica has started or the run has ended.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The dispatcher that nodes connect to, from a replica's latest process.
pub struct Endpoint {
    generation: u64,
    pub dispatcher: Arc<Dispatcher>,
}

/// The `Consensus` of one process, with lost responses and the known bugs of its callers. Cloning
/// is cheap.
#[derive(Clone)]
pub struct LocalReplica(RunningReplica);

impl LocalReplica {
    /// The current process of a replica, if it runs.
    pub fn current(world: &World, id: Id) -> Option<Self> {
        world.running(id).map(Self)
    }

    pub fn consensus(&self) -> &Consensus {
        &self.0.consensus
    }

    fn world(&self) -> &World {
        &self.0.process.world
    }

    /// Makes the dispatcher reachable for nodes.
    pub fn open(&self, dispatcher: Arc<Dispatcher>) {
        let process = &self.0.process;
        let endpoint = Endpoint { generation: process.generation, dispatcher };
        self.world().endpoints.lock().insert(process.id, endpoint);
    }

    /// Waits until this process or the run has ended.
    pub async fn until_ended(&self) {
        let simulation = async {
            while !self.world().is_finished() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        self.0.process.unless_ended(simulation).await;
    }

    /// Never returns once this process or the run has ended.
    async fn commit(self, proposal: Proposal, lane: Lane) -> Result<Vec<OpResult>, ProposeError> {
        let world = self.world();
        if world.is_finished() {
            return pending().await;
        }
        let result = if world.one_in(TIMEOUT_ONE_IN) {
            // The caller times out, but the proposal still arrives, perhaps after later ones.
            let replica = self.0.clone();
            let delay = world.below(MAX_DELAY_MS);
            spawn(async move {
                tokio::time::sleep(Duration::from_millis(delay)).await;
                commit(&replica, proposal, lane, None).await;
            });
            let timeout = tokio::time::sleep(Duration::from_millis(world.below(15)));
            let timed_out = self.0.process.unless_ended(timeout).await;
            timed_out.map(|()| Err(ProposeError::Unknown))
        } else {
            commit(&self.0, proposal, lane, None).await
        };
        match result {
            None => pending().await,
            Some(Err(ProposeError::Unknown)) if world.has(Bug::RoomGivenTwice) => {
                Err(ProposeError::NoLeader)
            }
            Some(result) => result,
        }
    }
}

impl ReplicatedStore for LocalReplica {
    fn store(&self) -> &Store {
        self.consensus().store()
    }

    fn read_barrier(&self) -> BoxFuture<'_, Result<(), ReadError>> {
        async {
            if self.world().has(Bug::SessionWithoutBarrier) {
                return Ok(());
            }
            let barrier = self.0.process.unless_ended(self.consensus().read_barrier());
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

impl Peers for LocalReplica {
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

impl Endpoint {
    /// The generation and dispatcher of a replica's current process.
    pub fn dispatcher(world: &World, id: Id) -> Option<(u64, Arc<Dispatcher>)> {
        let generation = world.generation(id);
        let endpoints = world.endpoints.lock();
        let endpoint = endpoints.get(&id)?;
        (endpoint.generation == generation).then(|| (generation, endpoint.dispatcher.clone()))
    }
}
