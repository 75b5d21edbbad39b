//! Refuses unauthenticated callers before their messages are read. The gRPC library itself reads the whole message first, and
//! keeps an incomplete one in memory for as long as the caller takes.

use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use kontiki_apiserver::ApiServer;
use kontiki_apiserver::authn::PeerCert;
use kontiki_base::metrics::METRICS;
use kontiki_base::status::{self, Reason};
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::audit;
use crate::error::to_tonic;
use crate::face::Face;

/// Services that are open to everybody: joins, health and reflection.
const OPEN: [&str; 2] = ["/kontiki.cluster.v1.JoinService/", "/grpc."];
const GATEWAY_SERVICE: &str = "/kontiki.api.v1.GatewayService/";
/// Largest message of the open services, in bytes: names, a token, a certificate request.
pub const OPEN_MESSAGE_BYTES: usize = 64 * 1024;
/// Longest wait until they begin to answer, the message included.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

/// Puts the guard around all services.
pub fn guarded(services: Router, api: ApiServer) -> Router {
    services.layer(from_fn_with_state(Face::new(api), guard))
}

async fn guard(State(face): State<Face>, request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let cert = request.extensions().get::<PeerCert>();
    if let Some(Err(refusal)) = cert.map(|cert| face.api.check_certificate(&cert.0)) {
        return refuse_certificate(&face, request, refusal);
    }
    if OPEN.iter().any(|open| path.starts_with(open)) {
        let answer = tokio::time::timeout(OPEN_TIMEOUT, next.run(request)).await;
        let late = |_| Status::deadline_exceeded("the message did not come in time").into_http();
        return answer.unwrap_or_else(late);
    }
    // A certificate was verified with its connection; what it is good for, services say themselves.
    if cert.is_some() {
        return next.run(request).await;
    }
    let (mut parts, body) = request.into_parts();
    let metadata = MetadataMap::from_headers(parts.headers.clone());
    let call = tonic::Request::from_parts(metadata, parts.extensions.clone(), ());
    let caller = face.caller(parts.uri.path(), &call).await;
    match caller {
        Ok(user) => {
            parts.extensions.insert(user);
            next.run(Request::from_parts(parts, body)).await
        }
        Err(status) => {
            METRICS.api_requests_total.inc();
            status.into_http()
        }
    }
}

/// Answers a call whose certificate is revoked or out of date.
fn refuse_certificate(face: &Face, request: Request, mut refusal: status::Status) -> Response {
    METRICS.api_requests_total.inc();
    let path = request.uri().path().to_owned();
    // A gateway would pass a 401 on to its client, as if the client's credentials were at fault.
    if path.starts_with(GATEWAY_SERVICE) {
        refusal.reason = Reason::Forbidden;
    }
    if let Some(auditor) = &face.api.options().auditor {
        audit::refused(
            auditor,
            &path,
            &tonic::Request::from_http(request),
            &refusal,
        );
    }
    to_tonic(&refusal).into_http()
}
