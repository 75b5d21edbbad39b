//! One agent's session, from Hello to its end.
//!
//! ```text
//! Hello ▸ its turn ▸ read barrier ▸ register node ▸ Welcome ▸ complete assignment ▸ ┌ message in: heartbeat, statuses
//!                                                                                   │ store changed: differences out
//!                                                                                   │ feed: shared changes out
//!                                                                                   └ statuses committed: ack out
//! ```
//! The barrier makes the first assignment at least as new as anything the agent ever saw: a lagging replica can't
//! give a node back a pod that was deleted meanwhile.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use kontiki_base::limits;
use kontiki_base::metrics::METRICS;
use kontiki_proto::node::session_request::Message as Request;
use kontiki_proto::node::session_response::Message as Response;
use kontiki_proto::node::{
    AssignmentChange, Heartbeat, HeartbeatPeriod, Hello, Redirect, SessionRequest, SessionResponse,
    StatusAck, Welcome,
};
use kontiki_registry::Admission;
use kontiki_state::{Interest, Key, Revision, Snapshot, Subscription, Waker};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, broadcast, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::Status;

use crate::assignment::{self, Sent};
use crate::dispatcher::Inner;
use crate::feed::{self, Batch};
use crate::identity::Caller;
use crate::node_object::{self, Reported};
use crate::references::Named;
use crate::sessions::{Outgoing, Ticket};
use crate::statuses::{self, Committed, Waiting};
use crate::write::NodeWriter;
use crate::{ingress, machine, policies};

/// Messages of an agent.
pub(crate) type Incoming = BoxStream<'static, Result<SessionRequest, Status>>;

/// The number of heartbeat periods without a message after which a session is considered dead, before its transport notices.
const SILENT_PERIODS: u32 = 4;
/// An agent that accepts no message for this long, although there is one for it, has stopped reading.
const STALLED: Duration = Duration::from_secs(30);

/// Serves one session to its end; an error is the stream's last word.
pub(crate) async fn serve(
    inner: Arc<Inner>,
    caller: Caller,
    admission: Arc<dyn Admission>,
    mut incoming: Incoming,
    outgoing: Outgoing,
) {
    let ended = async {
        let hello = first(&mut incoming).await?;
        caller.must_be(&hello.node_name)?;
        let waiting = alive_in_line(&inner, Arc::from(hello.node_name.as_str()));
        // Hollow nodes use an administrator's certificate, and have no machine of their own.
        let machine = machine::describe(&hello).filter(|_| caller != Caller::Administrator);
        let opening = Session::open(
            Arc::clone(&inner),
            admission,
            hello,
            machine,
            outgoing.clone(),
        );
        // Boxed, so that its memory is freed while the session lasts.
        let opening = inner.turns.take(Box::pin(opening));
        // An agent that has given up may have another session by now, which this one must not replace.
        let (mut session, ticket) = tokio::select! {
            biased;
            () = outgoing.closed() => return Ok(()),
            opened = opening => opened?,
            never = waiting => match never {},
        };
        session.run(incoming, ticket).await
    };
    if let Err(status) = ended.await {
        tracing::info!(?caller, code = ?status.code(), why = status.message(), "session ended");
        // A full queue means that nobody reads: the closed stream says enough.
        let _ = outgoing.try_send(Err(status));
    }
}

/// Counts an agent that waits for its turn as alive: it sends no heartbeats before its welcome. Otherwise the end of a long line
/// would be marked as lost, and the writes for that would slow the line down further.
async fn alive_in_line(inner: &Inner, node: Arc<str>) -> Infallible {
    loop {
        sleep(Duration::from_millis(inner.heartbeat_period_ms().into())).await;
        inner.heartbeats.beat(&node, inner.counted_ms());
    }
}

async fn first(incoming: &mut Incoming) -> Result<Hello, Status> {
    let message = timeout(limits::HANDSHAKE_TIMEOUT, incoming.next()).await;
    let message = message.map_err(|_| Status::deadline_exceeded("no Hello in time"))?;
    match message.transpose()?.and_then(|request| request.message) {
        Some(Request::Hello(hello)) => Ok(hello),
        _ => Err(Status::invalid_argument(
            "the first message of a session is Hello",
        )),
    }
}

type Commit = BoxFuture<'static, Option<Committed>>;

struct Session {
    inner: Arc<Inner>,
    node: Arc<str>,
    /// See `machine::describe`.
    machine: Option<String>,
    outgoing: Outgoing,
    /// What found no room in the queue. While there is any nothing new is made but answers: what changes meanwhile goes out as one
    /// difference, so that this holds one complete assignment at most.
    unsent: VecDeque<Box<SessionResponse>>,
    /// When the agent last took a message, or had all of them.
    taken: Instant,
    changed: Arc<Notify>,
    /// Pods and volumes of the node.
    _own: [Subscription; 2],
    /// ConfigMaps, Secrets, claims and volumes that the node's pods name, there or not.
    awaited: BTreeMap<Key, Subscription>,
    /// What each of them names.
    named: Named,
    /// None for a node without a network.
    shared: Option<broadcast::Receiver<Arc<Batch>>>,
    sent: Sent,
    policies: watch::Receiver<Arc<policies::All>>,
    isolated: policies::Sent,
    /// The shared objects are sent up to here.
    shared_at: Revision,
    /// Up to where it knows routes and certificates; none for a node that serves no Ingresses.
    ingress_at: Option<Revision>,
    sequence: u64,
    period_ms: u32,
    waiting: Waiting,
    commit: Option<Commit>,
    n_acked: u64,
    /// The agent's last word on its node, for when the store says otherwise.
    node_status: Reported,
    node_status_rejected: bool,
    writer: NodeWriter,
}

impl Session {
    async fn open(
        inner: Arc<Inner>,
        admission: Arc<dyn Admission>,
        hello: Hello,
        machine: Option<String>,
        outgoing: Outgoing,
    ) -> Result<(Self, Ticket), Status> {
        if *inner.stopping.borrow() {
            return Err(Status::unavailable("this replica is stopping"));
        }
        let node: Arc<str> = Arc::from(hello.node_name.as_str());
        let barrier = inner.backend.read_barrier().await;
        barrier.map_err(|error| Status::unavailable(format!("no consistent view: {error}")))?;
        if let Some(machine) = &machine {
            Box::pin(machine::admit(&inner, &node, machine)).await?;
        }
        let writer = NodeWriter {
            inner: Arc::clone(&inner),
            node: Arc::clone(&node),
            admission,
        };
        node_object::register(&writer, &hello, machine.as_deref()).await?;
        let ticket = inner
            .sessions
            .enter(&node, outgoing.clone())
            .ok_or_else(|| {
                Status::resource_exhausted(
                    "this replica has its limit of sessions; try another one",
                )
            })?;
        inner.heartbeats.beat(&node, inner.counted_ms());
        let changed = Arc::new(Notify::new());
        let own = ["pods", assignment::VOLUMES].map(|resource| {
            let interest = Interest {
                field: Some((Arc::from("spec.nodeName"), Arc::clone(&node))),
                ..Interest::resource(resource)
            };
            inner.backend.store().subscribe(&interest, waker(&changed))
        });
        let shared = (!hello.without_network).then(|| inner.feed.subscribe());
        let policies = inner.policies.clone();
        let period_ms = inner.heartbeat_period_ms();
        let node_status = reported_status(&hello);
        let may_serve = ingress::may_serve(&inner.backend.store().snapshot(), &node);
        let ingress_at = (hello.serves_ingress && may_serve).then_some(0);
        let mut session = Self {
            inner,
            node,
            machine,
            outgoing,
            unsent: VecDeque::new(),
            taken: Instant::now(),
            changed,
            _own: own,
            awaited: BTreeMap::new(),
            named: Named::default(),
            shared,
            sent: Sent::default(),
            policies,
            isolated: policies::Sent::default(),
            shared_at: 0,
            ingress_at,
            sequence: 0,
            period_ms,
            waiting: Waiting::default(),
            commit: None,
            n_acked: 0,
            node_status,
            node_status_rejected: false,
            writer,
        };
        session.welcome()?;
        session.send_complete()?;
        tracing::info!(node = %session.node, agent = hello.agent_version, "session opened");
        Ok((session, ticket))
    }

    async fn run(&mut self, mut incoming: Incoming, mut ticket: Ticket) -> Result<(), Status> {
        let mut stopping = self.inner.stopping.subscribe();
        let mut heard = Instant::now();
        loop {
            let silent = Duration::from_millis(u64::from(self.period_ms)) * SILENT_PERIODS;
            let is_behind = !self.unsent.is_empty();
            // What ends the session comes first, then what the agent says: a heartbeat that waits here is no silence, however late
            // this task gets its turn. An agent that talks without a pause delays only what it is sent itself.
            tokio::select! {
                biased;
                _ = &mut ticket.replaced => {
                    return Err(Status::aborted("another session of this node took over"));
                }
                _ = stopping.wait_for(|stopping| *stopping) => {
                    let reason = "this replica is stopping".to_owned();
                    return self.send(Response::Redirect(Redirect { reason }));
                }
                () = self.outgoing.closed() => return Ok(()),
                message = incoming.next() => match message {
                    Some(request) => {
                        heard = Instant::now();
                        self.take(request?.message)?;
                    }
                    None => return Ok(()),
                },
                n_batches = committed(&mut self.commit) => self.acknowledge(n_batches)?,
                () = has_room(&self.outgoing), if is_behind => self.catch_up()?,
                () = self.changed.notified(), if !is_behind => self.send_own()?,
                Ok(()) = self.policies.changed(), if !is_behind => self.send_own()?,
                batch = next_shared(&mut self.shared), if !is_behind => self.take_shared(batch)?,
                () = sleep_until(self.taken + STALLED), if is_behind => {
                    let why = "the agent does not read its messages";
                    return Err(Status::resource_exhausted(why));
                }
                () = sleep_until(heard + silent) => {
                    return Err(Status::deadline_exceeded("the agent fell silent"));
                }
            }
        }
    }

    fn take(&mut self, message: Option<Request>) -> Result<(), Status> {
        if let Some(machine) = &self.machine {
            machine::check(&self.inner.backend.store().snapshot(), &self.node, machine)?;
        }
        match message {
            Some(Request::Heartbeat(Heartbeat { .. })) => self.heartbeat(),
            Some(Request::Statuses(batch)) => {
                if let Some(status) = &batch.node_status_json {
                    self.node_status = Reported::new(status.clone());
                }
                if !self.waiting.add(batch) {
                    return Err(Status::resource_exhausted("too many pod statuses wait"));
                }
                self.start_commit();
                Ok(())
            }
            // Acks tell us nothing that TCP does not; a newer agent's messages are not ours to refuse.
            Some(Request::Ack(_)) | None => Ok(()),
            Some(Request::Hello(_)) => Err(Status::invalid_argument("Hello comes once")),
        }
    }

    fn heartbeat(&mut self) -> Result<(), Status> {
        self.inner
            .heartbeats
            .beat(&self.node, self.inner.counted_ms());
        let stored = self
            .inner
            .backend
            .store()
            .snapshot()
            .find("nodes", "", &self.node);
        if std::mem::take(&mut self.node_status_rejected)
            || stored.is_some_and(|node| self.node_status.differs_from(&node))
        {
            self.waiting.add_node_status(self.node_status.json.clone());
        }
        self.waiting.retry();
        self.start_commit();
        let period_ms = self.inner.heartbeat_period_ms();
        if period_ms != self.period_ms {
            self.period_ms = period_ms;
            return self.send(Response::HeartbeatPeriod(HeartbeatPeriod { period_ms }));
        }
        Ok(())
    }

    /// One commit at a time: statuses of a pod must not overtake each other.
    fn start_commit(&mut self) {
        if self.commit.is_none()
            && let Some(waiting) = self.waiting.take()
        {
            self.commit = Some(Box::pin(statuses::commit(self.writer.clone(), waiting)));
        }
    }

    fn acknowledge(&mut self, committed: Option<Committed>) -> Result<(), Status> {
        self.commit = None;
        let Committed {
            n_batches,
            rejected_pods,
            node_was_rejected,
        } = committed.ok_or_else(|| Status::unavailable("this replica is stopping"))?;
        self.waiting.defer(rejected_pods);
        self.node_status_rejected |= node_was_rejected;
        self.start_commit();
        if n_batches == 0 {
            return Ok(());
        }
        self.n_acked += n_batches;
        let last = self.unsent.back_mut();
        if let Some(Response::StatusAck(ack)) = last.and_then(|last| last.message.as_mut()) {
            ack.n_batches = self.n_acked;
            return Ok(());
        }
        self.send(Response::StatusAck(StatusAck {
            n_batches: self.n_acked,
        }))
    }

    fn welcome(&mut self) -> Result<(), Status> {
        let options = &self.inner.options;
        let members = self.inner.peers.members().into_iter();
        let welcome = Welcome {
            heartbeat_period_ms: self.period_ms,
            server_version: options.server_version.clone(),
            cluster_id: self.inner.peers.lineage(),
            server_endpoints: members.map(|member| member.api_endpoint).collect(),
            cluster_cidr: options.cluster_cidr.clone(),
            service_cidr: options.service_cidr.clone(),
            cluster_dns: options.cluster_dns.clone(),
            cluster_domain: options.cluster_domain.clone(),
        };
        self.send(Response::Welcome(welcome))
    }

    /// Everything, from one snapshot.
    fn send_complete(&mut self) -> Result<(), Status> {
        self.await_references();
        let snapshot = self.inner.backend.store().snapshot();
        self.sent.clear();
        self.isolated.clear();
        self.shared_at = snapshot.revision();
        let mut changes = self.own(&snapshot);
        if self.shared.is_some() {
            changes.extend(feed::complete(&snapshot));
        }
        if let Some(at) = &mut self.ingress_at {
            let (now, all) = self.inner.feed.edge.complete();
            *at = now;
            changes.extend(all);
        }
        self.send_changes(changes, true)
    }

    /// What changed of the node's own objects.
    fn send_own(&mut self) -> Result<(), Status> {
        self.await_references();
        let snapshot = self.inner.backend.store().snapshot();
        let changes = self.own(&snapshot);
        self.send_changes(changes, false)
    }

    /// What changed of the node's pods; before them the policies and the labels and taints that concern them.
    fn own(&mut self, snapshot: &Snapshot) -> Vec<AssignmentChange> {
        let all = Arc::clone(&self.policies.borrow_and_update());
        let mut changes = self.isolated.difference(&all, snapshot, &self.node);
        changes.extend(self.sent.standing(snapshot, &self.node));
        let own = assignment::own(snapshot, &self.node, &mut self.named);
        changes.extend(self.sent.difference(&own, snapshot.revision()));
        changes
    }

    fn take_shared(&mut self, batch: Result<Arc<Batch>, RecvError>) -> Result<(), Status> {
        match batch.as_deref() {
            Ok(Batch::Changes(changes)) => {
                let news = changes
                    .iter()
                    .filter(|change| change.revision > self.shared_at);
                self.send_changes(news.cloned().collect(), false)
            }
            Ok(Batch::Ingress(at, changes)) => match self.ingress_at {
                Some(known) if *at > known => self.send_changes(changes.clone(), false),
                _ => Ok(()),
            },
            Ok(Batch::Reset) | Err(RecvError::Lagged(_)) => self.send_complete(),
            Err(RecvError::Closed) => Err(Status::unavailable("this replica is stopping")),
        }
    }

    /// Subscribes to what the node's pods name, before the snapshot that is sent is taken.
    fn await_references(&mut self) {
        let store = self.inner.backend.store();
        let named = assignment::awaited(&store.snapshot(), &self.node, &mut self.named);
        self.awaited.retain(|key, _| named.contains(key));
        for key in named {
            self.awaited.entry(key).or_insert_with_key(|key| {
                let interest = Interest {
                    namespace: Some(Arc::clone(&key.namespace)),
                    name: Some(Arc::clone(&key.name)),
                    ..Interest::resource(Arc::clone(&key.resource))
                };
                store.subscribe(&interest, waker(&self.changed))
            });
        }
    }

    fn send_changes(
        &mut self,
        changes: Vec<AssignmentChange>,
        complete: bool,
    ) -> Result<(), Status> {
        METRICS.assignments_total.add(changes.len() as u64);
        for message in assignment::messages(changes, complete, &mut self.sequence) {
            self.send(Response::Assignment(message))?;
        }
        Ok(())
    }

    /// Puts a message into the queue, behind what waits for room there.
    fn send(&mut self, message: Response) -> Result<(), Status> {
        if self.unsent.is_empty() {
            self.taken = Instant::now();
        }
        self.unsent.push_back(Box::new(SessionResponse {
            message: Some(message),
        }));
        self.catch_up()
    }

    fn catch_up(&mut self) -> Result<(), Status> {
        while let Some(message) = self.unsent.pop_front() {
            match self.outgoing.try_send(Ok(message)) {
                Ok(()) => self.taken = Instant::now(),
                Err(TrySendError::Full(message)) => {
                    self.unsent.extend(message);
                    self.unsent.rotate_right(1);
                    return Ok(());
                }
                Err(TrySendError::Closed(_)) => {
                    return Err(Status::cancelled("the agent has left"));
                }
            }
        }
        Ok(())
    }
}

fn waker(changed: &Arc<Notify>) -> Waker {
    let changed = Arc::clone(changed);
    Arc::new(move || changed.notify_one())
}

/// Waits for room in a queue, or for its end.
async fn has_room(outgoing: &Outgoing) {
    let _ = outgoing.reserve().await;
}

async fn next_shared(
    shared: &mut Option<broadcast::Receiver<Arc<Batch>>>,
) -> Result<Arc<Batch>, RecvError> {
    match shared {
        Some(shared) => shared.recv().await,
        None => std::future::pending().await,
    }
}

/// Waits for the commit under way, for ever when there is none.
async fn committed(commit: &mut Option<Commit>) -> Option<Committed> {
    match commit {
        Some(commit) => commit.await,
        None => std::future::pending().await,
    }
}

fn reported_status(hello: &Hello) -> Reported {
    let node: serde_json::Value = serde_json::from_slice(&hello.node_json).unwrap_or_default();
    Reported::new(Bytes::from(node["status"].to_string()))
}
