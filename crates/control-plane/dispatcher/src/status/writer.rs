//! Gives agents' reports access to the write path, and retries their proposals during an election.

use std::sync::Arc;
use std::time::Duration;

use kontiki_base::backoff::Backoff;
use kontiki_base::resources::ResourceId;
use kontiki_registry::{Actor, Admission, Component, Registry};
use kontiki_replication::{Lane, ProposeError};
use kontiki_scheme::kind::Kind;
use kontiki_state::{Op, OpResult, Proposal};

use crate::replica::ReplicaState;

/// Looks up a built-in kind.
pub(crate) fn kind(resource: &ResourceId) -> &'static Kind {
    kontiki_kinds::by_resource(resource).expect("the core kinds are served")
}

/// The backoff for writes that are retried until they succeed.
pub(crate) fn backoff() -> Backoff {
    Backoff::new(Duration::from_millis(50), Duration::from_secs(5))
}

/// Writes on behalf of one node's agent.
#[derive(Clone)]
pub(crate) struct NodeWriter {
    pub(crate) replica: Arc<ReplicaState>,
    pub(crate) node: Arc<str>,
    pub(crate) admission: Arc<dyn Admission>,
}

impl NodeWriter {
    /// The write path, on the current state of the local store.
    pub(crate) fn component(&self) -> Component {
        let replica = &self.replica;
        let random = Arc::clone(&replica.options.random);
        let registry = Registry::new(replica.snapshot(), replica.now_unix_ms(), random);
        let actor = Actor::Node(Arc::clone(&self.node));
        Component::new(registry, actor, Arc::clone(&self.admission))
            .with_quota(replica.backend.store().quota())
    }
}

impl ReplicaState {
    /// Proposes until there is a result. Returns `None` if the proposal is too large or this
    /// replica is stopping.
    pub(crate) async fn propose(&self, ops: Vec<Op>, lane: Lane) -> Option<Vec<OpResult>> {
        let mut backoff = backoff();
        let mut proposal = Proposal::batch(ops);
        proposal.id = self.options.random.bits();
        loop {
            match self.backend.propose(proposal.clone(), lane).await {
                Ok(results) => return Some(results),
                Err(error @ ProposeError::TooLarge) => {
                    tracing::error!(%error, n_ops = proposal.ops.len(), "failed to commit the updates that a node reported");
                    return None;
                }
                Err(ProposeError::Stopping) => return None,
                // An unknown outcome is retried too: preconditions and uids make a second attempt
                // harmless.
                Err(error) => {
                    tracing::debug!(%error, "proposal failed; retrying");
                    let pause = backoff.next_delay(&*self.options.random);
                    tokio::time::sleep(pause).await;
                }
            }
        }
    }
}
