//! Forwards one request to a replica and returns its response. Bodies are streamed, and connections
//! can be upgraded.

use std::net::SocketAddr;

use axum::body::Body;
use axum::extract::{ConnectInfo, Request};
use http::header::{CONNECTION, EXPECT, HOST, HeaderValue, UPGRADE};
use http::{Method, StatusCode, Uri};
use hyper::body::Incoming;
use kontiki_apiserver::authn::PeerCert;
use kontiki_apiserver::watch::relay::{Client, Replicas};
use kontiki_base::metrics::METRICS;
use kontiki_base::retry::Policy;
use kontiki_base::status::{Reason, Status};
use kontiki_base::task::TaskKind;
use kontiki_base::trace;

use crate::encoding::respond::Response;
use crate::reverse_proxy;

/// The attempts of a read whose replica disconnects before responding.
const READ_ATTEMPTS: Policy = Policy::attempts(3);

/// Forwards a request. With `continues_watch`, the replica only begins the watch, and this gateway
/// continues it.
pub async fn forward_request(
    replicas: &dyn Replicas,
    mut request: Request,
    continues_watch: bool,
) -> Result<Response, Status> {
    METRICS.gateway_forwarded_total.inc();
    let extensions = request.extensions_mut();
    let client = Client {
        cert: extensions.remove::<PeerCert>(),
        peer: extensions.remove::<ConnectInfo<SocketAddr>>().map(|info| info.0),
        continues_watch,
    };
    let upgraded = extensions.remove::<hyper::upgrade::OnUpgrade>();
    let outgoing = upstream_request(request);
    let mut response = if is_read(&outgoing) {
        send_with_retries(replicas, &client, outgoing).await?
    } else {
        send(replicas, &client, outgoing).await?.map_err(|error| disconnected(&error))?
    };
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        // The replica sends `Connection: close`, because its connection serves one request. The
        // client must not see that.
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        reverse_proxy::splice(upgraded, hyper::upgrade::on(&mut response), ());
    } else {
        reverse_proxy::strip_hop_by_hop(response.headers_mut());
    }
    Ok(response.map(Body::new))
}

/// Builds the request for the replica.
fn upstream_request(request: Request) -> http::Request<Body> {
    let (mut parts, body) = request.into_parts();
    reverse_proxy::strip_hop_by_hop_except_upgrade(&mut parts.headers);
    // The gateway's own listener answers `Expect: 100-continue` when the body is first read.
    parts.headers.remove(EXPECT);
    // The replica's span becomes a child of the gateway's span if that is recorded, and of the
    // client's otherwise.
    if let Some(context) = trace::traceparent().and_then(|it| HeaderValue::try_from(it).ok()) {
        parts.headers.insert(trace::HEADER, context);
    }
    if let Some(authority) = parts.uri.authority()
        && let Ok(host) = HeaderValue::try_from(authority.as_str())
    {
        parts.headers.insert(HOST, host);
    }
    let mut outgoing = http::Request::new(body);
    if let Some(path) = parts.uri.path_and_query() {
        *outgoing.uri_mut() = Uri::from(path.clone());
    }
    *outgoing.method_mut() = parts.method;
    *outgoing.headers_mut() = parts.headers;
    outgoing
}

/// Whether a request is safe to retry: a read without a body or an upgrade.
fn is_read(request: &http::Request<Body>) -> bool {
    use http_body::Body as _;
    matches!(*request.method(), Method::GET | Method::HEAD)
        && !request.headers().contains_key(UPGRADE)
        && request.body().is_end_stream()
}

/// Sends a read, and retries it if the replica disconnects before responding.
async fn send_with_retries(
    replicas: &dyn Replicas,
    client: &Client,
    request: http::Request<Body>,
) -> Result<http::Response<Incoming>, Status> {
    let (parts, _) = request.into_parts();
    let mut attempts = READ_ATTEMPTS.start();
    loop {
        attempts.next().await;
        let request = http::Request::from_parts(parts.clone(), Body::empty());
        match send(replicas, client, request).await? {
            Ok(response) => return Ok(response),
            Err(error) if attempts.is_last() => return Err(disconnected(&error)),
            Err(error) => tracing::debug!(%error, attempt = attempts.count(), "retrying a read"),
        }
    }
}

/// Sends a request. The outer error means that no replica accepted it, the inner one that a replica
/// accepted it and then failed.
async fn send(
    replicas: &dyn Replicas,
    client: &Client,
    request: http::Request<Body>,
) -> Result<Result<http::Response<Incoming>, hyper::Error>, Status> {
    let io = replicas.open(client.clone()).await?;
    Ok(reverse_proxy::send_http1(io, request, TaskKind::Request).await)
}

/// The replica disconnected after it received the request, so the outcome is unknown.
fn disconnected(error: &hyper::Error) -> Status {
    tracing::warn!(%error, "a replica closed the connection before it responded");
    let message = "the replica disconnected before it responded. If the request was a write, it \
                   may still have been applied.";
    Status::new(Reason::Timeout, message)
}
