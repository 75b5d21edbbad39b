//! One agent's session, from Hello to its end.
//!
//! ```text
//! Hello ▸ queue ▸ read barrier ▸ register node ▸ Welcome ▸ complete assignment ▸ ┌ message in: heartbeat, statuses
//!                                                                                │ store changed: differences out
//!                                                                                │ round of the feed: shared changes out
//!                                                                                └ statuses committed: ack out
//! ```
//! A session holds its permit of the queue until the transport has taken the complete assignment.
//!
//! The barrier makes the first assignment at least as new as anything the agent ever saw: a lagging
//! replica can't give a node back a pod that was deleted meanwhile.

#[cfg(test)]
mod admission_tests;
mod assigner;
pub(crate) mod body;
pub(crate) mod machine;
mod oversized;
pub(crate) mod queue;
pub(crate) mod responses;
pub(crate) mod table;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use kontiki_base::limits;
use kontiki_base::resources::NODES;
use kontiki_internal_proto::node::session_request::Message as Request;
use kontiki_internal_proto::node::session_response::Message as Response;
use kontiki_internal_proto::node::{Hello, SessionRequest, SessionResponse};
use kontiki_proto::node::{HeartbeatPeriod, Redirect, StatusAck, Welcome};
use kontiki_registry::Admission;
use tokio::sync::Notify;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::{Code, Status};

use crate::identity::Caller;
use crate::replica::ReplicaState;
use crate::session::assigner::Assigner;
use crate::session::queue::Permit;
use crate::session::table::{Outgoing, Registration};
use crate::status::node_object::{self, ReportedStatus};
use crate::status::writer::NodeWriter;
use crate::status::{self, CommitOutcome, PendingUpdates};

pub(crate) type Incoming = BoxStream<'static, Result<SessionRequest, Status>>;

/// The number of heartbeat periods without a message after which a session is considered dead,
/// before its transport notices.
const SILENT_PERIODS: u32 = 4;
/// A session is closed if its agent leaves pending messages unread for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Assignments are only made while fewer messages than this are queued for the agent.
const ASSIGNMENT_WINDOW: usize = 8;

/// Serves one session until it ends. An error is sent to the agent as the last item of the stream.
pub(crate) async fn serve(
    replica: Arc<ReplicaState>,
    caller: Caller,
    admission: Arc<dyn Admission>,
    mut incoming: Incoming,
    outgoing: Outgoing,
    drained: Arc<Notify>,
) {
    let ended = async {
        let hello = receive_hello(&mut incoming).await?;
        caller.authorize(&hello.node_name)?;
        let node: Arc<str> = Arc::from(hello.node_name.as_str());
        let keep_alive = keep_alive_while_queued(&replica, Arc::clone(&node));
        // Hollow nodes use an administrator's certificate, and have no machine of their own.
        let machine =
            if caller == Caller::Administrator { None } else { machine::describe(&hello) };
        let writer =
            NodeWriter { replica: Arc::clone(&replica), node: Arc::clone(&node), admission };
        let opening = Session::open(writer, hello, machine, outgoing.clone());
        // Boxed, so that the future's memory is freed once the session is open.
        let opening = replica.open_queue.run(Box::pin(opening));
        // An agent that has given up may have another session by now, which this session must not
        // replace.
        let ((mut session, registration), permit) = tokio::select! {
            biased;
            () = outgoing.closed() => return Ok(()),
            never = keep_alive => match never {},
            opened = opening => opened.inspect_err(|status| {
                // The agent is alive, and it is not its fault that this replica cannot serve it.
                if status.code() == Code::Unavailable {
                    replica.record_heartbeat(&node);
                }
            })?,
        };
        session.run(incoming, registration, permit, &drained).await
    };
    if let Err(status) = ended.await {
        tracing::info!(?caller, code = ?status.code(), reason = status.message(), "session ended");
        // If the queue is full, the agent is not reading, and closing the stream is enough.
        let _ = outgoing.try_send(Err(status));
    }
}

/// Records heartbeats for a queued agent, which sends none before its Welcome. Otherwise the nodes
/// at the end of a long queue would be marked as lost, and those writes would slow the queue down
/// further.
async fn keep_alive_while_queued(replica: &ReplicaState, node: Arc<str>) -> Infallible {
    // The node may have been without a session for most of its grace period already. A Hello does
    // not count otherwise, because a node whose sessions are all refused must not stay ready.
    if replica.open_queue.is_full() {
        replica.record_heartbeat(&node);
    }
    loop {
        sleep(Duration::from_millis(replica.heartbeat_period_ms().into())).await;
        replica.record_heartbeat(&node);
    }
}

async fn receive_hello(incoming: &mut Incoming) -> Result<Hello, Status> {
    let message = timeout(limits::HANDSHAKE_TIMEOUT, incoming.next())
        .await
        .map_err(|_| Status::deadline_exceeded("timed out waiting for Hello"))?;
    match message.transpose()?.and_then(|request| request.message) {
        Some(Request::Hello(hello)) => Ok(hello),
        _ => Err(Status::invalid_argument("the first message of a session must be Hello")),
    }
}

type Commit = BoxFuture<'static, Option<CommitOutcome>>;

struct Session {
    replica: Arc<ReplicaState>,
    node: Arc<str>,
    /// See `machine::describe`.
    machine: Option<String>,
    outgoing: Outgoing,
    /// Responses that did not fit into `outgoing`.
    unsent: VecDeque<Box<SessionResponse>>,
    /// When the agent last accepted a message, or `unsent` was last empty.
    last_progress: Instant,
    assigner: Assigner,
    period_ms: u32,
    pending: PendingUpdates,
    commit: Option<Commit>,
    n_acked: u64,
    /// Written again whenever the stored status differs from it.
    node_status: ReportedStatus,
    node_status_rejected: bool,
    writer: NodeWriter,
}

impl Session {
    async fn open(
        writer: NodeWriter,
        hello: Hello,
        machine: Option<String>,
        outgoing: Outgoing,
    ) -> Result<(Self, Registration), Status> {
        let replica = Arc::clone(&writer.replica);
        let node = Arc::clone(&writer.node);
        if *replica.stopping.borrow() {
            return Err(Status::unavailable("this replica is stopping"));
        }
        let barrier = replica.backend.read_barrier().await;
        barrier.map_err(|error| Status::unavailable(format!("read barrier failed: {error}")))?;
        if let Some(machine) = &machine {
            Box::pin(machine::admit(&replica, &node, machine)).await?;
        }
        node_object::register(&writer, &hello, machine.as_deref()).await?;
        let period_ms = replica.heartbeat_period_ms();
        let registration =
            replica.sessions.register(&node, outgoing.clone(), welcome(&replica, period_ms))?;
        replica.record_heartbeat(&node);
        let mut session = Self {
            assigner: Assigner::new(writer.clone(), &hello),
            period_ms,
            replica,
            node,
            machine,
            outgoing,
            unsent: VecDeque::new(),
            last_progress: Instant::now(),
            pending: PendingUpdates::default(),
            commit: None,
            n_acked: 0,
            node_status: reported_status(&hello),
            node_status_rejected: false,
            writer,
        };
        session.send_assignments()?;
        tracing::info!(node = %session.node, agent = hello.agent_version, "session opened");
        Ok((session, registration))
    }

    async fn run(
        &mut self,
        mut incoming: Incoming,
        mut registration: Registration,
        permit: Permit,
        drained: &Notify,
    ) -> Result<(), Status> {
        let permit_deadline = permit.deadline;
        let mut permit = Some(permit);
        let mut stopping = self.replica.stopping.subscribe();
        // These futures are kept across iterations of the loop, because registering them takes
        // locks that all sessions share.
        let mut stopped = pin!(async { drop(stopping.wait_for(|stopping| *stopping).await) });
        let mut silence = pin!(sleep(self.silence_limit()));
        loop {
            let is_behind = !self.unsent.is_empty() || self.assigner.has_more();
            // Shutdown comes first, then the agent's messages: a buffered heartbeat must not count
            // as silence, however late this task is polled. An agent that floods the session only
            // delays its own assignments.
            tokio::select! {
                biased;
                _ = &mut registration.replaced => {
                    return Err(Status::aborted("a newer session of this node has replaced this session"));
                }
                () = &mut stopped => {
                    let reason = "this replica is stopping".to_owned();
                    return self.send(Response::Redirect(Redirect { reason }));
                }
                () = self.outgoing.closed() => return Ok(()),
                message = incoming.next() => match message {
                    Some(request) => {
                        self.handle_request(request?.message)?;
                        silence.as_mut().reset(Instant::now() + self.silence_limit());
                    }
                    None => return Ok(()),
                },
                outcome = commit_outcome(&mut self.commit) => self.acknowledge(outcome)?,
                trigger = self.assigner.triggered() => {
                    self.assigner.handle(trigger);
                    self.send_assignments()?;
                }
                () = drained.notified(), if is_behind || permit.is_some() => {
                    if self.has_sent_complete() {
                        permit = None;
                    }
                    self.flush()?;
                    self.send_assignments()?;
                }
                () = sleep_until(permit_deadline), if permit.is_some() => permit = None,
                () = sleep_until(self.last_progress + STALL_TIMEOUT), if is_behind => {
                    return Err(Status::resource_exhausted("the agent is not reading the messages that the replica sends"));
                }
                () = &mut silence => {
                    return Err(Status::deadline_exceeded("no heartbeat from the agent"));
                }
            }
        }
    }

    /// Whether the transport has taken all parts of the complete assignment. Flow control keeps the
    /// transport at most one window ahead of the agent.
    fn has_sent_complete(&self) -> bool {
        !self.assigner.is_in_complete() && self.unsent.is_empty() && self.n_queued() == 0
    }

    /// The number of messages that the transport has yet to take.
    fn n_queued(&self) -> usize {
        self.outgoing.max_capacity() - self.outgoing.capacity()
    }

    fn silence_limit(&self) -> Duration {
        Duration::from_millis(u64::from(self.period_ms)) * SILENT_PERIODS
    }

    fn handle_request(&mut self, message: Option<Request>) -> Result<(), Status> {
        if let Some(machine) = &self.machine {
            machine::check(&self.replica.snapshot(), &self.node, machine)?;
        }
        match message {
            Some(Request::Heartbeat(_)) => self.heartbeat(),
            Some(Request::Statuses(batch)) => {
                if let Some(status) = &batch.node_status_json {
                    self.node_status = ReportedStatus::new(status.clone());
                }
                if !self.pending.add(batch) {
                    return Err(Status::resource_exhausted("too many pending pod statuses"));
                }
                self.start_commit();
                Ok(())
            }
            Some(Request::Neighbours(report)) => {
                let now_ms = self.replica.monotonic_ms();
                self.replica.heartbeats.neighbours.record(&self.node, report, now_ms);
                self.heartbeat()
            }
            // Unknown messages come from an agent of another version and are ignored.
            None => Ok(()),
            Some(Request::Hello(_)) => Err(Status::invalid_argument("received a second Hello")),
        }
    }

    fn heartbeat(&mut self) -> Result<(), Status> {
        self.replica.record_heartbeat(&self.node);
        let stored = self.replica.snapshot().find(NODES, "", &self.node);
        if std::mem::take(&mut self.node_status_rejected)
            || stored.is_some_and(|node| self.node_status.differs_from(&node))
        {
            self.pending.add_node_status(self.node_status.json.clone());
        }
        self.pending.retry();
        self.start_commit();
        let period_ms = self.replica.heartbeat_period_ms();
        if period_ms != self.period_ms {
            self.period_ms = period_ms;
            return self.send(Response::HeartbeatPeriod(HeartbeatPeriod { period_ms }));
        }
        Ok(())
    }

    /// One commit at a time: statuses of a pod must not overtake each other.
    fn start_commit(&mut self) {
        if self.commit.is_none()
            && let Some(updates) = self.pending.take()
        {
            self.commit = Some(Box::pin(status::commit(self.writer.clone(), updates)));
        }
    }

    fn acknowledge(&mut self, outcome: Option<CommitOutcome>) -> Result<(), Status> {
        self.commit = None;
        let outcome = outcome.ok_or_else(|| Status::unavailable("this replica is stopping"))?;
        self.pending.defer(outcome.rejected_pods);
        self.node_status_rejected |= outcome.node_was_rejected;
        self.start_commit();
        if outcome.n_batches == 0 {
            return Ok(());
        }
        self.n_acked += outcome.n_batches;
        let n_batches = self.n_acked;
        let last = self.unsent.back_mut();
        if let Some(Response::StatusAck(ack)) = last.and_then(|last| last.message.as_mut()) {
            ack.n_batches = n_batches;
            return Ok(());
        }
        self.send(Response::StatusAck(StatusAck { n_batches }))
    }

    /// Sends assignments until there are no more, or the window is full.
    fn send_assignments(&mut self) -> Result<(), Status> {
        for _ in 0..ASSIGNMENT_WINDOW {
            if self.n_queued() >= ASSIGNMENT_WINDOW || !self.unsent.is_empty() {
                break;
            }
            match self.assigner.next_message() {
                Some(message) => self.send(Response::Assignment(message))?,
                None => break,
            }
        }
        Ok(())
    }

    /// Queues a message behind the unsent ones.
    fn send(&mut self, message: Response) -> Result<(), Status> {
        if self.unsent.is_empty() {
            self.last_progress = Instant::now();
        }
        let message = Some(message);
        self.unsent.push_back(Box::new(SessionResponse { message }));
        self.flush()
    }

    fn flush(&mut self) -> Result<(), Status> {
        while let Some(message) = self.unsent.pop_front() {
            match self.outgoing.try_send(Ok(message)) {
                Ok(()) => self.last_progress = Instant::now(),
                Err(TrySendError::Full(message)) => {
                    self.unsent.extend(message);
                    self.unsent.rotate_right(1);
                    return Ok(());
                }
                Err(TrySendError::Closed(_)) => {
                    return Err(Status::cancelled("the agent has disconnected"));
                }
            }
        }
        Ok(())
    }
}

fn welcome(replica: &ReplicaState, heartbeat_period_ms: u32) -> Welcome {
    let options = &replica.options;
    let members = replica.peers.members().into_iter();
    Welcome {
        heartbeat_period_ms,
        server_version: options.server_version.clone(),
        cluster_id: replica.peers.lineage(),
        server_endpoints: members.map(|member| member.api_endpoint).collect(),
        cluster_cidr: options.cluster_cidr.to_string(),
        service_cidr: options.service_cidr.to_string(),
        cluster_dns: options.service_cidr.dns_ip().to_string(),
        cluster_domain: options.cluster_domain.clone(),
    }
}

/// Waits for the commit in progress, or forever if there is none.
async fn commit_outcome(commit: &mut Option<Commit>) -> Option<CommitOutcome> {
    match commit {
        Some(commit) => commit.await,
        None => std::future::pending().await,
    }
}

fn reported_status(hello: &Hello) -> ReportedStatus {
    let node: serde_json::Value = serde_json::from_slice(&hello.node_json).unwrap_or_default();
    ReportedStatus::new(Bytes::from(node["status"].to_string()))
}
