//! The wire of a session: connecting, the first message, sending and receiving.

use std::time::Duration;

use bytes::Bytes;
use kontiki_base::limits::{
    CONNECTION_WINDOW_BYTES, RPC_MESSAGE_BYTES, STREAM_WINDOW_BYTES, TUNNEL_FRAME_BYTES,
};
use kontiki_base::random::Random;
use kontiki_failover::{Connection, describe};
use kontiki_proto::node::node_service_client::NodeServiceClient;
use kontiki_proto::node::{
    Heartbeat, Hello, SessionRequest, SessionResponse, StatusBatch, Welcome, session_request,
    session_response,
};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use crate::config::{AgentConfig, NetworkConfig};
use crate::hollow::Seat;
use crate::node::Node;
use crate::node_status::{self, Health};
use crate::{Error, machine};

const CONNECT: Duration = Duration::from_secs(5);
/// Longest wait until a server accepts the stream of a session.
const ACCEPT: Duration = Duration::from_secs(15);
const KEEPALIVE: Duration = Duration::from_secs(10);
const KEEPALIVE_ANSWER: Duration = Duration::from_secs(10);
/// Bytes that a tunnel may have under way towards the agent.
const TUNNEL_WINDOW_BYTES: u32 = 1024 * 1024;
/// Messages towards the server that wait for the wire.
const OUTGOING: usize = 32;

/// How a session ended.
#[derive(Debug, thiserror::Error)]
pub enum End {
    /// The server or the network between.
    #[error("{0}")]
    Broken(String),
    /// The server is stopping.
    #[error("the server asks to go elsewhere: {0}")]
    Redirected(String),
    /// An assignment did not follow the last one.
    #[error("an assignment is missing; asking for all of it again")]
    OutOfSequence,
    /// No welcome.
    #[error("the server does not answer")]
    Silent,
    /// Trying again would not help.
    #[error("{0}")]
    Fatal(Error),
}

/// An open session.
pub struct Link {
    channel: Channel,
    client: NodeServiceClient<Channel>,
    outgoing: mpsc::Sender<SessionRequest>,
    incoming: Streaming<SessionResponse>,
    n_heartbeats: u64,
}

impl Link {
    /// Opens the stream and says hello.
    pub async fn open(
        config: &AgentConfig,
        channel: Channel,
        node: &Node,
        health: &Health,
        running_pod_uids: Vec<String>,
    ) -> Result<Self, End> {
        let mut client = NodeServiceClient::new(channel.clone())
            .max_decoding_message_size(RPC_MESSAGE_BYTES)
            .max_encoding_message_size(RPC_MESSAGE_BYTES);
        let (outgoing, receiver) = mpsc::channel(OUTGOING);
        let hello = hello(config, node, health, running_pod_uids);
        let first = SessionRequest {
            message: Some(session_request::Message::Hello(hello)),
        };
        outgoing
            .send(first)
            .await
            .map_err(|error| End::Broken(error.to_string()))?;
        let opening = client.session(ReceiverStream::new(receiver));
        let response = tokio::time::timeout(ACCEPT, opening).await;
        let incoming = response
            .map_err(|_| End::Silent)?
            .map_err(broken)?
            .into_inner();
        Ok(Self {
            channel,
            client,
            outgoing,
            incoming,
            n_heartbeats: 0,
        })
    }

    /// The server's first message.
    pub async fn welcome(&mut self) -> Result<Welcome, End> {
        match self.next().await? {
            session_response::Message::Welcome(welcome) => Ok(welcome),
            session_response::Message::Redirect(redirect) => Err(End::Redirected(redirect.reason)),
            _ => Err(End::Broken(
                "the server does not begin with a welcome".into(),
            )),
        }
    }

    /// The server's next message.
    pub async fn next(&mut self) -> Result<session_response::Message, End> {
        loop {
            match self.incoming.message().await.map_err(broken)? {
                Some(SessionResponse {
                    message: Some(message),
                }) => return Ok(message),
                // A message of a newer server.
                Some(SessionResponse { message: None }) => {}
                None => return Err(End::Broken("the server closed the session".into())),
            }
        }
    }

    /// Proof of life.
    pub async fn heartbeat(&mut self) -> Result<(), End> {
        self.n_heartbeats += 1;
        let heartbeat = Heartbeat {
            sequence: self.n_heartbeats,
        };
        self.send(session_request::Message::Heartbeat(heartbeat))
            .await
    }

    /// Statuses and events.
    pub async fn statuses(&self, batch: StatusBatch) -> Result<(), End> {
        self.send(session_request::Message::Statuses(batch)).await
    }

    async fn send(&self, message: session_request::Message) -> Result<(), End> {
        let request = SessionRequest {
            message: Some(message),
        };
        let sent = self.outgoing.send(request).await;
        sent.map_err(|_| End::Broken("the server stopped listening".into()))
    }

    /// The connection.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// A client on the same connection.
    pub fn client(&self) -> NodeServiceClient<Channel> {
        self.client.clone()
    }
}

/// The first message: what this node is, and what runs on it.
pub fn hello(
    config: &AgentConfig,
    node: &Node,
    health: &Health,
    running_pod_uids: Vec<String>,
) -> Hello {
    let object = node_status::object(config, node, health, node.now_ms());
    Hello {
        node_name: node.name.clone(),
        boot_id: machine::boot_id(),
        node_json: Bytes::from(object.to_string()),
        running_pod_uids,
        agent_version: config.version.clone(),
        serves_ingress: config.ingress.is_some(),
        without_network: config.network == NetworkConfig::Hollow,
    }
}

/// A connection for one tunnel.
pub async fn tunnel(config: &AgentConfig, server: &str) -> Result<Channel, End> {
    let endpoint = endpoint(config, server)?
        .initial_stream_window_size(TUNNEL_WINDOW_BYTES)
        .initial_connection_window_size(TUNNEL_WINDOW_BYTES)
        .max_frame_size(TUNNEL_FRAME_BYTES);
    open(endpoint).await
}

/// The replica that a session is opened with.
pub struct Server {
    /// Its `host:port`.
    pub endpoint: String,
    /// The connection to it.
    pub channel: Channel,
    /// None for a hollow node: a stream of replica lists for each would double the streams on their shared connections.
    followed: Option<Box<Connection>>,
    _seat: Option<Seat>,
}

impl Server {
    /// Connects to a replica that serves.
    pub async fn connect(config: &AgentConfig) -> Result<Self, End> {
        let first = config.replicas.candidates().into_iter().next();
        let first = first.ok_or_else(|| End::Broken("no replica is known".into()))?;
        if let Some(host) = &config.host {
            let connect = || endpoint(config, &first).map(|it| it.connect_lazy());
            let (channel, seat) = host.join(&first, connect)?;
            return Ok(Self {
                endpoint: first,
                channel,
                followed: None,
                _seat: Some(seat),
            });
        }
        // An unusable identity would fail at every replica, for ever.
        if let Err(fatal @ End::Fatal(_)) = endpoint(config, &first) {
            return Err(fatal);
        }
        let dial = |server: String| async move { open(endpoint(config, &server)?).await };
        // Boxed, so that its memory is freed while the session lasts.
        let connection = Box::pin(config.replicas.connect(dial)).await;
        let connection = connection.map_err(|error| End::Broken(error.to_string()))?;
        Ok(Self {
            endpoint: connection.endpoint.clone(),
            channel: connection.channel.clone(),
            followed: Some(Box::new(connection)),
            _seat: None,
        })
    }

    /// Runs `session` until it ends or the replica no longer serves. The next session then starts with another replica.
    pub async fn while_serving<T>(
        mut self,
        config: &AgentConfig,
        session: impl Future<Output = Result<T, End>>,
    ) -> Result<T, End> {
        let following = async {
            match &mut self.followed {
                Some(connection) => Box::pin(config.replicas.follow(connection)).await,
                None => std::future::pending().await,
            }
        };
        let ended = tokio::select! {
            biased;
            ended = session => ended,
            failure = following => Err(End::Broken(failure.to_string())),
        };
        ended.inspect_err(|_| config.replicas.report_failure(&self.endpoint))
    }
}

fn endpoint(config: &AgentConfig, server: &str) -> Result<Endpoint, End> {
    let tls = config.tls.tls();
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(&tls.ca_pem))
        .identity(Identity::from_pem(&tls.cert_pem, &tls.key_pem))
        .domain_name(&tls.server_name);
    let endpoint = Endpoint::from_shared(format!("https://{server}"))
        .map_err(|error| End::Broken(format!("{server}: {error}")))?
        .tls_config(tls)
        .map_err(|error| End::Fatal(Error::Tls(error.to_string())))?;
    Ok(endpoint
        .connect_timeout(CONNECT)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE_ANSWER)
        .keep_alive_while_idle(true))
}

async fn open(endpoint: Endpoint) -> Result<Channel, End> {
    let channel = endpoint.connect().await;
    channel.map_err(|error| End::Broken(format!("cannot connect: {}", describe(&error))))
}

fn broken(status: tonic::Status) -> End {
    // An error of the transport, such as a refused certificate, only names its cause in its source.
    let why =
        std::error::Error::source(&status).map_or_else(|| status.message().to_owned(), describe);
    End::Broken(format!("{:?}: {why}", status.code()))
}

/// The moment of the next heartbeat: a period with a tenth taken off or added.
pub fn jittered(period: Duration, random: &dyn Random) -> Instant {
    let spread_ms = (period.as_millis() as u64 / 10).max(1);
    let offset = Duration::from_millis(random.below(2 * spread_ms));
    Instant::now() + period.saturating_sub(Duration::from_millis(spread_ms)) + offset
}
