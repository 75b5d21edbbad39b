//! One simulated node: its sessions, one after another, and its answers to their messages.

use std::collections::{HashMap, VecDeque};
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::TryStreamExt as _;
use kontiki_apimachinery::time::rfc3339;
use kontiki_base::backoff::Backoff;
use kontiki_base::random::{Random as _, SystemRandom};
use kontiki_base::resources::PODS;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_failover::{ReplicaPicker, SessionActivity};
use kontiki_feed::ProgressTracker;
use kontiki_internal_proto::node::change::Content;
use kontiki_internal_proto::node::session_request::Message as Request;
use kontiki_internal_proto::node::session_response::Message as Response;
use kontiki_internal_proto::node::{Assignment, Hello, NeighbourReport, SessionRequest};
use kontiki_internal_proto::session::{Requests, open};
use kontiki_proto::node::node_service_client::NodeServiceClient;
use kontiki_proto::node::{AssignmentChange, Heartbeat, RequestTokenRequest, StatusBatch};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::transport::Channel;

use super::pod::{Action, Pod, Reporter};
use super::{Behaviour, Link, Shared, machine};
use crate::load::json_bytes;

/// An agent's back-off, and its time limits.
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
const WELCOME_TIMEOUT: Duration = Duration::from_secs(180);
const TOKEN_TIMEOUT: Duration = Duration::from_secs(30);
/// An agent watches this many neighbours, repeats its report about them at this interval, and
/// multiplies the rate of its heartbeats by this factor.
const N_NEIGHBOURS: usize = 16;
const REPORT_PERIOD: Duration = Duration::from_secs(20);
const HEARTBEAT_SPEEDUP: u32 = 5;

pub struct Node {
    shared: Arc<Shared>,
    idx: usize,
    name: String,
    link: Link,
    /// Lets the next session resume the feed and the routes.
    tracker: ProgressTracker,
    backoff: Backoff,
    /// The activity on the current connection.
    activity: SessionActivity,
    /// Fires when the node has all its data for the first time.
    first_sync: Option<oneshot::Sender<()>>,
    /// Present while the current session has all its data.
    synced: Option<SyncedSession>,
}

/// Counts a session in [`Shared::synced`] until it is dropped.
struct SyncedSession {
    shared: Arc<Shared>,
    server: String,
}

struct Session {
    client: NodeServiceClient<Channel>,
    outgoing: Requests,
    /// The uid and the action of each pod that has been answered but whose stored state still calls
    /// for that action, by namespace and name.
    answered: HashMap<(String, String), (String, Action)>,
    unacknowledged: VecDeque<BatchSummary>,
    n_acknowledged: u64,
}

/// What the acknowledgement of a batch confirms.
#[derive(Default)]
struct BatchSummary {
    n_starts: u64,
    /// The addresses of the pods whose readiness changes.
    addresses: Vec<Ipv4Addr>,
}

impl Node {
    pub(super) fn new(
        shared: Arc<Shared>,
        idx: usize,
        link: Link,
        first_sync: oneshot::Sender<()>,
    ) -> Self {
        Self {
            name: machine::name(&shared.owner, idx),
            shared,
            idx,
            link,
            tracker: ProgressTracker::default(),
            backoff: RECONNECT,
            activity: SessionActivity::default(),
            first_sync: Some(first_sync),
            synced: None,
        }
    }

    pub async fn run(mut self) {
        let picker = ReplicaPicker::new(self.shared.endpoints.clone());
        picker.prefer(self.shared.first_server(self.idx));
        loop {
            let Err(error) = self.connect(&picker).await;
            if self.synced.take().is_some() {
                self.shared.counters.n_lost_sessions.fetch_add(1, Ordering::Relaxed);
            }
            *self.shared.last_error.lock() = Some(format!("{error:#}"));
            sleep(self.backoff.next_delay(&SystemRandom)).await;
        }
    }

    async fn connect(&mut self, picker: &ReplicaPicker) -> Result<Infallible> {
        let shared = Arc::clone(&self.shared);
        if self.link == Link::Shared {
            let channel = shared.shared_channel(self.idx)?;
            return self.serve(shared.first_server(self.idx), channel).await;
        }
        let dial = |server: String| shared.dial(server);
        let mut connection = Box::pin(picker.connect(dial)).await?;
        let server = connection.endpoint.clone();
        let channel = connection.channel.clone();
        self.activity = connection.activity.clone();
        let ended = tokio::select! {
            biased;
            ended = self.serve(&server, channel) => ended,
            failure = picker.follow(&mut connection) => Err(failure.into()),
        };
        picker.report_failure(&server);
        ended
    }

    fn hello(&self) -> Hello {
        let node = machine::node(&self.shared.owner, self.idx, self.shared.max_pods);
        let is_real = self.link == Link::Real;
        Hello {
            node_name: self.name.clone(),
            boot_id: self.name.clone(),
            node_json: json_bytes(&node),
            running_pod_uids: Vec::new(),
            agent_version: env!("CARGO_PKG_VERSION").to_owned(),
            serves_ingress: is_real,
            without_network: !is_real,
            // The feed is requested even without the network, so that NetworkPolicies cost as much
            // as for an agent.
            feed: Some(self.tracker.request()),
            registration: None,
            digests: Some(self.tracker.digests()),
        }
    }

    /// The time between this node's heartbeats, if the server asks for `period_ms`.
    fn own_period(&self, period_ms: u32) -> Duration {
        let speedup = if self.link == Link::Real { HEARTBEAT_SPEEDUP } else { 1 };
        Duration::from_millis(period_ms.into()) / speedup
    }

    /// Reports that the nodes before this one answer.
    fn neighbour_report(&self, period: Duration) -> NeighbourReport {
        let neighbours = self.idx.saturating_sub(N_NEIGHBOURS)..self.idx;
        NeighbourReport {
            answering: neighbours.map(|idx| machine::name(&self.shared.owner, idx)).collect(),
            silent: Vec::new(),
            heartbeat_period_ms: period.as_millis() as u32,
        }
    }

    async fn serve(&mut self, server: &str, channel: Channel) -> Result<Infallible> {
        let hello = self.hello();
        let opening = async {
            let (outgoing, mut incoming) = Box::pin(open(channel.clone(), hello)).await?;
            match incoming.try_next().await?.and_then(|it| it.message) {
                Some(Response::Welcome(it)) => Ok((outgoing, incoming, it.heartbeat_period_ms)),
                _ => bail!("the server's first message is not a Welcome"),
            }
        };
        let opened = timeout(WELCOME_TIMEOUT, opening).await;
        let (outgoing, mut incoming, period_ms) =
            opened.context("timed out waiting for a Welcome")??;
        let mut session = Session {
            client: NodeServiceClient::new(channel),
            outgoing,
            answered: HashMap::new(),
            unacknowledged: VecDeque::new(),
            n_acknowledged: 0,
        };
        self.activity.record_message();
        let mut period = self.own_period(period_ms);
        let mut next_report = Instant::now();
        // Nodes that connect together must not send their heartbeats together.
        let offset = Duration::from_millis(SystemRandom.below(period.as_millis() as u64));
        let mut heartbeat = std::pin::pin!(sleep_until(Instant::now() + offset));
        let mut sequence = 0;
        loop {
            let message = tokio::select! {
                message = incoming.try_next() => message?.context("the server closed the session")?,
                () = &mut heartbeat => {
                    sequence += 1;
                    session.send(Request::Heartbeat(Heartbeat { sequence })).await?;
                    let now = Instant::now();
                    if self.link == Link::Real && now >= next_report {
                        session.send(Request::Neighbours(self.neighbour_report(period))).await?;
                        next_report = now + REPORT_PERIOD;
                    }
                    heartbeat.as_mut().reset(now + period);
                    continue;
                }
            };
            self.activity.record_message();
            match message.message {
                Some(Response::Assignment(assignment)) => {
                    self.assigned(&mut session, &assignment).await?;
                    // A session begins with a complete assignment, which ends with the routes.
                    if self.synced.is_none() && !assignment.more {
                        self.backoff.reset();
                        self.mark_synced(server);
                    }
                }
                Some(Response::StatusAck(ack)) => {
                    for BatchSummary { n_starts, addresses } in session.acknowledge(ack.n_batches) {
                        self.shared.counters.n_started.fetch_add(n_starts, Ordering::Relaxed);
                        addresses.into_iter().for_each(|it| self.shared.propagation.pod_stored(it));
                    }
                }
                Some(Response::HeartbeatPeriod(new)) => period = self.own_period(new.period_ms),
                Some(Response::Redirect(redirect)) => bail!("redirected: {}", redirect.reason),
                _ => {}
            }
        }
    }

    fn mark_synced(&mut self, server: &str) {
        let shared = Arc::clone(&self.shared);
        let server = server.to_owned();
        shared.synced.send_modify(|counts| *counts.entry(server.clone()).or_default() += 1);
        self.synced = Some(SyncedSession { shared, server });
        if let Some(first_sync) = self.first_sync.take() {
            // The receiver is gone if it has stopped waiting.
            let _ = first_sync.send(());
        }
    }

    async fn assigned(&mut self, session: &mut Session, assignment: &Assignment) -> Result<()> {
        self.tracker.observe(assignment)?;
        let mut batch = StatusBatch::default();
        let mut summary = BatchSummary::default();
        for change in &assignment.changes {
            match &change.content {
                Some(Content::FeedUpdate(update)) => {
                    self.shared.propagation.observe(self.idx, update);
                }
                Some(Content::Object(object)) if object.resource == PODS.as_str() => {
                    self.answer(session, object, &mut batch, &mut summary)?;
                }
                _ => {}
            }
        }
        if batch.pods.is_empty() {
            return Ok(());
        }
        let n_events = batch.events_json.len() as u64;
        self.shared.counters.n_events.fetch_add(n_events, Ordering::Relaxed);
        session.unacknowledged.push_back(summary);
        session.send(Request::Statuses(batch)).await
    }

    /// Adds the answer to a pod's change to the batch, if it needs one.
    fn answer(
        &self,
        session: &mut Session,
        change: &AssignmentChange,
        batch: &mut StatusBatch,
        summary: &mut BatchSummary,
    ) -> Result<()> {
        let behaviour = *self.shared.behaviour.lock();
        if behaviour == Behaviour::Idle {
            return Ok(());
        }
        let key = (change.namespace.clone(), change.name.clone());
        let before = session.answered.remove(&key);
        if !Pod::may_need_action(&change.object_json) {
            return Ok(());
        }
        let pod: Pod<'_> = serde_json::from_slice(&change.object_json).context("malformed pod")?;
        let Some(action) = pod.action() else {
            return Ok(());
        };
        session.answered.insert(key, (pod.uid().to_owned(), action));
        if before.is_some_and(|(uid, done)| uid == pod.uid() && done == action) {
            return Ok(());
        }
        let reporter = Reporter {
            node: &self.name,
            address: machine::address(self.idx),
            now: &rfc3339(self.shared.clock.unix_ms()),
            with_events: behaviour == Behaviour::Complete,
        };
        if let Some(address) = pod.canary_address()
            && behaviour == Behaviour::Complete
        {
            // A deleted canary keeps running, like a pod in its grace period, so that its
            // EndpointSlice still lists it.
            if action != Action::Stop {
                self.shared.propagation.reported(address);
                batch.pods.push(reporter.status(&pod, action, Some(&address.to_string())));
                summary.addresses.push(address);
            }
            return Ok(());
        }
        if action == Action::Stop {
            reporter.stop(&pod, batch);
            return Ok(());
        }
        let pod_ip = self.shared.propagation.next_address(pod.is_behind_service());
        reporter.start(&pod, pod_ip, batch);
        summary.n_starts += 1;
        summary.addresses.push(pod_ip);
        if self.link == Link::Real {
            self.request_token(session.client.clone(), pod.token_request());
        }
        Ok(())
    }

    fn request_token(&self, mut client: NodeServiceClient<Channel>, request: RequestTokenRequest) {
        let shared = Arc::clone(&self.shared);
        spawn(TaskKind::Command, async move {
            if let Ok(Ok(_)) = timeout(TOKEN_TIMEOUT, client.request_token(request)).await {
                shared.counters.n_tokens.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
}

impl Session {
    async fn send(&self, message: Request) -> Result<()> {
        let message = Some(message);
        let sent = self.outgoing.send(SessionRequest { message }).await;
        sent.ok().context("the server stopped listening")
    }

    /// Records that `n_batches` are committed in total, and returns the newly committed ones.
    fn acknowledge(&mut self, n_batches: u64) -> impl Iterator<Item = BatchSummary> {
        let n_new = n_batches.saturating_sub(self.n_acknowledged) as usize;
        self.n_acknowledged = n_batches;
        self.unacknowledged.drain(..n_new.min(self.unacknowledged.len()))
    }
}

impl Drop for SyncedSession {
    fn drop(&mut self) {
        self.shared.synced.send_modify(|counts| {
            if let Some(count) = counts.get_mut(&self.server) {
                *count -= 1;
            }
        });
    }
}
