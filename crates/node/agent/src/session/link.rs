//! The transport of a session: connecting, the handshake, sending and receiving.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use kontiki_agent_core::machine;
use kontiki_base::limits::{
    CONNECTION_WINDOW_BYTES, RPC_MESSAGE_BYTES, STREAM_WINDOW_BYTES, TUNNEL_FRAME_BYTES,
};
use kontiki_base::random::Random;
use kontiki_failover::{Connection, NODE_RETIRED_HEADER, SessionActivity, root_cause};
use kontiki_feed::FeedCache;
use kontiki_internal_proto::node::{
    Hello, NeighbourReport, SessionRequest, SessionResponse, session_request, session_response,
};
use kontiki_internal_proto::session::{self, Requests, Responses};
use kontiki_proto::node::node_service_client::NodeServiceClient;
use kontiki_proto::node::{Heartbeat, StatusBatch, Welcome};
use tokio::time::Instant;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use crate::error::Error;
use crate::hollow_host::SessionSlot;
use crate::node_status::{Health, StatusReporter};
use crate::setup::Setup;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Longest wait until a server accepts the stream of a session.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(15);
const KEEPALIVE: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// The flow control window of a tunnel towards the agent.
const TUNNEL_WINDOW_BYTES: u32 = 1024 * 1024;

#[derive(Debug, thiserror::Error)]
pub enum SessionEnd {
    #[error("{0}")]
    Broken(String),
    #[error("redirected by the server: {0}")]
    Redirected(String),
    #[error("missed an update from the server; requesting all objects again")]
    OutOfSequence,
    #[error("{0}; requesting all objects again")]
    Feed(#[from] kontiki_feed::Error),
    /// The server did not accept the stream or send a `Welcome` in time.
    #[error("the server did not respond in time")]
    TimedOut,
    /// The node's certificate has been revoked and its Node deleted. The node can join again with a
    /// new token.
    #[error("{0}")]
    Retired(String),
    /// Trying again would not help.
    #[error("{0}")]
    Fatal(Error),
}

pub struct Link {
    channel: Channel,
    outgoing: Requests,
    incoming: Responses,
    activity: SessionActivity,
    n_heartbeats: u64,
}

impl Link {
    /// Opens the session's stream and sends `Hello`. The `Hello` asks for the feed of Services and
    /// endpoints, unless the node has no network, and names what `cache` already has.
    pub async fn open(
        setup: &Setup,
        channel: Channel,
        activity: SessionActivity,
        status: &StatusReporter,
        health: &Health,
        running_pod_uids: Vec<String>,
        cache: &FeedCache,
    ) -> Result<Self, SessionEnd> {
        let mut hello = hello(setup, status, health, running_pod_uids);
        hello.feed = (!hello.without_network).then(|| cache.request());
        hello.digests = Some(cache.digests());
        // Boxed, so that the future's memory is freed once the session is open.
        let opening = Box::pin(session::open(channel.clone(), hello));
        let opened = tokio::time::timeout(ACCEPT_TIMEOUT, opening).await;
        let (outgoing, incoming) = opened.map_err(|_| SessionEnd::TimedOut)?.map_err(broken)?;
        Ok(Self { channel, outgoing, incoming, activity, n_heartbeats: 0 })
    }

    pub async fn welcome(&mut self) -> Result<Welcome, SessionEnd> {
        match self.next().await? {
            session_response::Message::Welcome(welcome) => Ok(welcome),
            session_response::Message::Redirect(redirect) => {
                Err(SessionEnd::Redirected(redirect.reason))
            }
            _ => Err(SessionEnd::Broken("the server's first message is not a Welcome".into())),
        }
    }

    pub async fn next(&mut self) -> Result<session_response::Message, SessionEnd> {
        loop {
            let response = self.incoming.next().await.transpose().map_err(broken)?;
            self.activity.record_message();
            match response {
                Some(SessionResponse { message: Some(message) }) => return Ok(message),
                // An unknown message of a newer server.
                Some(SessionResponse { message: None }) => {}
                None => return Err(SessionEnd::Broken("the server closed the session".into())),
            }
        }
    }

    pub async fn heartbeat(&mut self) -> Result<(), SessionEnd> {
        self.n_heartbeats += 1;
        let heartbeat = Heartbeat { sequence: self.n_heartbeats };
        self.send(session_request::Message::Heartbeat(heartbeat)).await
    }

    pub async fn neighbours(&mut self, report: NeighbourReport) -> Result<(), SessionEnd> {
        self.send(session_request::Message::Neighbours(report)).await
    }

    pub async fn statuses(&mut self, batch: StatusBatch) -> Result<(), SessionEnd> {
        self.send(session_request::Message::Statuses(batch)).await
    }

    async fn send(&mut self, message: session_request::Message) -> Result<(), SessionEnd> {
        let sent = self.outgoing.send(SessionRequest { message: Some(message) }).await;
        sent.map_err(|_| SessionEnd::Broken("the server stopped listening".into()))
    }

    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// The client for requesting tokens.
    pub fn client(&self) -> NodeServiceClient<Channel> {
        NodeServiceClient::new(self.channel())
            .max_decoding_message_size(RPC_MESSAGE_BYTES)
            .max_encoding_message_size(RPC_MESSAGE_BYTES)
    }
}

/// The first message of a session, with the Node object and the running pods.
pub fn hello(
    setup: &Setup,
    status: &StatusReporter,
    health: &Health,
    running_pod_uids: Vec<String>,
) -> Hello {
    let object = status.object(setup, health, status.node.now_ms());
    Hello {
        node_name: status.node.name.clone(),
        boot_id: machine::boot_id(),
        node_json: Bytes::from(object.to_string()),
        running_pod_uids,
        agent_version: setup.version.clone(),
        serves_ingress: setup.parsed.ingress.is_some(),
        without_network: !status.network.pod_network.carries_traffic(),
        feed: None,
        registration: Some(setup.parsed.registration.clone()),
        digests: None,
    }
}

/// Opens a separate connection for a tunnel. If that fails, falls back to `session`, which is the
/// connection of the session.
pub async fn tunnel(setup: Setup, server: String, session: Channel) -> Channel {
    open_for_tunnel(&setup, &server).await.unwrap_or_else(|error| {
        tracing::debug!(server, %error, "failed to open a connection for a tunnel; using the connection of the session");
        session
    })
}

async fn open_for_tunnel(setup: &Setup, server: &str) -> Result<Channel, SessionEnd> {
    let endpoint = endpoint(setup, server)?
        .initial_stream_window_size(TUNNEL_WINDOW_BYTES)
        .initial_connection_window_size(TUNNEL_WINDOW_BYTES)
        .max_frame_size(TUNNEL_FRAME_BYTES);
    open(endpoint).await
}

pub struct Server {
    /// The server's `host:port`.
    pub endpoint: String,
    pub channel: Channel,
    pub activity: SessionActivity,
    /// The connection on which the agent follows the list of serving replicas. Hollow nodes have
    /// none, because one such stream per node would double the streams on their shared connections.
    followed: Option<Box<Connection>>,
    _slot: Option<SessionSlot>,
}

impl Server {
    pub async fn connect(setup: &Setup) -> Result<Self, SessionEnd> {
        let first = setup
            .replicas
            .candidates()
            .into_iter()
            .next()
            .ok_or_else(|| SessionEnd::Broken("no replica is known".into()))?;
        if let Some(host) = &setup.hollow_host {
            let connect = || endpoint(setup, &first).map(|it| it.connect_lazy());
            let (channel, slot) = host.join(&first, connect)?;
            return Ok(Self {
                endpoint: first,
                channel,
                activity: SessionActivity::default(),
                followed: None,
                _slot: Some(slot),
            });
        }
        // Give up if the node's TLS identity is unusable, because every replica would fail forever.
        if let Err(fatal @ SessionEnd::Fatal(_)) = endpoint(setup, &first) {
            return Err(fatal);
        }
        let dial = |server: String| async move { open(endpoint(setup, &server)?).await };
        // Boxed, so that its memory is freed while the session lasts.
        let connection = Box::pin(setup.replicas.connect(dial))
            .await
            .map_err(|error| SessionEnd::Broken(error.to_string()))?;
        Ok(Self {
            endpoint: connection.endpoint.clone(),
            channel: connection.channel.clone(),
            activity: connection.activity.clone(),
            followed: Some(Box::new(connection)),
            _slot: None,
        })
    }

    /// Runs `session` until it ends or the replica no longer serves. The next session then starts
    /// with another replica.
    pub async fn while_serving<T>(
        mut self,
        setup: &Setup,
        session: impl Future<Output = Result<T, SessionEnd>>,
    ) -> Result<T, SessionEnd> {
        let following = async {
            match &mut self.followed {
                Some(connection) => Box::pin(setup.replicas.follow(connection)).await,
                None => std::future::pending().await,
            }
        };
        let ended = tokio::select! {
            biased;
            ended = session => ended,
            failure = following => Err(SessionEnd::Broken(failure.to_string())),
        };
        ended.inspect_err(|_| setup.replicas.report_failure(&self.endpoint))
    }
}

fn endpoint(setup: &Setup, server: &str) -> Result<Endpoint, SessionEnd> {
    let tls = setup.tls.tls();
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(&tls.ca_pem))
        .identity(Identity::from_pem(&tls.cert_pem, &tls.key_pem))
        .timeout(kontiki_base::limits::HANDSHAKE_TIMEOUT)
        .domain_name(&tls.server_name);
    let endpoint = Endpoint::from_shared(format!("https://{server}"))
        .map_err(|error| SessionEnd::Broken(format!("{server}: {error}")))?
        .tls_config(tls)
        .map_err(|error| SessionEnd::Fatal(Error::Tls(error)))?;
    Ok(endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true))
}

async fn open(endpoint: Endpoint) -> Result<Channel, SessionEnd> {
    let channel = endpoint.connect().await;
    channel.map_err(|error| SessionEnd::Broken(format!("cannot connect: {}", root_cause(&error))))
}

fn broken(status: tonic::Status) -> SessionEnd {
    if status.metadata().contains_key(NODE_RETIRED_HEADER) {
        return SessionEnd::Retired(status.message().to_owned());
    }
    // For a transport error, such as a refused certificate, the cause is only in the error's
    // source.
    let reason =
        std::error::Error::source(&status).map_or_else(|| status.message().to_owned(), root_cause);
    SessionEnd::Broken(format!("{:?}: {reason}", status.code()))
}

/// The time of the next heartbeat: one period from now, with a jitter of 10%.
pub fn jittered(period: Duration, random: &dyn Random) -> Instant {
    let spread_ms = (period.as_millis() as u64 / 10).max(1);
    let offset = Duration::from_millis(random.below(2 * spread_ms));
    Instant::now() + period.saturating_sub(Duration::from_millis(spread_ms)) + offset
}
