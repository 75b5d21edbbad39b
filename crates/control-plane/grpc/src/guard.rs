//! Rejects unauthenticated callers before their messages are read. tonic reads the whole message
//! before it calls a handler, and keeps an incomplete one in memory for as long as the caller
//! takes.

use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use kontiki_apiserver::ApiServer;
use kontiki_apiserver::authn::PeerCert;
use kontiki_apiserver::authn::revocation::{NODE_PREFIX, voiding_record};
use kontiki_base::metrics::METRICS;
use kontiki_base::resources::NODES;
use kontiki_base::status::{self, Reason};
use kontiki_failover::NODE_RETIRED_HEADER;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::audit;
use crate::error::to_tonic;
use crate::interceptor::CallInterceptor;

/// Services that need no authentication: joining, health and reflection.
const OPEN_SERVICES: [&str; 2] = ["/kontiki.cluster.v1.JoinService/", "/grpc."];
const GATEWAY_SERVICE: &str = "/kontiki.api.v1.GatewayService/";
/// The maximum message size of the open services. Their messages only hold names, a token and a
/// CSR.
pub const MAX_OPEN_MESSAGE_BYTES: usize = 64 * 1024;
/// The time limit for an open service to receive the request and begin its response.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);

/// Adds the guard to all services of a router.
pub fn require_authentication(services: Router, api: ApiServer) -> Router {
    services.layer(from_fn_with_state(CallInterceptor::new(api), guard))
}

async fn guard(
    State(interceptor): State<CallInterceptor>,
    request: Request,
    next: Next,
) -> Response {
    let path = request.uri().path();
    let cert = request.extensions().get::<PeerCert>();
    if let Some(Err(error)) = cert.map(|cert| interceptor.api.check_certificate(&cert.0)) {
        return reject_certificate(&interceptor, request, error);
    }
    if OPEN_SERVICES.iter().any(|open| path.starts_with(open)) {
        let timed_out =
            |_| Status::deadline_exceeded("timed out waiting for the request message").into_http();
        return tokio::time::timeout(OPEN_TIMEOUT, next.run(request))
            .await
            .unwrap_or_else(timed_out);
    }
    // The certificate was verified in the TLS handshake. Each service authorizes it itself.
    if cert.is_some() {
        return next.run(request).await;
    }
    let (mut parts, body) = request.into_parts();
    let metadata = MetadataMap::from_headers(parts.headers.clone());
    let call = tonic::Request::from_parts(metadata, parts.extensions.clone(), ());
    match interceptor.authenticate(parts.uri.path(), &call).await {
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

/// Rejects a call whose certificate is revoked or out of date.
fn reject_certificate(
    interceptor: &CallInterceptor,
    request: Request,
    mut error: status::Status,
) -> Response {
    METRICS.api_requests_total.inc();
    let path = request.uri().path().to_owned();
    // A gateway would pass a 401 on to its client, as if the client's credentials were at fault.
    if path.starts_with(GATEWAY_SERVICE) {
        error.reason = Reason::Forbidden;
    }
    let cert = request.extensions().get::<PeerCert>();
    let is_retired = cert.is_some_and(|cert| is_retired(&interceptor.api, cert));
    if let Some(auditor) = &interceptor.api.options().auditor {
        audit::authentication_failed(auditor, &path, &tonic::Request::from_http(request), &error);
    }
    let mut status = to_tonic(&error);
    if is_retired {
        status.metadata_mut().insert(NODE_RETIRED_HEADER, MetadataValue::from_static("true"));
    }
    status.into_http()
}

/// Whether a certificate belongs to a node that has been both revoked and deleted. A node that is
/// only revoked keeps its pods running, because it may join again.
fn is_retired(api: &ApiServer, cert: &PeerCert) -> bool {
    let snapshot = api.store().snapshot();
    let revocation = voiding_record(&snapshot, &cert.0).filter(|it| it.joined.is_none());
    let node = revocation.as_ref().and_then(|it| it.name.strip_prefix(NODE_PREFIX));
    node.is_some_and(|node| snapshot.find(NODES, "", node).is_none())
}
