//! Serves a port of UDPRoutes. The datagrams between one port of a client and one local address
//! form a session, which has its own socket towards one pod.
//!
//! The port's task forwards the clients' datagrams, and a task for each session forwards the
//! replies. Nothing is queued: a datagram that a socket does not take at once is dropped.

use std::collections::HashMap;
use std::io;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use kontiki_base::fair_quota::Quota;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_routes::{PortRoutes, Rule, StreamRule, Transport};
use nix::sys::socket::{MsgFlags, recv};
use parking_lot::Mutex;
use socket2::{Domain, SockRef, Socket, Type};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::datagrams::{ClientSocket, Ends, MAX_DATAGRAM_BYTES};
use super::{Protocol, Session};
use crate::Proxy;
use crate::error::Cause;
use crate::metrics::{count_excess, count_refusal};
use crate::pool::Endpoint;
use crate::tunnel::Transferred;
use crate::upstream::identify;

/// The sessions of all ports together. Each takes one of the node's 28,000 ephemeral ports.
const MAX_UDP_SESSIONS: u64 = 16 * 1024;
/// A session ends after this long without a datagram, like an entry of Linux's connection tracking.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The idle timeout of a session in which the client has sent again after a reply.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// After the shutdown, replies are forwarded until this long after the client's last datagram.
const LAST_REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The quota that all UDP ports of a proxy share.
pub struct UdpSessions(Arc<Quota>);

impl UdpSessions {
    pub fn new(capacity: u64) -> Self {
        Self(Quota::new(capacity))
    }
}

impl Default for UdpSessions {
    fn default() -> Self {
        Self::new(MAX_UDP_SESSIONS)
    }
}

/// Serves a UDP socket until `shutdown` completes, and then forwards the replies that are under
/// way. This must be called within the runtime that runs the result.
pub fn serve_udp(
    proxy: Proxy,
    socket: std::net::UdpSocket,
    shutdown: BoxFuture<'static, ()>,
) -> io::Result<BoxFuture<'static, ()>> {
    let port = Port {
        proxy,
        socket: Arc::new(ClientSocket::new(socket)?),
        flows: HashMap::new(),
        tasks: FuturesUnordered::new(),
    };
    Ok(Box::pin(port.serve(shutdown)))
}

struct Port {
    proxy: Proxy,
    socket: Arc<ClientSocket>,
    flows: HashMap<Ends, Arc<Flow>>,
    tasks: FuturesUnordered<JoinHandle<Ends>>,
}

impl Port {
    async fn serve(mut self, mut shutdown: BoxFuture<'static, ()>) {
        self.proxy.start_housekeeping();
        let socket = Arc::clone(&self.socket);
        let mut buffer = vec![0; MAX_DATAGRAM_BYTES];
        loop {
            tokio::select! {
                biased;
                () = &mut shutdown => break,
                Some(Ok(ends)) = self.tasks.next() => {
                    // The client may have a new session already.
                    if self.flows.get(&ends).is_some_and(|flow| flow.closed.is_cancelled()) {
                        self.flows.remove(&ends);
                    }
                }
                received = socket.receive(&mut buffer) => match received {
                    Ok((length, ends)) => self.forward(&buffer[..length], ends),
                    Err(error) => tracing::debug!(%error, "failed to receive a datagram"),
                },
            }
        }
        let last_sent = self.flows.values().map(|flow| flow.activity.lock().last_sent).max();
        if let Some(last_sent) = last_sent {
            sleep_until(last_sent + LAST_REPLY_TIMEOUT).await;
        }
        for flow in self.flows.values() {
            flow.closed.cancel();
        }
        while self.tasks.next().await.is_some() {}
    }

    fn forward(&mut self, data: &[u8], ends: Ends) {
        let table = self.proxy.0.table.load_full();
        let routes = table.port(ends.local, self.socket.port, Transport::Udp);
        let Some(rule) = routes.and_then(PortRoutes::stream) else {
            return count_refusal("no_route");
        };
        if let Some(flow) = self.flows.get(&ends) {
            if flow.follows(rule.rule) && !flow.closed.is_cancelled() {
                return flow.send(data);
            }
            flow.closed.cancel();
        }
        if let Some(flow) = self.open(rule, ends) {
            flow.send(data);
            self.flows.insert(ends, flow);
        }
    }

    /// Starts a session. `None` if that has failed, which has been reported.
    fn open(&self, rule: StreamRule<'_>, ends: Ends) -> Option<Arc<Flow>> {
        let client = ends.client.ip().to_canonical();
        let mut share = self.proxy.0.udp_sessions.0.share(Some(client)).of(&rule.source.namespace);
        share.resize(1).map_err(count_excess).ok()?;
        let Session { upstream, mut report } =
            *Session::start(&self.proxy, rule, Protocol::Udp, client, "")?;
        let connected = upstream.endpoints.next(&[]).ok_or(Cause::NoEndpoints).and_then(|it| {
            report.outcome.start_attempt(it.address);
            Ok((Arc::clone(it), connect(it).map_err(|_| Cause::ConnectFailed)?))
        });
        let (endpoint, pod) = connected.map_err(|cause| report.fail(cause)).ok()?;
        let flow = Arc::new(Flow::new(Arc::clone(rule.rule), pod));
        let relayed = Arc::clone(&flow);
        let socket = Arc::clone(&self.socket);
        self.tasks.push(spawn(TaskKind::Connection, async move {
            relayed.relay(&endpoint, &socket, ends).await;
            let activity = *relayed.activity.lock();
            report.transferred = activity.transferred;
            if let Some(cause) = activity.failure {
                report.fail(cause);
            }
            drop((report, share));
            ends
        }));
        Some(flow)
    }
}

fn connect(endpoint: &Endpoint) -> io::Result<UdpSocket> {
    let address = endpoint.address;
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM.nonblocking(), None)?;
    identify(&socket, address, endpoint.identity)?;
    socket.connect(&address.into())?;
    UdpSocket::from_std(socket.into())
}

/// The part of a session that the port's task shares with the session's.
struct Flow {
    rule: Arc<Rule>,
    pod: UdpSocket,
    activity: Mutex<Activity>,
    closed: CancellationToken,
}

#[derive(Clone, Copy)]
struct Activity {
    last_sent: Instant,
    last_reply: Option<Instant>,
    idle_timeout: Duration,
    transferred: Transferred,
    failure: Option<Cause>,
}

impl Flow {
    fn new(rule: Arc<Rule>, pod: UdpSocket) -> Self {
        let activity = Activity {
            last_sent: Instant::now(),
            last_reply: None,
            idle_timeout: IDLE_TIMEOUT,
            transferred: Transferred::default(),
            failure: None,
        };
        Self { rule, pod, activity: Mutex::new(activity), closed: CancellationToken::new() }
    }

    /// Whether the session may go on under the port's current rule.
    fn follows(&self, rule: &Arc<Rule>) -> bool {
        Arc::ptr_eq(&self.rule, rule) || self.rule.backends == rule.backends
    }

    fn send(&self, data: &[u8]) {
        // tokio's `try_send` would fail until it has seen the new socket become writable.
        if let Err(error) = SockRef::from(&self.pod).send(data) {
            return self.note_error(&error);
        }
        let mut activity = self.activity.lock();
        activity.last_sent = Instant::now();
        activity.transferred.from_client += data.len() as u64;
        if activity.last_reply.is_some() {
            activity.idle_timeout = STREAM_IDLE_TIMEOUT;
        }
    }

    /// Ends the session if the pod cannot be reached, so that the next datagram tries another.
    /// Other errors, such as a full queue or a datagram that is too large, only lose one datagram.
    fn note_error(&self, error: &io::Error) {
        let cause = match error.kind() {
            io::ErrorKind::ConnectionRefused => Cause::ConnectRefused,
            io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable => {
                Cause::Unreachable
            }
            _ => return,
        };
        self.activity.lock().failure = Some(cause);
        self.closed.cancel();
    }

    /// Forwards replies until the session ends.
    async fn relay(&self, endpoint: &Endpoint, client: &ClientSocket, ends: Ends) {
        let replies = async {
            while !self.closed.is_cancelled() {
                let interest = Interest::READABLE | Interest::ERROR;
                let relayed = self.pod.async_io(interest, || self.relay_one(client, ends)).await;
                if let Err(error) = relayed {
                    self.note_error(&error);
                }
            }
        };
        let retired = async {
            endpoint.removed().await;
            tokio::time::sleep(LAST_REPLY_TIMEOUT).await;
        };
        tokio::select! {
            () = replies => {}
            () = retired => {}
            () = self.idle() => {}
            () = self.closed.cancelled() => {}
        }
        self.closed.cancel();
    }

    /// The buffer is on the stack, so that an idle session holds none.
    fn relay_one(&self, client: &ClientSocket, ends: Ends) -> io::Result<()> {
        let mut buffer = [0; MAX_DATAGRAM_BYTES];
        let length = recv(self.pod.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
        {
            let mut activity = self.activity.lock();
            activity.last_reply = Some(Instant::now());
            activity.transferred.from_pod += length as u64;
        }
        if let Err(error) = client.reply(&buffer[..length], ends) {
            tracing::debug!(client = %ends.client, %error, "dropped a reply");
        }
        Ok(())
    }

    async fn idle(&self) {
        loop {
            let Activity { last_sent, last_reply, idle_timeout, .. } = *self.activity.lock();
            let deadline = last_reply.map_or(last_sent, |it| it.max(last_sent)) + idle_timeout;
            if deadline <= Instant::now() {
                return;
            }
            sleep_until(deadline).await;
        }
    }
}
