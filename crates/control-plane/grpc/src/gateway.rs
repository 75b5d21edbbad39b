//! `kontiki.api.v1.GatewayService`: the replica's side of the protocol with `kontiki gateway`.
//!
//! Calls require a client certificate in the gateways' group: tokens, impersonation and RBAC cannot
//! grant access. Forwarded requests are served by this replica's REST router under the client's
//! identity, so authorization, admission, audit and flow control apply as usual. The client's
//! certificate is verified again: a gateway can replay an identity, but not invent one.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::ConnectInfo;
use futures::{Stream, StreamExt as _, future};
use http::Request as HttpRequest;
use hyper::body::Incoming;
use hyper_util::rt::{TokioIo, TokioTimer};
use kontiki_apimachinery::certificates::GATEWAYS;
use kontiki_apiserver::ApiServer;
use kontiki_apiserver::authn::revocation::{CHANGES_PATH, TrackedIo};
use kontiki_apiserver::authn::{PeerCert, user_of_cert};
use kontiki_apiserver::watch::relay::GatewayContinuesWatch;
use kontiki_base::limits::{
    GATEWAY_STREAM_BYTES, HANDSHAKE_TIMEOUT, HEADER_BYTES, REQUEST_HEADERS, RPC_MESSAGE_BYTES,
};
use kontiki_base::status::{Reason, Status};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_proto::api as proto;
use kontiki_proto::api::forward_request::Content;
use kontiki_proto::api::gateway_service_server::{GatewayService, GatewayServiceServer};
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Streaming};
use tower::ServiceExt as _;

use crate::cluster::revocations;
use crate::error::to_tonic;
use crate::join::{self, CertificateRenewal, JoinAuthority};
use crate::{feed, pipe};

/// Creates the service. `rest` serves the forwarded requests.
pub fn service(
    api: ApiServer,
    rest: Router,
    authority: Arc<dyn JoinAuthority>,
) -> GatewayServiceServer<Service> {
    GatewayServiceServer::new(Service::new(api, rest, authority))
        .max_decoding_message_size(RPC_MESSAGE_BYTES)
        .max_encoding_message_size(RPC_MESSAGE_BYTES)
}

pub struct Service {
    api: ApiServer,
    rest: Router,
    authority: Arc<dyn JoinAuthority>,
}

impl Service {
    pub fn new(api: ApiServer, rest: Router, authority: Arc<dyn JoinAuthority>) -> Self {
        Self { api, rest, authority }
    }

    /// Requires that the caller is a gateway, and returns its certificate.
    fn authorize<T>(&self, request: &Request<T>) -> Result<PeerCert, tonic::Status> {
        let cert = request.extensions().get::<PeerCert>();
        let now_unix_ms = self.api.options().clock.unix_ms();
        let user = cert.and_then(|cert| user_of_cert(&cert.0, now_unix_ms));
        match (cert, user) {
            (Some(cert), Some(user)) if user.is_in(GATEWAYS) => Ok(cert.clone()),
            (Some(_), Some(user)) => {
                tracing::warn!(
                    user = user.name,
                    "rejected gateway call: the certificate is not in {GATEWAYS}"
                );
                let message = format!("this call requires a certificate in the group {GATEWAYS}");
                Err(to_tonic(&Status::new(Reason::Forbidden, message)))
            }
            (Some(_), None) => {
                let message = "the certificate is expired or not yet valid, or has no user name";
                Err(to_tonic(&Status::new(Reason::Forbidden, message)))
            }
            (None, _) => Err(to_tonic(&Status::new(Reason::Unauthorized, "Unauthorized"))),
        }
    }

    fn verify_client(&self, forwarded: proto::ForwardedClient) -> Result<Client, Status> {
        let invalid = |what: &str| Status::bad_request(format!("client.{what}"));
        let peer = match forwarded.peer_address.as_str() {
            "" => None,
            text => Some(
                text.parse::<SocketAddr>()
                    .map_err(|_| invalid("peer_address: expected an IP address and a port"))?,
            ),
        };
        let cert = (!forwarded.certificate.is_empty()).then_some(forwarded.certificate);
        if let Some(der) = &cert
            && !self.authority.is_trusted_client(der)
        {
            let now_unix_ms = self.api.options().clock.unix_ms();
            let PeerCert(cert) = PeerCert::new(der.clone());
            let message = if cert.is_current(now_unix_ms) {
                "the client certificate was not issued by this cluster".to_owned()
            } else {
                cert.explain_dates(now_unix_ms)
            };
            return Err(Status::new(Reason::Unauthorized, message));
        }
        Ok(Client { cert: cert.map(PeerCert::new), peer, takes_over: forwarded.takes_over })
    }
}

/// The client of a forwarded request.
struct Client {
    cert: Option<PeerCert>,
    peer: Option<SocketAddr>,
    takes_over: bool,
}

impl Client {
    /// Whether the request comes from the gateway itself. Requests of its clients always have an
    /// address.
    fn is_gateway(&self) -> bool {
        self.cert.is_none() && self.peer.is_none()
    }

    /// Adds the extensions that the listener adds to requests on direct connections.
    fn add_extensions(&self, request: &mut HttpRequest<Body>) {
        let extensions = request.extensions_mut();
        if let Some(cert) = &self.cert {
            extensions.insert(cert.clone());
        }
        if let Some(peer) = self.peer {
            extensions.insert(ConnectInfo(peer));
        }
        if self.takes_over {
            extensions.insert(GatewayContinuesWatch);
        }
    }
}

/// Serves the single HTTP/1 request of a `Forward` stream, including an upgrade.
async fn serve(io: TrackedIo<DuplexStream>, api: ApiServer, rest: Router, client: Client) {
    let service = hyper::service::service_fn(move |request: HttpRequest<Incoming>| {
        let mut request = request.map(Body::new);
        client.add_extensions(&mut request);
        if client.is_gateway() && request.uri().path() == CHANGES_PATH {
            let api = api.clone();
            let uri = request.uri().clone();
            let poll = async move { Ok(revocations::poll(&api, uri.query()).await) };
            return future::Either::Left(poll);
        }
        future::Either::Right(rest.clone().oneshot(request))
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .keep_alive(false)
        .timer(TokioTimer::new())
        .header_read_timeout(HANDSHAKE_TIMEOUT)
        .max_headers(REQUEST_HEADERS)
        .max_buf_size(HEADER_BYTES)
        .serve_connection(TokioIo::new(io), service)
        .with_upgrades();
    if let Err(error) = connection.await {
        tracing::debug!(%error, "failed to serve a forwarded request");
    }
}

/// Extracts the bytes of a message. Every message after the first must contain data.
fn data(message: Result<proto::ForwardRequest, tonic::Status>) -> Result<Bytes, tonic::Status> {
    match message?.content {
        Some(Content::Data(bytes)) => Ok(bytes),
        _ => Err(tonic::Status::invalid_argument("data: Required value")),
    }
}

type Responses<T> = Pin<Box<dyn Stream<Item = Result<T, tonic::Status>> + Send>>;

#[tonic::async_trait]
impl GatewayService for Service {
    type ForwardStream = Responses<proto::ForwardResponse>;
    type FeedStream = Responses<proto::FeedResponse>;

    async fn forward(
        &self,
        request: Request<Streaming<proto::ForwardRequest>>,
    ) -> Result<Response<Self::ForwardStream>, tonic::Status> {
        self.authorize(&request)?;
        let mut incoming = request.into_inner();
        let first = incoming.message().await?.and_then(|first| first.content);
        let Some(Content::Client(forwarded)) = first else {
            return Err(to_tonic(&Status::bad_request("client: Required value")));
        };
        let client = self.verify_client(forwarded).map_err(|status| to_tonic(&status))?;
        let (local_io, remote_io) = tokio::io::duplex(GATEWAY_STREAM_BYTES);
        let (sender, receiver) = mpsc::channel(pipe::QUEUE_LEN);
        let mut local_io = TrackedIo::new(local_io);
        if let Some(cert) = &client.cert {
            local_io.track(&self.authority.connections(), cert.clone());
        }
        let serving = serve(local_io, self.api.clone(), self.rest.clone(), client);
        spawn(TaskKind::Request, serving);
        spawn(TaskKind::Request, pipe::copy_bidirectional(remote_io, incoming.map(data), sender));
        let responses =
            ReceiverStream::new(receiver).map(|data| Ok(proto::ForwardResponse { data }));
        Ok(Response::new(Box::pin(responses)))
    }

    async fn feed(
        &self,
        request: Request<proto::FeedRequest>,
    ) -> Result<Response<Self::FeedStream>, tonic::Status> {
        self.authorize(&request)?;
        let request = request.into_inner();
        let to_status = |status: Status| to_tonic(&status);
        let start = feed::decode_start(&request).map_err(to_status)?;
        let kinds = self.api.kinds();
        let kind = kinds.by_path(&request.group, &request.version, &request.resource);
        let unknown = || Status::new(Reason::NotFound, "no such resource");
        let kind = kind.ok_or_else(unknown).map_err(to_status)?;
        let opened = self.api.feed(kind, start).await.map_err(to_status)?;
        let head =
            proto::FeedResponse { floor: opened.start_revision, ..proto::FeedResponse::default() };
        let chunks =
            opened.chunks.map(move |chunk| chunk.map(feed::encode_chunk).map_err(to_status));
        let head = futures::stream::once(future::ready(Ok(head)));
        Ok(Response::new(Box::pin(head.chain(chunks))))
    }

    async fn renew_certificate(
        &self,
        request: Request<proto::RenewCertificateRequest>,
    ) -> Result<Response<proto::RenewCertificateResponse>, tonic::Status> {
        let PeerCert(cert) = self.authorize(&request)?;
        let peer = join::peer(&request);
        let proto::RenewCertificateRequest { csr_pem, ca_digest } = request.into_inner();
        let renewal = CertificateRenewal { cert_der: cert.der.to_vec(), csr_pem, ca_digest, peer };
        let identity = self.authority.renew(renewal).await.map_err(|status| to_tonic(&status))?;
        Ok(Response::new(proto::RenewCertificateResponse {
            certificate_pem: identity.certificate_pem,
            ca_pem: identity.ca_pem,
            server_endpoints: identity.server_endpoints,
        }))
    }
}

#[cfg(test)]
mod tests {
    use kontiki_apiserver::testing;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn forwarded_request_may_have_as_many_headers_as_a_direct_one() {
        let rest = Router::new()
            .fallback(|headers: http::HeaderMap| async move { headers.len().to_string() });
        let header = format!("impersonate-group: {}\r\n", "g".repeat(200));
        let request = format!("GET / HTTP/1.1\r\n{}\r\n", header.repeat(REQUEST_HEADERS));
        let (mut gateway_io, replica_io) = tokio::io::duplex(HEADER_BYTES);
        gateway_io.write_all(request.as_bytes()).await.unwrap();
        let client = Client { cert: None, peer: None, takes_over: false };
        serve(TrackedIo::new(replica_io), testing::server().await, rest, client).await;
        let mut response = String::new();
        gateway_io.read_to_string(&mut response).await.unwrap();
        assert!(response.ends_with(&format!("\r\n\r\n{REQUEST_HEADERS}")), "{response}");
    }
}
