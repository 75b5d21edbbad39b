//! The session with the control plane: a stream to one server. If it breaks, the agent connects to the next one.
//!
//! ```text
//!  connect ─▶ Hello ─▶ Welcome ─▶ complete assignment ─▶ differences …
//!     ▲                            │ heartbeats, statuses ▲   │
//!     └──── back-off ◀── broken, redirected, out of sequence ──┘
//! ```
//!
//! A broken session changes nothing on the node.

pub(crate) mod assignments;
pub(crate) mod link;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use kontiki_base::backoff::Backoff;
use kontiki_base::random::SystemRandom;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_proto::node::{Welcome, session_response};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

use self::assignments::{Assignments, News};
use self::link::{End, Link, Server};
use crate::config::AgentConfig;
use crate::node::{ClusterSettings, Node};
use crate::pods::Pods;
use crate::{Error, Loop, node_status, services, tokens, tunnel};

const RECONNECT: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
/// Statuses and events that arrive within this time are sent together. A pod's status does not wait if no other was sent for so
/// long: users are waiting for it.
const COALESCE: Duration = Duration::from_millis(75);
/// Longest wait for the welcome of a server that has accepted the stream. It may have thousands of agents in line, and one that
/// cannot serve them says so much sooner.
const WELCOME: Duration = Duration::from_secs(180);

/// Asks a server for the cluster's id. Returns `None` if the agent is stopped before that succeeds.
pub async fn introduce(
    config: &AgentConfig,
    mut shutdown: watch::Receiver<bool>,
) -> Result<Option<String>, Error> {
    let node = crate::build_node(config, String::new()).await?;
    let mut backoff = RECONNECT;
    loop {
        let attempt = async {
            let health = health(&node).await;
            let server = Server::connect(config).await?;
            let channel = server.channel.clone();
            let welcome = async {
                let mut link = Link::open(config, channel, &node, &health, Vec::new()).await?;
                let welcome = tokio::time::timeout(WELCOME, link.welcome()).await;
                welcome.unwrap_or(Err(End::Silent))
            };
            server.while_serving(config, welcome).await
        };
        let outcome = tokio::select! {
            outcome = attempt => outcome,
            () = stopped(&mut shutdown) => return Ok(None),
        };
        match outcome {
            Ok(welcome) => return Ok(Some(welcome.cluster_id)),
            Err(End::Fatal(error)) => return Err(error),
            Err(end) => tracing::warn!("no session: {end}"),
        }
        tokio::select! {
            () = sleep(backoff.next_delay(&SystemRandom)) => {}
            () = stopped(&mut shutdown) => return Ok(None),
        }
    }
}

/// Keeps a session open. Returns only on errors that a retry cannot fix.
pub async fn run(
    config: &AgentConfig,
    node: &Arc<Node>,
    pods: &Arc<Pods>,
    network_changed: Arc<Notify>,
) -> Result<(), Error> {
    let mut work = Work {
        config,
        node: Arc::clone(node),
        pods: Arc::clone(pods),
        network_changed,
        loops: Vec::new(),
        assignments: Assignments::default(),
        heartbeat_period: Duration::ZERO,
        backoff: RECONNECT,
    };
    loop {
        match Server::connect(config).await {
            Ok(server) => {
                let (endpoint, channel) = (server.endpoint.clone(), server.channel.clone());
                // Pinned here, because `while_serving` would hold the future twice.
                let session = std::pin::pin!(work.session(&endpoint, channel));
                match server.while_serving(config, session).await {
                    Err(End::Fatal(error)) => return Err(error),
                    Err(end) => tracing::warn!(server = endpoint, "session ended: {end}"),
                }
            }
            Err(End::Fatal(error)) => return Err(error),
            Err(end) => tracing::warn!("no session: {end}"),
        }
        work.node.tokens.disconnected();
        work.node.objects.disconnected();
        sleep(work.backoff.next_delay(&SystemRandom)).await;
    }
}

/// Waits until the agent is asked to stop.
pub(crate) async fn stopped(shutdown: &mut watch::Receiver<bool>) {
    // Without a sender there will never be a signal to stop.
    if shutdown.wait_for(|stop| *stop).await.is_err() {
        std::future::pending::<()>().await;
    }
}

pub(crate) async fn health(node: &Node) -> node_status::Health {
    node_status::health(node, Default::default(), None).await
}

/// What the agent does with the messages of its sessions.
struct Work<'a> {
    config: &'a AgentConfig,
    node: Arc<Node>,
    pods: Arc<Pods>,
    network_changed: Arc<Notify>,
    /// Loops that begin with the first complete assignment.
    loops: Vec<Loop>,
    /// Those of this session.
    assignments: Assignments,
    /// The interval that the server asks for.
    heartbeat_period: Duration,
    /// The pause before the next attempt.
    backoff: Backoff,
}

fn heartbeat_period(wanted_ms: u32) -> Duration {
    Duration::from_millis(u64::from(wanted_ms.max(100)))
}

impl Work<'_> {
    /// Opens a session with a server and keeps it until it ends.
    async fn session(&mut self, server: &str, channel: Channel) -> Result<Infallible, End> {
        let health = health(&self.node).await;
        let running = self.pods.running_uids();
        let mut link = Link::open(self.config, channel, &self.node, &health, running).await?;
        let welcome = tokio::time::timeout(WELCOME, link.welcome()).await;
        let welcome = welcome.unwrap_or(Err(End::Silent))?;
        let node = Arc::clone(&self.node);
        if welcome.cluster_id != node.cluster_id {
            let own = node.cluster_id.clone();
            return Err(End::Fatal(Error::OtherCluster {
                own,
                theirs: welcome.cluster_id,
            }));
        }
        self.config.replicas.learn(&welcome.server_endpoints);
        self.backoff.reset();
        self.take_settings(&welcome);
        self.assignments = Assignments::default();
        tracing::info!(server, "session open");
        node.outbox.restart();
        node.tokens.connected(link.client());
        node.objects.connected(link.channel());
        let _health = Loop(spawn(
            TaskKind::Agent,
            node_status::watch(self.config.clone(), Arc::clone(&node), health),
        ));
        self.exchange(link).await
    }

    /// Handles the server's messages, and sends heartbeats and statuses, until the session ends.
    async fn exchange(&mut self, mut link: Link) -> Result<Infallible, End> {
        let node = Arc::clone(&self.node);
        let mut next_heartbeat = link::jittered(self.heartbeat_period, node.random.as_ref());
        let mut flush_at: Option<Instant> = None;
        let mut quiet_at = Instant::now();
        loop {
            let quiet = tokio::time::sleep_until(quiet_at);
            let news = async {
                quiet.await;
                node.outbox.ready_with_news().await;
            };
            let flush = async {
                match flush_at {
                    Some(at) => tokio::time::timeout_at(at, news).await.unwrap_or(()),
                    None => node.outbox.ready().await,
                }
            };
            tokio::select! {
                message = link.next() => self.receive(message?, &link)?,
                () = tokio::time::sleep_until(next_heartbeat) => {
                    link.heartbeat().await?;
                    next_heartbeat = link::jittered(self.heartbeat_period, node.random.as_ref());
                }
                // After the first status, wait briefly for others and send them together.
                () = flush => if flush_at.is_none() {
                    flush_at = Some(Instant::now() + COALESCE);
                } else {
                    flush_at = None;
                    while let Some(batch) = node.outbox.take() {
                        if !batch.pods.is_empty() {
                            quiet_at = Instant::now() + COALESCE;
                        }
                        link.statuses(batch).await?;
                    }
                },
            }
        }
    }

    fn receive(&mut self, message: session_response::Message, link: &Link) -> Result<(), End> {
        match message {
            session_response::Message::Assignment(assignment) => {
                // Not acknowledged, because no version of the server needs it.
                let news = self.assignments.take(assignment);
                if let Some(news) = news.map_err(|_| End::OutOfSequence)? {
                    self.assigned(news);
                }
            }
            session_response::Message::StatusAck(ack) => {
                self.node.outbox.committed(ack.n_batches);
            }
            session_response::Message::OpenTunnel(open) => {
                let (config, node) = (self.config.clone(), Arc::clone(&self.node));
                let serve = tunnel::serve(config, node, link.channel(), open);
                drop(spawn(TaskKind::Request, serve));
            }
            session_response::Message::HeartbeatPeriod(new) => {
                self.heartbeat_period = heartbeat_period(new.period_ms);
            }
            session_response::Message::Redirect(redirect) => {
                return Err(End::Redirected(redirect.reason));
            }
            session_response::Message::Welcome(_) => {}
        }
        Ok(())
    }

    fn take_settings(&mut self, welcome: &Welcome) {
        self.heartbeat_period = heartbeat_period(welcome.heartbeat_period_ms);
        *self.node.settings.lock() = ClusterSettings {
            cluster_cidr: welcome.cluster_cidr.clone(),
            service_cidr: welcome.service_cidr.clone(),
            dns: welcome.cluster_dns.clone(),
            domain: welcome.cluster_domain.clone(),
        };
    }

    /// Applies an assignment.
    fn assigned(&mut self, News { complete, changes }: News) {
        let touched = self.node.mirror.apply(complete, changes);
        self.pods.assigned(touched);
        if touched.services
            && let Some(digest) = services::authorities(&self.node)
        {
            tokens::follow_authorities(&self.node, &self.pods, &self.config.tls, digest);
        }
        if touched.services || touched.nodes || touched.pods {
            self.network_changed.notify_one();
        }
        if touched.services || touched.routes {
            self.node.ingress.changed.notify_one();
        }
        if complete {
            self.after_complete();
        }
    }

    /// After a complete assignment, stops the containers that do not belong on this node.
    fn after_complete(&mut self) {
        let pods = Arc::clone(&self.pods);
        drop(spawn(TaskKind::Agent, async move {
            if let Err(error) = pods.sweep().await {
                tracing::debug!(%error, "no sweep now; the slow one follows");
            }
        }));
        if self.loops.is_empty() {
            let slow = Arc::clone(&self.pods).relist_slowly();
            self.loops.push(Loop(spawn(TaskKind::Agent, slow)));
        }
    }
}
