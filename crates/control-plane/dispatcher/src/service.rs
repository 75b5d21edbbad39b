//! The gRPC service: authenticates calls and passes them on to `session`, `tunnel` and `pod_tokens`.

use std::sync::Arc;

use futures::StreamExt;
use futures::stream::BoxStream;
use kontiki_apiserver::ApiServer;
use kontiki_base::limits;
use kontiki_failover::SessionActivity;
use kontiki_proto::node::node_service_server::{NodeService, NodeServiceServer};
use kontiki_proto::node::tunnel_request::Message;
use kontiki_proto::node::{
    RequestTokenRequest, RequestTokenResponse, SessionRequest, TunnelRequest, TunnelResponse,
};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::{LayerExt as _, Layered};
use tonic::{Request, Response, Status, Streaming};
use tower::util::{MapResponse, MapResponseLayer};

use crate::dispatcher::SessionResponses;
use crate::identity::caller;
use crate::session::body;
use crate::{Dispatcher, pod_tokens, tunnel};

type HttpResponse = http::Response<tonic::body::Body>;

/// The gRPC service, with the layer that encodes the messages of sessions.
pub type NodeRoutes = Layered<
    MapResponse<NodeServiceServer<NodeServiceHandler>, fn(HttpResponse) -> HttpResponse>,
    NodeServiceServer<NodeServiceHandler>,
>;

/// Implements `kontiki.node.v1.NodeService`.
pub struct NodeServiceHandler {
    pub(crate) dispatcher: Dispatcher,
    pub(crate) api: ApiServer,
}

impl NodeServiceHandler {
    pub(crate) fn into_routes(self) -> NodeRoutes {
        let server = NodeServiceServer::new(self)
            .max_decoding_message_size(limits::RPC_MESSAGE_BYTES)
            .max_encoding_message_size(limits::RPC_MESSAGE_BYTES);
        MapResponseLayer::new(body::install as fn(HttpResponse) -> HttpResponse).named_layer(server)
    }
}

#[tonic::async_trait]
impl NodeService for NodeServiceHandler {
    type SessionStream = SessionResponses;
    type TunnelStream = BoxStream<'static, Result<TunnelResponse, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<SessionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let caller = caller(&request, self.dispatcher.replica.now_unix_ms())?;
        let activity = request.extensions().get::<SessionActivity>();
        let activity = activity.cloned().unwrap_or_default();
        activity.record_session();
        let incoming = request.into_inner().boxed();
        let admission = Arc::new(self.api.clone());
        let responses = self.dispatcher.open_session(caller, incoming, admission);
        Ok(body::response(responses, activity))
    }

    async fn tunnel(
        &self,
        request: Request<Streaming<TunnelRequest>>,
    ) -> Result<Response<Self::TunnelStream>, Status> {
        let replica = &self.dispatcher.replica;
        let caller = caller(&request, replica.now_unix_ms())?;
        let mut incoming = request.into_inner();
        let first = timeout(limits::HANDSHAKE_TIMEOUT, incoming.message())
            .await
            .map_err(|_| Status::deadline_exceeded("timed out waiting for TunnelHello"))??;
        let Some(Message::Hello(hello)) = first.and_then(|request| request.message) else {
            return Err(Status::invalid_argument(
                "the first message of a tunnel must be TunnelHello",
            ));
        };
        caller.authorize(&hello.node_name)?;
        let outgoing = replica.tunnels.accept(&hello, incoming.boxed())?;
        let responses = ReceiverStream::new(outgoing).map(|frame| Ok(tunnel::response(frame)));
        Ok(Response::new(responses.boxed()))
    }

    async fn request_token(
        &self,
        request: Request<RequestTokenRequest>,
    ) -> Result<Response<RequestTokenResponse>, Status> {
        // Only nodes may use this call. Other users can request tokens through the API.
        caller(&request, self.dispatcher.replica.now_unix_ms())?;
        let (_, extensions, request) = request.into_parts();
        let issued = pod_tokens::issue(&self.api, extensions.get(), request).await?;
        Ok(Response::new(issued))
    }
}
