//! Serves tunnels, which are streams for logs, exec, attach, port-forwarding and HTTP. The agent
//! opens a tunnel whenever a server asks for one in the session, so the agent does not have to
//! listen on a port.
//!
//! Each tunnel has its own connection to the server. A client that stops reading therefore only
//! blocks its own tunnel, and never delays a heartbeat.

mod containers;
mod http;
mod inbound;
mod input;
mod logs;
mod options;
mod outbound;
mod ports;
mod remote_command;

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use kontiki_agent_core::cache::ObjectCache;
use kontiki_agent_core::node::NodeInfo;
use kontiki_base::limits::TUNNEL_CHUNKS;
use kontiki_base::status::Reason;
use kontiki_base::trace;
use kontiki_network::PodNetwork;
use kontiki_proto::node::open_tunnel::Request as Open;
use kontiki_proto::node::{OpenTunnel, TunnelHello, TunnelRequest, tunnel_request};
use kontiki_runtime::Runtime;
use tokio::sync::mpsc;
use tonic::transport::Channel;

use self::inbound::Inbound;
use self::outbound::Outbound;
use crate::http_api::HttpApi;
use crate::start_gates::StartGates;

/// How long a process or a pod's port may take to read the rest of its input after the client has
/// disconnected.
const INPUT_TIMEOUT: Duration = Duration::from_secs(3600);

pub struct StreamServer {
    pub node: Arc<NodeInfo>,
    pub runtime: Arc<dyn Runtime>,
    pub cache: Arc<ObjectCache>,
    pub pod_network: Arc<dyn PodNetwork>,
    pub http_api: Arc<HttpApi>,
    pub start_gates: Arc<StartGates>,
}

impl StreamServer {
    /// Serves one tunnel to its end, over the connection that `connect` opens.
    pub async fn serve(self: Arc<Self>, connect: impl Future<Output = Channel>, open: OpenTunnel) {
        let context = open.traceparent.clone();
        let node_name = self.node.name.clone();
        let serving = self.serve_one(connect, open);
        trace::remote_child_span(Some(&context), "tunnel", || node_name, serving).await;
    }

    async fn serve_one(self: Arc<Self>, connect: impl Future<Output = Channel>, open: OpenTunnel) {
        let channel = connect.await;
        let (sender, receiver) = mpsc::channel(TUNNEL_CHUNKS);
        let hello = TunnelHello { tunnel_id: open.tunnel_id, node_name: self.node.name.clone() };
        let first = tunnel_request::Message::Hello(hello);
        let first = TunnelRequest { message: Some(first) };
        if sender.send(first).await.is_err() {
            return;
        }
        let mut inbound = match Inbound::open(channel, receiver).await {
            Ok(inbound) => inbound,
            Err(error) => {
                tracing::debug!(%error, "a tunnel was refused");
                return;
            }
        };
        let outbound = Outbound::new(sender.clone());
        let serving = async {
            self.dispatch(open.request, &mut inbound, outbound).await;
            // Wait until the server has read everything and closes the stream. Dropping it earlier
            // would discard the last messages.
            while let Some(Ok(_)) = inbound.next().await {}
        };
        // Even if the server accepts no more output, keep delivering the input that has already
        // arrived, for up to `INPUT_TIMEOUT`.
        let abandoned = async {
            sender.closed().await;
            tokio::time::sleep(INPUT_TIMEOUT).await;
        };
        tokio::select! {
            () = serving => {}
            () = abandoned => {}
        }
    }

    async fn dispatch(&self, request: Option<Open>, inbound: &mut Inbound, outbound: Outbound) {
        let ended = match request {
            Some(Open::Log(request)) => logs::serve(self, &request, inbound, &outbound).await,
            Some(Open::Exec(request)) => {
                remote_command::exec(self, request, inbound, &outbound).await
            }
            Some(Open::Attach(request)) => {
                remote_command::attach(self, &request, inbound, &outbound).await
            }
            Some(Open::PortForward(request)) => {
                ports::forward(self, &request, inbound, &outbound).await
            }
            Some(Open::PodDial(request)) => {
                ports::dial(&self.cache, &request, inbound, &outbound).await
            }
            Some(Open::NodeHttp(_)) => http::serve(&self.http_api, inbound, &outbound).await,
            None => {
                Err(Failure::new(Reason::BadRequest, "this agent does not support the request"))
            }
        };
        outbound.end(ended).await;
    }
}

/// Why a tunnel could not be served, or ended early.
#[derive(Debug)]
pub(crate) struct Failure {
    reason: Reason,
    message: String,
}

impl Failure {
    fn new(reason: Reason, message: impl Into<String>) -> Self {
        Self { reason, message: message.into() }
    }

    /// The failure for a tunnel that the server has closed. If the server is shutting down, the
    /// client is still connected, and must not mistake partial data for the complete data.
    fn interrupted() -> Self {
        Self::new(Reason::ServiceUnavailable, "the server closed the stream early. Try again.")
    }
}

/// Clients get the engine's message unchanged, like from a kubelet.
impl From<kontiki_runtime::Error> for Failure {
    fn from(error: kontiki_runtime::Error) -> Self {
        let reason = match error {
            kontiki_runtime::Error::NotFound(_) => Reason::NotFound,
            _ => Reason::InternalError,
        };
        Self::new(reason, error.to_string())
    }
}
