//! The session with the control plane: a stream to one server. If it breaks, the agent connects to
//! the next one.
//!
//! ```text
//!  connect ─▶ Hello ─▶ Welcome ─▶ complete assignment ─▶ differences …
//!     ▲                            │ heartbeats, statuses ▲   │
//!     └──── back-off ◀── broken, redirected, out of sequence ──┘
//! ```
//!
//! A broken session changes nothing on the node, unless the server says that the node is retired.

pub(crate) mod assignments;
pub(crate) mod link;
mod stall;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use kontiki_agent_core::api_client::ApiClient;
use kontiki_agent_core::cache::{ChangedResources, ObjectCache};
use kontiki_agent_core::node::{ClusterSettings, NodeInfo};
use kontiki_agent_core::outbox::Outbox;
use kontiki_agent_core::task::stopped;
use kontiki_agent_volumes::tokens::TokenManager;
use kontiki_base::backoff::Backoff;
use kontiki_base::random::SystemRandom;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_failover::SessionActivity;
use kontiki_feed::{ChangedObjects, FeedCache};
use kontiki_internal_proto::node::{NeighbourReport, session_response};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;
use tonic::transport::Channel;

use self::assignments::{AssignmentUpdate, Assignments};
use self::link::{Link, Server, SessionEnd};
use self::stall::StallDetector;
use crate::blocking::may_block;
use crate::error::Error;
use crate::network::{NetworkManager, services};
use crate::node_status::StatusReporter;
use crate::pods::PodManager;
use crate::registration;
use crate::setup::Setup;
use crate::streams::StreamServer;
use crate::traffic::Traffic;

const RECONNECT: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
/// Statuses and events that arrive within this time are sent together. A pod's status is sent at
/// once if no other was sent within this time, because users are waiting for it.
const COALESCE: Duration = Duration::from_millis(75);
/// Timeout for the `Welcome` of a server that has accepted the stream. It is long because thousands
/// of agents may be queued; a server that cannot serve them says so much sooner.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(180);
/// A node with neighbours sends heartbeats this many times more often. The leader only believes the
/// neighbours' reports that a node is down once the node's heartbeats are missing too.
const HEARTBEAT_SPEEDUP: u32 = 5;
/// The interval at which an unchanged report about the neighbours is repeated. The leader discards
/// a report after a minute.
const REPORT_PERIOD: Duration = Duration::from_secs(20);

/// Asks a server for the cluster's id. Returns `None` if the agent is stopped before that succeeds.
pub async fn fetch_cluster_id(
    setup: &Setup,
    status: &StatusReporter,
    mut shutdown: watch::Receiver<bool>,
) -> Result<Option<String>, Error> {
    let mut backoff = RECONNECT;
    loop {
        let attempt = async {
            let mut health = status.initial_health().await;
            // This session registers the node, but ends at once. Report the node as not ready,
            // because whoever sees it ready must also be able to reach it.
            health.not_ready.get_or_insert_with(|| "the agent is starting".to_owned());
            let server = Server::connect(setup).await?;
            let channel = server.channel.clone();
            let activity = server.activity.clone();
            let welcome = async {
                let feed = FeedCache::default();
                let mut link =
                    Link::open(setup, channel, activity, status, &health, Vec::new(), &feed)
                        .await?;
                let welcome = tokio::time::timeout(WELCOME_TIMEOUT, link.welcome()).await;
                welcome.unwrap_or(Err(SessionEnd::TimedOut))
            };
            server.while_serving(setup, welcome).await
        };
        let outcome = tokio::select! {
            outcome = attempt => outcome,
            () = stopped(&mut shutdown) => return Ok(None),
        };
        match outcome {
            Ok(welcome) => return Ok(Some(welcome.cluster_id)),
            Err(SessionEnd::Fatal(error)) => return Err(error),
            Err(end) => tracing::warn!("failed to open a session: {end}"),
        }
        tokio::select! {
            () = sleep(backoff.next_delay(&SystemRandom)) => {}
            () = stopped(&mut shutdown) => return Ok(None),
        }
    }
}

/// Keeps a session open. Returns only on errors that a retry cannot fix.
pub async fn run(
    setup: &Setup,
    deps: SessionDeps,
    pods: &Arc<PodManager>,
    network_changed: Arc<Notify>,
    neighbours: watch::Receiver<NeighbourReport>,
) -> Result<(), Error> {
    let mut runner = SessionRunner::new(setup, deps, pods, network_changed, neighbours);
    loop {
        let end = match Server::connect(setup).await {
            Ok(server) => {
                let endpoint = server.endpoint.clone();
                let channel = server.channel.clone();
                // Pinned here, because `while_serving` would otherwise hold two copies of the
                // future.
                let session =
                    std::pin::pin!(runner.session(&endpoint, channel, server.activity.clone()));
                match server.while_serving(setup, session).await {
                    Err(SessionEnd::Fatal(error)) => return Err(error),
                    Err(end) => {
                        tracing::warn!(server = endpoint, "session ended: {end}");
                        Some(end)
                    }
                }
            }
            Err(SessionEnd::Fatal(error)) => return Err(error),
            Err(end) => {
                tracing::warn!("failed to open a session: {end}");
                None
            }
        };
        if let Some(end) = end {
            runner.stall.session_ended(&end);
            if matches!(end, SessionEnd::Retired(_)) {
                runner.retire().await;
            }
        }
        runner.deps.tokens.disconnected();
        runner.deps.api_client.disconnected();
        runner.deps.traffic.session_ended();
        sleep(runner.backoff.next_delay(&SystemRandom)).await;
    }
}

/// The components that a session uses, and to which it passes the server's messages.
pub struct SessionDeps {
    pub node: Arc<NodeInfo>,
    pub cache: Arc<ObjectCache>,
    pub outbox: Arc<Outbox>,
    pub tokens: Arc<TokenManager>,
    pub api_client: Arc<ApiClient>,
    pub network: Arc<NetworkManager>,
    pub traffic: Arc<Traffic>,
    pub status: Arc<StatusReporter>,
    pub streams: Arc<StreamServer>,
}

struct SessionRunner<'a> {
    setup: &'a Setup,
    deps: SessionDeps,
    pods: Arc<PodManager>,
    network_changed: Arc<Notify>,
    /// Background tasks that start with the first complete assignment.
    tasks: Vec<AbortOnDropHandle<()>>,
    assignments: Assignments,
    stall: StallDetector,
    /// Kept across sessions, so that the next session only needs the changes.
    feed: FeedCache,
    /// The heartbeat interval that the server asks for.
    heartbeat_period: Duration,
    neighbours: watch::Receiver<NeighbourReport>,
    backoff: Backoff,
}

fn heartbeat_period(period_ms: u32) -> Duration {
    Duration::from_millis(u64::from(period_ms.max(100)))
}

impl<'a> SessionRunner<'a> {
    fn new(
        setup: &'a Setup,
        deps: SessionDeps,
        pods: &Arc<PodManager>,
        network_changed: Arc<Notify>,
        neighbours: watch::Receiver<NeighbourReport>,
    ) -> Self {
        Self {
            neighbours,
            setup,
            stall: StallDetector::new(deps.status.assignments_stall.clone()),
            deps,
            pods: Arc::clone(pods),
            network_changed,
            tasks: Vec::new(),
            assignments: Assignments::default(),
            feed: FeedCache::default(),
            heartbeat_period: Duration::ZERO,
            backoff: RECONNECT,
        }
    }

    async fn session(
        &mut self,
        server: &str,
        channel: Channel,
        activity: SessionActivity,
    ) -> Result<Infallible, SessionEnd> {
        let health = self.deps.status.initial_health().await;
        let running = self.pods.running_uids();
        let status = &self.deps.status;
        let feed = &self.feed;
        let mut link =
            Link::open(self.setup, channel, activity, status, &health, running, feed).await?;
        let welcome = tokio::time::timeout(WELCOME_TIMEOUT, link.welcome())
            .await
            .unwrap_or(Err(SessionEnd::TimedOut))?;
        let deps = &self.deps;
        if welcome.cluster_id != deps.node.cluster_id {
            let node_cluster = deps.node.cluster_id.clone();
            return Err(SessionEnd::Fatal(Error::OtherCluster {
                node_cluster,
                server_cluster: welcome.cluster_id,
            }));
        }
        self.setup.replicas.set_members(&welcome.server_endpoints);
        self.heartbeat_period = heartbeat_period(welcome.heartbeat_period_ms);
        deps.network.set_settings(ClusterSettings::from_welcome(&welcome));
        self.assignments = Assignments::default();
        self.stall.session_opened();
        tracing::info!(server, "session open");
        deps.outbox.restart();
        deps.tokens.connected(link.client());
        deps.api_client.connected(link.channel());
        let _health = AbortOnDropHandle::new(spawn(
            TaskKind::Agent,
            Arc::clone(&deps.status).run(self.setup.clone(), health),
        ));
        self.exchange(link).await
    }

    /// Handles the server's messages, and sends heartbeats and statuses, until the session ends.
    async fn exchange(&mut self, mut link: Link) -> Result<Infallible, SessionEnd> {
        let outbox = Arc::clone(&self.deps.outbox);
        let random = Arc::clone(&self.deps.node.random);
        let mut next_heartbeat = link::jittered(self.own_period(), random.as_ref());
        let mut next_report = Instant::now();
        let mut neighbours = self.neighbours.clone();
        let mut flush_at: Option<Instant> = None;
        let mut quiet_at = Instant::now();
        loop {
            let quiet = tokio::time::sleep_until(quiet_at);
            let pod_status = async {
                quiet.await;
                outbox.ready_with_pod_status().await;
            };
            let flush = async {
                match flush_at {
                    Some(at) => tokio::time::timeout_at(at, pod_status).await.unwrap_or(()),
                    None => outbox.ready().await,
                }
            };
            tokio::select! {
                message = link.next() => self.receive(message?, &link)?,
                () = tokio::time::sleep_until(next_heartbeat) => {
                    link.heartbeat().await?;
                    self.stall.check();
                    next_heartbeat = link::jittered(self.own_period(), random.as_ref());
                }
                Ok(()) = neighbours.changed() => {
                    link.neighbours(self.neighbour_report()).await?;
                    next_heartbeat = next_heartbeat.min(Instant::now() + self.own_period());
                }
                () = tokio::time::sleep_until(next_report), if self.has_neighbours() => {
                    link.neighbours(self.neighbour_report()).await?;
                    next_report = Instant::now() + REPORT_PERIOD;
                }
                // After the first status, wait briefly for others and send them together.
                () = flush => if flush_at.is_none() {
                    flush_at = Some(Instant::now() + COALESCE);
                } else {
                    flush_at = None;
                    while let Some(batch) = outbox.take() {
                        if !batch.pods.is_empty() {
                            quiet_at = Instant::now() + COALESCE;
                        }
                        link.statuses(batch).await?;
                    }
                },
            }
        }
    }

    fn has_neighbours(&self) -> bool {
        *self.neighbours.borrow() != NeighbourReport::default()
    }

    /// The time between this node's heartbeats.
    fn own_period(&self) -> Duration {
        self.heartbeat_period / if self.has_neighbours() { HEARTBEAT_SPEEDUP } else { 1 }
    }

    fn neighbour_report(&self) -> NeighbourReport {
        let heartbeat_period_ms = self.own_period().as_millis() as u32;
        NeighbourReport { heartbeat_period_ms, ..self.neighbours.borrow().clone() }
    }

    fn receive(
        &mut self,
        message: session_response::Message,
        link: &Link,
    ) -> Result<(), SessionEnd> {
        match message {
            session_response::Message::Assignment(assignment) => {
                // Assignments are not acknowledged, because no version of the server needs that.
                let update =
                    self.assignments.take(assignment).map_err(|_| SessionEnd::OutOfSequence)?;
                if let Some(AssignmentUpdate { complete, changes }) = update {
                    let objects = self.feed.apply(complete, changes)?;
                    self.assigned(complete, objects);
                }
            }
            session_response::Message::StatusAck(ack) => {
                self.deps.outbox.committed(ack.n_batches);
            }
            session_response::Message::OpenTunnel(open) => {
                let server = open.server_endpoint.clone();
                let connect = link::tunnel(self.setup.clone(), server, link.channel());
                let serve = Arc::clone(&self.deps.streams).serve(connect, open);
                drop(spawn(TaskKind::Request, serve));
            }
            session_response::Message::HeartbeatPeriod(new) => {
                self.heartbeat_period = heartbeat_period(new.period_ms);
            }
            session_response::Message::Redirect(redirect) => {
                return Err(SessionEnd::Redirected(redirect.reason));
            }
            session_response::Message::Welcome(_) => {}
        }
        Ok(())
    }

    fn assigned(&mut self, complete: bool, objects: ChangedObjects) {
        let changed = self.deps.cache.apply_assignment(complete, objects);
        self.pods.assigned(changed);
        let SessionDeps { cache, tokens, .. } = &self.deps;
        if changed.services
            && let Some(digest) = services::authorities(cache)
            && tokens.set_ca_digest(digest, cache, &self.setup.tls)
        {
            self.pods.assigned(ChangedResources { config: true, ..ChangedResources::default() });
        }
        if changed.services || changed.nodes || changed.pods {
            self.network_changed.notify_one();
        }
        if changed.services || changed.routes || changed.nodes || changed.pods {
            self.deps.traffic.changed.notify_one();
        }
        if complete {
            self.after_complete();
        }
    }

    /// Handles the retirement of this node: stops all pods, which have been replaced on other
    /// nodes, and forgets all routes. Local volumes are kept.
    async fn retire(&mut self) {
        tracing::warn!("this node has been retired; stopping its pods");
        self.feed = FeedCache::default();
        self.pods.assigned(self.deps.cache.apply_assignment(true, ChangedObjects::default()));
        self.deps.traffic.changed.notify_one();
        if let Err(error) = self.pods.sweep().await {
            tracing::warn!(%error, "failed to remove the pods of a retired node; retrying");
        }
    }

    /// After a complete assignment, stops the containers that do not belong on this node.
    fn after_complete(&mut self) {
        // Not at the Welcome: a replica that is too busy to finish assignments would otherwise get
        // ever more sessions.
        self.backoff.reset();
        self.stall.complete_assignment_arrived();
        self.deps.traffic.complete_assignment_arrived();
        let pods = Arc::clone(&self.pods);
        drop(spawn(TaskKind::Agent, async move {
            if let Err(error) = may_block(pods.sweep()).await {
                tracing::debug!(%error, "failed to remove orphaned pods; retrying with the next relist");
            }
        }));
        if self.tasks.is_empty() {
            let SessionDeps { node, cache, .. } = &self.deps;
            registration::warn_if_not_applied(&self.setup.parsed.registration, &node.name, cache);
            let slow = Arc::clone(&self.pods).relist_periodically();
            self.tasks.push(AbortOnDropHandle::new(spawn(TaskKind::Agent, may_block(slow))));
        }
    }
}
