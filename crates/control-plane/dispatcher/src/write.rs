//! Gives agents' reports access to the write path, and retries their proposals during an election.

use std::sync::Arc;
use std::time::Duration;

use kontiki_base::backoff::Backoff;
use kontiki_registry::{Actor, Admission, Component, Registry};
use kontiki_replication::{Lane, ProposeError};
use kontiki_scheme::kind::Kind;
use kontiki_state::{Op, OpResult, Proposal};

use crate::dispatcher::Inner;

/// A kind that this crate relies on.
pub(crate) fn kind(resource: &str) -> &'static Kind {
    kontiki_kinds::by_resource(resource).expect("the core kinds are served")
}

/// The pause between attempts of what must get through.
pub(crate) fn backoff() -> Backoff {
    Backoff::new(Duration::from_millis(50), Duration::from_secs(5))
}

/// Writes on behalf of one node's agent.
#[derive(Clone)]
pub(crate) struct NodeWriter {
    pub(crate) inner: Arc<Inner>,
    pub(crate) node: Arc<str>,
    pub(crate) admission: Arc<dyn Admission>,
}

impl NodeWriter {
    /// The write path, on the current state of the local store.
    pub(crate) fn component(&self) -> Component {
        let inner = &self.inner;
        let registry = Registry::new(
            inner.backend.store().snapshot(),
            inner.now_unix_ms(),
            Arc::clone(&inner.options.random),
        );
        Component::new(
            registry,
            Actor::Node(Arc::clone(&self.node)),
            Arc::clone(&self.admission),
        )
    }
}

impl Inner {
    /// Proposes until there is an answer. None: never will be (too large, stopping).
    pub(crate) async fn propose(&self, ops: Vec<Op>, lane: Lane) -> Option<Vec<OpResult>> {
        let mut backoff = backoff();
        let mut proposal = Proposal::batch(ops);
        proposal.id = self.options.random.bits();
        loop {
            match self.backend.propose(proposal.clone(), lane).await {
                Ok(results) => return Some(results),
                Err(error @ ProposeError::TooLarge) => {
                    tracing::error!(%error, n_ops = proposal.ops.len(), "a write for a node has failed");
                    return None;
                }
                Err(ProposeError::Stopping) => return None,
                // Unknown too: preconditions and uids make a second attempt harmless.
                Err(error) => {
                    tracing::debug!(%error, "proposing again");
                    let pause = backoff.next_delay(&*self.options.random);
                    tokio::time::sleep(pause).await;
                }
            }
        }
    }
}
