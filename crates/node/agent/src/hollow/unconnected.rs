//! A hollow agent without a connection to a server. The caller delivers the agent's messages
//! instead. The simulation tests run this agent with their own clock and randomness.

use std::sync::Arc;

use kontiki_agent_core::outbox::Outbox;
use kontiki_base::clock::SharedClock;
use kontiki_base::random::Random;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_feed::FeedCache;
use kontiki_internal_proto::node::Hello;
use tokio_util::task::AbortOnDropHandle;

use crate::components::{Components, node_info};
use crate::error::Error;
use crate::pods::PodManager;
use crate::session::assignments::AssignmentUpdate;
use crate::session::link;
use crate::setup::Setup;

/// Dropping this stops the agent. Its containers keep running.
pub struct Unconnected {
    setup: Setup,
    agent: Components,
    pods: Arc<PodManager>,
    _engine: AbortOnDropHandle<()>,
}

impl Unconnected {
    /// Starts an agent, which adopts running containers when their pods are assigned to it.
    pub async fn start(
        setup: Setup,
        clock: SharedClock,
        random: Arc<dyn Random>,
    ) -> Result<Self, Error> {
        let host = setup.hollow_host.as_ref();
        let cluster_id = host.map(|host| host.cluster_id().to_owned());
        let node = node_info(&setup, cluster_id.unwrap_or_default(), clock, random).await?;
        let agent = Components::from_setup(&setup, node);
        let pods = PodManager::new(Arc::clone(&agent.workers));
        let engine = Arc::clone(&pods).forward_engine_events();
        Ok(Self {
            setup,
            agent,
            pods,
            _engine: AbortOnDropHandle::new(spawn(TaskKind::Agent, engine)),
        })
    }

    pub async fn hello(&self) -> Hello {
        let health = self.agent.status.initial_health().await;
        let running = self.pods.running_uids();
        self.agent.outbox.restart();
        link::hello(&self.setup, &self.agent.status, &health, running)
    }

    /// Applies an assignment. After a complete one, pods that are not assigned are removed.
    pub async fn assigned(&self, update: AssignmentUpdate) {
        // The Hello does not ask for the feed, so no state has to outlast an assignment.
        let objects = FeedCache::default()
            .apply(update.complete, update.changes)
            .expect("whole objects always apply");
        let touched = self.agent.cache.apply_assignment(update.complete, objects);
        self.pods.assigned(touched);
        if update.complete
            && let Err(error) = self.pods.sweep().await
        {
            tracing::debug!(%error, "failed to remove orphaned pods; retrying after the next complete assignment");
        }
    }

    pub fn outbox(&self) -> &Outbox {
        &self.agent.outbox
    }
}
