//! The gRPC services: authenticate calls and pass them on to `session`, `tunnel` and `pod_tokens`.

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use kontiki_apiserver::ApiServer;
use kontiki_apiserver::authn::PeerCert;
use kontiki_base::limits;
use kontiki_failover::SessionActivity;
use kontiki_internal_proto::node::node_service_server::{NodeService, NodeServiceServer};
use kontiki_internal_proto::node::{
    ReviewCertificateRequest, ReviewCertificateResponse, SessionRequest,
};
use kontiki_internal_proto::v1::node::{request_from_v1, response_to_v1};
use kontiki_proto::node::tunnel_request::Message;
use kontiki_proto::node::{
    self as v1, RequestTokenRequest, RequestTokenResponse, TunnelRequest, TunnelResponse,
};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::{LayerExt as _, Routes};
use tonic::{Request, Response, Status, Streaming};
use tower::util::MapResponseLayer;

use crate::dispatcher::SessionResponses;
use crate::identity::caller;
use crate::session::{Incoming, body};
use crate::{Dispatcher, pod_tokens, tunnel};

type HttpResponse = http::Response<tonic::body::Body>;

/// Implements both versions of `NodeService`.
#[derive(Clone)]
pub(crate) struct NodeServiceHandler {
    pub(crate) dispatcher: Dispatcher,
    pub(crate) api: ApiServer,
}

impl NodeServiceHandler {
    /// Adds both services, with the layer that encodes the messages of sessions.
    pub(crate) fn add_to(self, routes: Routes) -> Routes {
        let first = v1::node_service_server::NodeServiceServer::new(self.clone())
            .max_decoding_message_size(limits::RPC_MESSAGE_BYTES)
            .max_encoding_message_size(limits::RPC_MESSAGE_BYTES);
        let second = NodeServiceServer::new(self)
            .max_decoding_message_size(limits::RPC_MESSAGE_BYTES)
            .max_encoding_message_size(limits::RPC_MESSAGE_BYTES);
        let layer = MapResponseLayer::new(body::install as fn(HttpResponse) -> HttpResponse);
        routes.add_service(layer.named_layer(first)).add_service(layer.named_layer(second))
    }

    /// Authenticates the caller, and starts a session of either version.
    fn start_session(
        &self,
        request: Request<Incoming>,
    ) -> Result<(SessionResponses, SessionActivity), Status> {
        let caller = caller(&request, self.dispatcher.replica.now_unix_ms())?;
        let activity = request.extensions().get::<SessionActivity>().cloned().unwrap_or_default();
        activity.record_session();
        let admission = Arc::new(self.api.clone());
        Ok((self.dispatcher.open_session(caller, request.into_inner(), admission), activity))
    }
}

#[tonic::async_trait]
impl NodeService for NodeServiceHandler {
    type SessionStream = SessionResponses;

    async fn session(
        &self,
        request: Request<Streaming<SessionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let (responses, activity) = self.start_session(request.map(|it| it.boxed()))?;
        Ok(body::response(responses, activity))
    }

    async fn review_certificate(
        &self,
        request: Request<ReviewCertificateRequest>,
    ) -> Result<Response<ReviewCertificateResponse>, Status> {
        caller(&request, self.dispatcher.replica.now_unix_ms())?;
        let PeerCert(cert) = PeerCert::new(request.into_inner().certificate_der);
        Ok(Response::new(match self.api.review_certificate(&cert) {
            Ok(user) => ReviewCertificateResponse { username: user.name, groups: user.groups },
            Err(_) => ReviewCertificateResponse::default(),
        }))
    }
}

#[tonic::async_trait]
impl v1::node_service_server::NodeService for NodeServiceHandler {
    type SessionStream = BoxStream<'static, Result<v1::SessionResponse, Status>>;
    type TunnelStream = BoxStream<'static, Result<TunnelResponse, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::SessionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let request = request.map(|it| it.map_ok(request_from_v1).boxed());
        let (responses, activity) = self.start_session(request)?;
        Ok(body::response(responses.map_ok(response_to_v1).boxed(), activity))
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

#[cfg(test)]
mod tests {
    use futures::stream;
    use serde_json::json;

    use super::*;
    use crate::testing::TestCluster;

    /// The resources in the complete assignment of an agent that speaks the first version.
    async fn resources_for(cluster: &Arc<TestCluster>, feed: Option<&str>) -> Vec<String> {
        let mut node = json!({"metadata": {}});
        if let Some(feed) = feed {
            node["metadata"]["annotations"] = json!({"kontiki.io/feed": feed});
        }
        let node_json = node.to_string().into();
        let hello = v1::Hello { node_name: "n1".into(), node_json, ..v1::Hello::default() };
        let message = Some(v1::session_request::Message::Hello(hello));
        let requests = stream::iter([Ok(request_from_v1(v1::SessionRequest { message }))]);
        let dispatcher = cluster.replica(1);
        let mut responses = dispatcher.session("n1", requests.chain(stream::pending()));
        loop {
            let response = response_to_v1(responses.next().await.unwrap().unwrap());
            if let Some(v1::session_response::Message::Assignment(complete)) = response.message {
                assert!(complete.complete && !complete.more);
                return complete.changes.into_iter().map(|change| change.resource).collect();
            }
        }
    }

    #[tokio::test]
    async fn agents_of_the_first_version_get_the_form_that_they_ask_for() {
        let cluster = TestCluster::new();
        cluster.put("services", "default", "web", json!({"spec": {}}));
        assert_eq!(resources_for(&cluster, None).await, ["nodes.own", "services", "nodes"]);
        assert_eq!(resources_for(&cluster, Some("1")).await, ["nodes.own", "feed"]);
        let compressed = resources_for(&cluster, Some("1:lz4")).await;
        assert_eq!(compressed, ["nodes.own", "feed", "lz4.feed", "feed"]);
        let stored = cluster.get("nodes", "", "n1").unwrap().value();
        assert!(stored["metadata"]["annotations"]["kontiki.io/feed"].is_null());
    }
}
