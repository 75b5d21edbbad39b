//! Tests of the choice of the protocol's version, against fake replicas on loopback.

use kontiki_base::task::{TaskKind, spawn};
use kontiki_proto::node::node_service_server::{
    NodeService as V1Service, NodeServiceServer as V1Server,
};
use kontiki_proto::node::{self as v1, Heartbeat, Redirect};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::service::Routes;
use tonic::transport::Server;
use tonic::{Request, Response, Streaming};

use super::*;
use crate::node::node_service_server::{NodeService, NodeServiceServer};
use crate::node::{
    FeedRequest, ReviewCertificateRequest, ReviewCertificateResponse, session_response,
};

/// Answers each request with a Redirect that describes it.
struct FakeReplica {
    /// The error with which the second version refuses sessions.
    refusal: Option<Code>,
}

#[tonic::async_trait]
impl NodeService for FakeReplica {
    type SessionStream = Responses;

    async fn session(
        &self,
        request: Request<Streaming<SessionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        if let Some(code) = self.refusal {
            return Err(Status::new(code, "refused"));
        }
        Ok(Response::new(request.into_inner().map_ok(describe).boxed()))
    }

    async fn review_certificate(
        &self,
        _: Request<ReviewCertificateRequest>,
    ) -> Result<Response<ReviewCertificateResponse>, Status> {
        Err(Status::not_found("no certificate"))
    }
}

#[tonic::async_trait]
impl V1Service for FakeReplica {
    type SessionStream = BoxStream<'static, Result<v1::SessionResponse, Status>>;
    type TunnelStream = BoxStream<'static, Result<v1::TunnelResponse, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::SessionRequest>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        Ok(Response::new(request.into_inner().map_ok(describe_v1).boxed()))
    }

    async fn tunnel(
        &self,
        _: Request<Streaming<v1::TunnelRequest>>,
    ) -> Result<Response<Self::TunnelStream>, Status> {
        Err(Status::not_found("no tunnel"))
    }

    async fn request_token(
        &self,
        _: Request<v1::RequestTokenRequest>,
    ) -> Result<Response<v1::RequestTokenResponse>, Status> {
        Err(Status::not_found("no pod"))
    }
}

fn describe(request: SessionRequest) -> SessionResponse {
    let reason = match request.message {
        Some(session_request::Message::Hello(hello)) => format!("feed: {}", hello.feed.is_some()),
        _ => "v2 request".to_owned(),
    };
    SessionResponse { message: Some(session_response::Message::Redirect(Redirect { reason })) }
}

fn describe_v1(request: v1::SessionRequest) -> v1::SessionResponse {
    let reason = match request.message {
        Some(v1::session_request::Message::Hello(hello)) => {
            String::from_utf8_lossy(&hello.node_json).into_owned()
        }
        _ => "v1 request".to_owned(),
    };
    let message = Some(v1::session_response::Message::Redirect(Redirect { reason }));
    v1::SessionResponse { message }
}

fn old_replica() -> Routes {
    Routes::new(V1Server::new(FakeReplica { refusal: None }))
}

fn new_replica(refusal: Option<Code>) -> Routes {
    old_replica().add_service(NodeServiceServer::new(FakeReplica { refusal }))
}

/// Sends a Hello and a heartbeat, and returns the replica's descriptions of them.
async fn exchange(replica: Routes) -> Result<Vec<String>, Status> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let server = Server::builder().add_routes(replica);
    spawn(TaskKind::Listener, server.serve_with_incoming(TcpListenerStream::new(listener)));
    let channel = Channel::from_shared(address).unwrap().connect().await.unwrap();

    let feed = Some(FeedRequest { position: None, accepts_compression: true });
    let hello = Hello { node_json: "{}".into(), feed, ..Hello::default() };
    let (outgoing, mut incoming) = open(channel, hello).await?;
    let message = Some(session_request::Message::Heartbeat(Heartbeat { sequence: 1 }));
    outgoing.send(SessionRequest { message }).await.unwrap();
    let mut descriptions = Vec::new();
    for _ in 0..2 {
        match incoming.next().await.unwrap()?.message {
            Some(session_response::Message::Redirect(it)) => descriptions.push(it.reason),
            other => panic!("not a description: {other:?}"),
        }
    }
    Ok(descriptions)
}

#[tokio::test]
async fn second_version_is_preferred() {
    assert_eq!(exchange(new_replica(None)).await.unwrap(), ["feed: true", "v2 request"]);
}

#[tokio::test]
async fn session_falls_back_to_the_first_version() {
    let node = r#"{"metadata":{"annotations":{"kontiki.io/feed":"1:lz4"}}}"#;
    assert_eq!(exchange(old_replica()).await.unwrap(), [node, "v1 request"]);
}

#[tokio::test]
async fn other_errors_cause_no_fallback() {
    let refused = exchange(new_replica(Some(Code::Unavailable))).await;
    assert_eq!(refused.unwrap_err().code(), Code::Unavailable);
}
