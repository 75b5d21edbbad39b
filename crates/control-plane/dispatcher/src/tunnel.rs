//! Streams that an agent opens because the server asked for them: logs, commands, port-forwarding,
//! HTTP.
//!
//! ```text
//! client ▸ apiserver ▸ open(node) ▸ session, here or on another replica: OpenTunnel(id, where) ▸ agent
//!                          ▲                                                                       │
//!                          └─────────────────── Tunnel(id) on a connection of its own ◀────────────┘
//! ```
//! The agent connects to the replica that asked, wherever its session is, so data passes through no
//! third machine. A tunnel's id is random, single-use and tied to the node. A slow reader slows the
//! agent down (HTTP/2 flow control on a dedicated connection), and a client that disconnects ends
//! the agent's stream.

pub(crate) mod forward;
mod frames;
pub(crate) mod requests;

use std::collections::hash_map::{Entry, HashMap};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use kontiki_apiserver::TunnelShares;
use kontiki_base::concurrency::ConcurrencyLimiter;
use kontiki_base::limits::{self, TUNNEL_CHUNKS};
use kontiki_base::metrics::METRICS;
use kontiki_base::resources::NODES;
use kontiki_base::status::{Reason, Status};
use kontiki_base::trace;
use kontiki_base::tunnel::{Frame, Tunnel};
use kontiki_internal_proto::node::SessionResponse;
use kontiki_internal_proto::node::session_response::Message as ToAgent;
use kontiki_proto::node::open_tunnel::Request as Open;
use kontiki_proto::node::tunnel_request::Message;
use kontiki_proto::node::tunnel_response::Message as Response;
use kontiki_proto::node::{
    ChannelData, OpenTunnel, TunnelEnd, TunnelHello, TunnelRequest, TunnelResponse,
};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use self::forward::Outcome;
use self::frames::Frames;
use crate::replica::ReplicaState;

/// How long a request waits for a node that is between two sessions. A new agent ends its first
/// session as soon as it has learnt the cluster's id, although its node is already ready.
pub(crate) const RECONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(200);
/// How long an agent may take to open the tunnel that it was asked for.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the agent may then take to become ready. A container runtime under load starts commands
/// slowly.
const READY_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) type Incoming = BoxStream<'static, Result<TunnelRequest, tonic::Status>>;
/// The frames to send to the agent. The channel closes when the client disconnects.
pub(crate) type Outgoing = mpsc::Receiver<Frame>;

/// The agent's side of an open tunnel.
struct Opened {
    incoming: Incoming,
    to_agent: mpsc::Sender<Frame>,
}

struct PendingTunnel {
    node: Arc<str>,
    opened: oneshot::Sender<Opened>,
}

/// The tunnels that this replica has requested.
pub(crate) struct Tunnels {
    pending: Mutex<HashMap<String, PendingTunnel>>,
    /// Each tunnel holds a permit for as long as it is open.
    pub(crate) limiter: Arc<ConcurrencyLimiter>,
    shares: TunnelShares,
}

impl Tunnels {
    pub(crate) fn new() -> Self {
        let total = limits::TUNNELS;
        let per_user = limits::TUNNELS_PER_USER;
        Self {
            pending: Mutex::default(),
            limiter: ConcurrencyLimiter::new("tunnels", total, per_user, &METRICS.tunnels),
            shares: TunnelShares::default(),
        }
    }

    /// Hands a tunnel that an agent has opened to the request that waits for it.
    pub(crate) fn accept(
        &self,
        hello: &TunnelHello,
        incoming: Incoming,
    ) -> Result<Outgoing, tonic::Status> {
        let not_found = || tonic::Status::not_found("no request is waiting for this tunnel");
        let pending = match self.pending.lock().entry(hello.tunnel_id.clone()) {
            Entry::Occupied(entry) if *entry.get().node == *hello.node_name => entry.remove(),
            _ => return Err(not_found()),
        };
        let (to_agent, outgoing) = mpsc::channel(TUNNEL_CHUNKS);
        let opened = Opened { incoming, to_agent };
        pending.opened.send(opened).map_err(|_| not_found())?;
        Ok(outgoing)
    }
}

/// Removes a pending tunnel when its request ends.
struct PendingGuard<'a>(&'a Tunnels, String);

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        self.0.pending.lock().remove(&self.1);
    }
}

/// Opens a tunnel to a node through the replica that has the node's session. If no replica has a
/// session, waits up to `session_timeout` for the node to connect. `permit` is held for as long as
/// the tunnel is open.
pub(crate) async fn open(
    replica: &ReplicaState,
    node: &str,
    permit: impl Send + 'static,
    request: Open,
    session_timeout: Duration,
) -> Result<Tunnel, Status> {
    let tunnels = &replica.tunnels;
    let tunnel_id = replica.options.random.uuid();
    let (sender, opened) = oneshot::channel();
    let pending = PendingTunnel { node: Arc::from(node), opened: sender };
    tunnels.pending.lock().insert(tunnel_id.clone(), pending);
    let _guard = PendingGuard(tunnels, tunnel_id.clone());
    let mut members = replica.peers.members().into_iter();
    let local = members.find(|member| member.id == replica.peers.id());
    let server_endpoint = local.map(|local| local.api_endpoint).unwrap_or_default();
    let waits_until_ready = !matches!(request, Open::Log(_));
    let message = OpenTunnel {
        tunnel_id,
        server_endpoint,
        request: Some(request),
        traceparent: trace::traceparent().unwrap_or_default(),
    };
    deliver(replica, node, &message, Instant::now() + session_timeout).await?;
    let Ok(Ok(mut opened)) = timeout(OPEN_TIMEOUT, opened).await else {
        return Err(unreachable_node(node, "did not open the tunnel in time"));
    };
    if waits_until_ready {
        wait_until_ready(node, &mut opened).await?;
    }
    let from_node = Frames::new(opened.incoming, permit).boxed();
    Ok(Tunnel { to_node: opened.to_agent, from_node })
}

/// Delivers the request at most once, because it may run a command.
async fn deliver(
    replica: &ReplicaState,
    node: &str,
    message: &OpenTunnel,
    deadline: Instant,
) -> Result<(), Status> {
    let may_connect =
        || Instant::now() < deadline && replica.snapshot().find(NODES, "", node).is_some();
    loop {
        if let Some(sent) = send_request(replica, node, message.clone()) {
            return sent;
        }
        match forward::forward_request(replica, node, message).await {
            Outcome::Delivered => return Ok(()),
            Outcome::Refused if may_connect() => sleep(RECONNECT_INTERVAL).await,
            Outcome::Refused | Outcome::Unknown => {
                let reason = "has no session with any server that can be reached";
                return Err(unreachable_node(node, reason));
            }
        }
    }
}

/// Sends the request through the node's session. Returns `None` if the session is not on this
/// replica.
pub(crate) fn send_request(
    replica: &ReplicaState,
    node: &str,
    message: OpenTunnel,
) -> Option<Result<(), Status>> {
    let session = replica.sessions.outgoing(node)?;
    let message = SessionResponse { message: Some(ToAgent::OpenTunnel(message)) };
    let sent = session.try_send(Ok(Box::new(message)));
    Some(sent.map_err(|_| unreachable_node(node, "does not read its messages")))
}

fn unreachable_node(node: &str, reason: &str) -> Status {
    Status::new(Reason::ServiceUnavailable, format!("node \"{node}\" {reason}"))
}

async fn wait_until_ready(node: &str, opened: &mut Opened) -> Result<(), Status> {
    let first = timeout(READY_TIMEOUT, opened.incoming.next())
        .await
        .map_err(|_| unreachable_node(node, "did not answer in time"))?;
    match first.map(|first| first.map(|request| request.message)) {
        Some(Ok(Some(Message::Ready(_)))) => Ok(()),
        Some(Ok(Some(Message::End(end)))) => Err(end_status(&end)),
        Some(Err(error)) => Err(unreachable_node(node, error.message())),
        _ => Err(unreachable_node(node, "closed the tunnel")),
    }
}

/// Encodes a frame for the agent.
pub(crate) fn response(frame: Frame) -> TunnelResponse {
    let message = if frame.channel == 0 && !frame.is_end {
        Response::Data(frame.data)
    } else {
        Response::Channel(ChannelData {
            channel: u32::from(frame.channel),
            data: frame.data,
            end: frame.is_end,
        })
    };
    TunnelResponse { message: Some(message) }
}

fn end_status(end: &TunnelEnd) -> Status {
    let reason = match end.code {
        400 => Reason::BadRequest,
        404 => Reason::NotFound,
        429 => Reason::TooManyRequests,
        503 => Reason::ServiceUnavailable,
        _ => Reason::InternalError,
    };
    Status::new(reason, end.error.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tunnel_id_is_single_use_and_tied_to_the_node() {
        let tunnels = Tunnels::new();
        let (opened, mut receiver) = oneshot::channel();
        let pending = PendingTunnel { node: Arc::from("n1"), opened };
        tunnels.pending.lock().insert("t".into(), pending);
        let hello = |node: &str| TunnelHello { tunnel_id: "t".into(), node_name: node.into() };
        let incoming = || futures::stream::empty().boxed();
        assert!(tunnels.accept(&hello("n2"), incoming()).is_err());
        assert!(tunnels.accept(&hello("n1"), incoming()).is_ok());
        assert!(receiver.try_recv().is_ok());
        assert!(tunnels.accept(&hello("n1"), incoming()).is_err(), "an id is used once");
    }
}
