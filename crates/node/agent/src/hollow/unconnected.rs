//! The agent of a hollow node without its connection: whoever has it carries its messages. The simulation does, on its own clock
//! and with its own randomness.

use std::sync::Arc;

use kontiki_base::clock::SharedClock;
use kontiki_base::random::Random;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_proto::node::Hello;

use crate::config::AgentConfig;
use crate::node::Node;
use crate::outbox::Outbox;
use crate::pods::Pods;
use crate::session::{health, link};
use crate::{Error, Loop, News, build_node_on};

/// An agent that others speak for. Dropping it ends the agent, and containers run on.
pub struct Unconnected {
    config: AgentConfig,
    node: Arc<Node>,
    pods: Arc<Pods>,
    _engine: Loop,
}

impl Unconnected {
    /// Starts an agent, which takes over what runs already once it knows what should.
    pub async fn start(
        config: AgentConfig,
        clock: SharedClock,
        random: Arc<dyn Random>,
    ) -> Result<Self, Error> {
        let host = config.host.as_ref();
        let cluster_id = host.map(|host| host.cluster_id().to_owned());
        let node = build_node_on(&config, cluster_id.unwrap_or_default(), clock, random).await?;
        let pods = Pods::new(Arc::clone(&node));
        let engine = Arc::clone(&pods).watch_engine();
        Ok(Self {
            config,
            node,
            pods,
            _engine: Loop(spawn(TaskKind::Agent, engine)),
        })
    }

    /// The first message of a session.
    pub async fn hello(&self) -> Hello {
        let (health, running) = (health(&self.node).await, self.pods.running_uids());
        self.node.outbox.restart();
        link::hello(&self.config, &self.node, &health, running)
    }

    /// Takes an assignment over. After a complete one, what does not belong here ends.
    pub async fn assigned(&self, news: News) {
        let touched = self.node.mirror.apply(news.complete, news.changes);
        self.pods.assigned(touched);
        if news.complete
            && let Err(error) = self.pods.sweep().await
        {
            tracing::debug!(%error, "no sweep now; the next complete assignment brings another");
        }
    }

    /// What is to be sent.
    pub fn outbox(&self) -> &Outbox {
        &self.node.outbox
    }
}
