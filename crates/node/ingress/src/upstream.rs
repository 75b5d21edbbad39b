//! Sends a request to one of several endpoints, and waits for the response's headers.
//!
//! A request is only retried on another endpoint if none of it was sent. The one exception is from
//! RFC 9110, 9.2.2: a safe request without a body is retried if a pooled connection turns out to be
//! closed.
//!
//! Time-outs limit silence, so a transfer may take any time. Only the `timeouts` of an HTTPRoute
//! are a deadline, as the Gateway API specifies.

use std::net::SocketAddr;
use std::time::Duration;

use http::header::{self, HeaderMap, HeaderValue};
use http::request::Parts;
use http::uri::{Authority, Scheme, Uri};
use http::{Request, Response, StatusCode, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use kontiki_routes::MatchedRule;
use kontiki_routes::policy::Protocol;
use rustls::pki_types::ServerName;

use crate::Proxy;
use crate::balance::Endpoints;
use crate::body::{SharedBody, SilenceLimits, Stage};
use crate::pool::{SendError, Target};
use crate::response::{Body, respond};

/// The default time-out for connecting, including the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The default limit for silence (like nginx's `proxy_read_timeout`, `proxy_send_timeout` and
/// `client_body_timeout`).
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of endpoints that one request is tried on.
const MAX_ATTEMPTS: usize = 3;

/// The endpoints for a request, and how to speak to them.
pub struct Upstream<'a> {
    pub endpoints: &'a Endpoints,
    /// The endpoint to try first.
    pub pinned: Option<SocketAddr>,
    pub is_http2: bool,
    pub is_tls: bool,
    /// The name to ask for in the TLS handshake, if any.
    pub server_name: Option<ServerName<'static>>,
    pub connect_timeout: Duration,
    pub silence: SilenceLimits,
    /// The limit for all attempts together.
    pub deadline: Option<Duration>,
}

impl<'a> Upstream<'a> {
    /// An upstream with the default time-outs, and without TLS.
    pub fn new(endpoints: &'a Endpoints) -> Self {
        Self {
            endpoints,
            pinned: None,
            is_http2: endpoints.is_h2c,
            is_tls: false,
            server_name: None,
            connect_timeout: CONNECT_TIMEOUT,
            silence: SilenceLimits {
                client: SILENCE_TIMEOUT,
                send: SILENCE_TIMEOUT,
                read: SILENCE_TIMEOUT,
            },
            deadline: None,
        }
    }

    /// An upstream with the protocol and time-outs of a rule. `secure` tells whether the client is
    /// connected over TLS.
    pub fn for_rule(matched: &MatchedRule, endpoints: &'a Endpoints, secure: bool) -> Self {
        let policy = matched.policy.as_deref();
        let (is_http2, is_tls) = match policy.and_then(|policy| policy.protocol) {
            None => (endpoints.is_h2c, false),
            Some(Protocol::Http) => (false, false),
            Some(Protocol::Https) => (false, true),
            Some(Protocol::SameAsClient) => (false, secure),
            Some(Protocol::Grpc) => (true, false),
            Some(Protocol::Grpcs) => (true, true),
        };
        let deadline =
            Some(Duration::from_millis(matched.rule.timeout_ms)).filter(|it| !it.is_zero());
        let timeouts = policy.map(|policy| policy.timeouts).unwrap_or_default();
        let limit = |seconds: Option<u32>, default: Duration| {
            seconds.map_or(default, |seconds| Duration::from_secs(seconds.into()))
        };
        let default_silence = deadline.unwrap_or_default().max(SILENCE_TIMEOUT);
        let send = limit(timeouts.send_s, default_silence);
        let read = limit(timeouts.read_s, default_silence);
        Self {
            is_http2,
            is_tls,
            connect_timeout: limit(timeouts.connect_s, CONNECT_TIMEOUT),
            silence: SilenceLimits {
                // A limit that was raised for a streaming call must cover the client's pauses too.
                client: send.max(read).max(default_silence),
                send,
                read,
            },
            deadline,
            ..Self::new(endpoints)
        }
    }

    fn target(&self, address: SocketAddr) -> Target {
        let name = || self.server_name.clone().unwrap_or(address.ip().into());
        Target { address, is_http2: self.is_http2, tls: self.is_tls.then(name) }
    }
}

/// Tries endpoints until one responds, and returns its response and address. The error is the
/// proxy's own response.
pub async fn send(
    proxy: &Proxy,
    upstream: &Upstream<'_>,
    parts: &Parts,
    host: &Authority,
    body: &SharedBody,
) -> Result<(Response<Incoming>, SocketAddr), Response<Body>> {
    let is_repeatable = parts.method.is_safe() && body.is_end_stream();
    let attempts = async {
        let (mut n_left, mut pinned) = (MAX_ATTEMPTS, upstream.pinned);
        loop {
            let Some(address) = pinned.or_else(|| upstream.endpoints.next()) else {
                let text = "the Service has no ready endpoints";
                return Err(respond(StatusCode::SERVICE_UNAVAILABLE, text));
            };
            let request = request(parts.clone(), body.clone(), host, upstream);
            let SendError { reason, is_unsent, was_pooled } =
                match attempt(proxy, upstream, address, request).await {
                    Ok(response) => return Ok((response, address)),
                    Err(Failure::Silence(stage)) => return Err(timed_out(stage)),
                    Err(Failure::Send(error)) => error,
                };
            body.check_size()?;
            n_left -= 1;
            // If only a pooled connection was closed, the retry goes to the pinned pod again.
            pinned = pinned.filter(|_| was_pooled && n_left > 1);
            let can_retry = (is_unsent && body.is_unread()) || (was_pooled && is_repeatable);
            if !can_retry || n_left == 0 {
                tracing::debug!(%address, reason, "request to a pod failed");
                return Err(respond(StatusCode::BAD_GATEWAY, "the pod did not answer"));
            }
        }
    };
    let Some(deadline) = upstream.deadline else {
        return attempts.await;
    };
    let result = tokio::time::timeout(deadline, attempts).await;
    result.unwrap_or_else(|_| Err(timed_out(Stage::AwaitingResponse)))
}

enum Failure {
    Send(SendError),
    Silence(Stage),
}

async fn attempt(
    proxy: &Proxy,
    upstream: &Upstream<'_>,
    address: SocketAddr,
    request: Request<SharedBody>,
) -> Result<Response<Incoming>, Failure> {
    let pool = &proxy.0.pool;
    let connected = pool.connect(upstream.target(address), upstream.connect_timeout).await;
    let connection = connected.map_err(Failure::Send)?;
    let body = request.body().clone();
    tokio::select! {
        biased;
        sent = pool.send(connection, request) => sent.map_err(Failure::Send),
        stage = body.silence(upstream.silence) => Err(Failure::Silence(stage)),
    }
}

fn timed_out(stage: Stage) -> Response<Body> {
    let (status, text) = match stage {
        Stage::AwaitingClient => {
            (StatusCode::REQUEST_TIMEOUT, "timed out waiting for the request's body")
        }
        Stage::Sending => {
            (StatusCode::GATEWAY_TIMEOUT, "timed out sending the request's body to the pod")
        }
        Stage::AwaitingResponse => {
            (StatusCode::GATEWAY_TIMEOUT, "timed out waiting for the pod's response")
        }
    };
    respond(status, text)
}

/// Builds the request in the HTTP version that the endpoints speak.
fn request(
    mut parts: Parts,
    body: SharedBody,
    host: &Authority,
    upstream: &Upstream<'_>,
) -> Request<SharedBody> {
    if upstream.is_http2 {
        parts.version = Version::HTTP_2;
        parts.headers.remove(header::HOST);
        let mut uri = parts.uri.into_parts();
        let scheme = if upstream.is_tls { Scheme::HTTPS } else { Scheme::HTTP };
        (uri.scheme, uri.authority) = (Some(scheme), Some(host.clone()));
        parts.uri = Uri::from_parts(uri).unwrap_or_default();
    } else {
        parts.version = Version::HTTP_11;
        if let Ok(host) = HeaderValue::from_str(host.as_str()) {
            parts.headers.insert(header::HOST, host);
        }
        join_cookies(&mut parts.headers);
    }
    Request::from_parts(parts, body)
}

/// HTTP/2 may split cookies over several headers, but HTTP/1.1 requires a single one (RFC 9113,
/// 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let cookies: Vec<&[u8]> =
        headers.get_all(header::COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(header::COOKIE, joined);
    }
}
