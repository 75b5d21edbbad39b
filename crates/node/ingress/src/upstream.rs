//! Sends a request to one of several endpoints, and waits for the response's headers.
//!
//! A request is sent again if the pod has certainly not processed it. A safe request (RFC 9110,
//! 9.2.1) is also sent again if its connection fails, but not after a time-out.
//!
//! Time-outs limit silence, so a transfer may take any time. Only the `timeouts` of an HTTPRoute
//! are a deadline, as the Gateway API specifies.

mod connect;
mod connection;
mod exchange;
mod http1;
mod http2;

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::Response;
use http::request::Parts;
use http::uri::Authority;
use kontiki_routes::policy::Protocol;
use kontiki_routes::{Backend, MatchedRule, Rule};
use tokio::time::{Instant, timeout_at};

pub use self::connect::{identify, is_unresponsive, open_stream};
pub use self::connection::{Connection, PodIo, Transport};
pub use self::exchange::Exchange;
use crate::Proxy;
use crate::balance::Endpoints;
use crate::body::RequestBody;
use crate::error::{Cause, Error};
use crate::pool::Endpoint;
use crate::record::Outcome;
use crate::response::Body;

/// The default time-out for connecting, and for the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The default limit for silence (like nginx's `proxy_read_timeout`, `proxy_send_timeout` and
/// `client_body_timeout`).
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// Stands in for a limit that is turned off.
const UNLIMITED: Duration = Duration::from_secs(365 * 24 * 3600);
/// Maximum number of times that one request is sent.
const MAX_SENDS: usize = 3;
/// Maximum number of endpoints that one request tries to reach. A dead machine may have had many
/// of them.
const MAX_ENDPOINTS: usize = 8;
/// Maximum size of a response's headers, and of its trailers. With HTTP/2, this also keeps the
/// number of headers below 6,554, above which a `HeaderMap` may panic.
const MAX_HEADER_BYTES: usize = 128 * 1024;

/// A request as a pod gets it, without its body.
pub struct Outgoing<'a> {
    /// The version is the client's.
    pub parts: &'a Parts,
    pub authority: &'a Authority,
    /// The head as the client has sent it, if header names keep their case in both directions.
    pub raw_head: Option<&'a [u8]>,
}

/// The longest silence in each stage of a request.
#[derive(Debug, Clone, Copy)]
pub struct SilenceLimits {
    /// While the proxy waits for more of the body from the client.
    pub client: Duration,
    /// While the pod takes no more of the body.
    pub send: Duration,
    /// While the proxy waits for the response's headers.
    pub read: Duration,
    /// After the response's headers.
    pub response_body: Option<Duration>,
}

/// The `timeouts` of an HTTPRoute.
#[derive(Debug, Clone, Copy, Default)]
struct Deadlines {
    /// For all attempts together, and the response's body.
    request: Option<Duration>,
    /// For one attempt, and the response's body.
    attempt: Option<Duration>,
    /// For the response's headers. It is all that a replica of an earlier release sends.
    head: Option<Duration>,
}

impl Deadlines {
    /// Also returns the limit for silence, which must not expire before a deadline does.
    fn of(rule: &Rule) -> (Self, Duration) {
        let limit = |ms: u64| (ms > 0).then(|| Duration::from_millis(ms).min(UNLIMITED));
        let configured = [rule.request_timeout_ms, rule.backend_timeout_ms];
        let shortest = configured.into_iter().flatten().map(|ms| limit(ms).unwrap_or(UNLIMITED));
        // A GRPCRoute has no time-outs, because its clients send their own.
        let shortest = shortest.min().or(rule.is_grpc.then_some(UNLIMITED));
        let deadlines = Self {
            request: rule.request_timeout_ms.and_then(limit),
            attempt: rule.backend_timeout_ms.and_then(limit),
            head: if shortest.is_none() { limit(rule.timeout_ms) } else { None },
        };
        (deadlines, shortest.or(deadlines.head).unwrap_or_default().max(SILENCE_TIMEOUT))
    }
}

/// How to speak to the endpoints for a request.
pub struct Upstream {
    pub endpoints: Arc<Endpoints>,
    /// The endpoint to try first.
    pub pinned: Option<SocketAddr>,
    pub transport: Transport,
    pub connect_timeout: Duration,
    pub silence: SilenceLimits,
    deadlines: Deadlines,
}

impl Upstream {
    /// An upstream with the default time-outs.
    pub fn new(endpoints: Arc<Endpoints>, transport: Transport) -> Self {
        Self {
            endpoints,
            pinned: None,
            transport,
            connect_timeout: CONNECT_TIMEOUT,
            silence: SilenceLimits {
                client: SILENCE_TIMEOUT,
                send: SILENCE_TIMEOUT,
                read: SILENCE_TIMEOUT,
                response_body: None,
            },
            deadlines: Deadlines::default(),
        }
    }

    /// An upstream with the protocol and time-outs of a rule. `secure` tells whether the client is
    /// connected over TLS.
    pub fn for_rule(matched: &MatchedRule, endpoints: Arc<Endpoints>, secure: bool) -> Self {
        let policy = matched.policy.as_deref();
        let (is_http2, is_tls) = match policy.and_then(|policy| policy.protocol) {
            None => (endpoints.is_h2c || matched.rule.is_grpc, false),
            Some(Protocol::Http) => (false, false),
            Some(Protocol::Https) => (false, true),
            Some(Protocol::SameAsClient) => (false, secure),
            Some(Protocol::Grpc) => (true, false),
            Some(Protocol::Grpcs) => (true, true),
        };
        let (deadlines, default_silence) = Deadlines::of(&matched.rule);
        let timeouts = policy.map(|policy| policy.timeouts).unwrap_or_default();
        let limit = |seconds: Option<u32>| seconds.map(|it| Duration::from_secs(it.into()));
        let send = limit(timeouts.send_s).unwrap_or(default_silence);
        let read = limit(timeouts.read_s).unwrap_or(default_silence);
        Self {
            endpoints,
            pinned: None,
            transport: Transport { is_http2, is_tls, ..Transport::default() },
            connect_timeout: limit(timeouts.connect_s).unwrap_or(CONNECT_TIMEOUT),
            silence: SilenceLimits {
                // A limit that was raised for a streaming call must cover the client's pauses too.
                client: send.max(read).max(default_silence),
                send,
                read,
                response_body: limit(timeouts.read_s),
            },
            deadlines,
        }
    }

    /// Switches to verified TLS if the backend has a BackendTLSPolicy.
    pub fn apply_tls_policy(&mut self, proxy: &Proxy, backend: &Backend) -> Result<(), Cause> {
        if let Some(tls) = &backend.tls {
            let table = proxy.0.table.load();
            let connector = proxy.0.backend_connectors.get(tls, &table, &proxy.0.certificates);
            self.transport.verified = Some(connector.ok_or(Cause::BackendTls)?);
            self.transport.is_tls = true;
        }
        Ok(())
    }

    /// The endpoint for the next attempt.
    fn pick(&self, tried: &[SocketAddr]) -> Option<Arc<Endpoint>> {
        if tried.len() >= MAX_ENDPOINTS {
            return None;
        }
        self.pinned
            .filter(|address| !tried.contains(address))
            .and_then(|address| self.endpoints.find(address))
            .filter(|endpoint| endpoint.admits_request())
            .or_else(|| self.endpoints.next(tried))
            .cloned()
    }
}

/// Tries endpoints until one responds.
pub async fn send(
    upstream: &Upstream,
    request: &Outgoing<'_>,
    body: &mut RequestBody,
    outcome: &mut Outcome,
) -> Result<Response<Body>, Error> {
    let attempts = pin!(try_endpoints(upstream, request, body, outcome));
    let Some(deadline) = upstream.deadlines.head else {
        return attempts.await;
    };
    tokio::time::timeout(deadline, attempts).await.unwrap_or_else(|_| Err(Cause::Deadline.into()))
}

async fn try_endpoints(
    upstream: &Upstream,
    request: &Outgoing<'_>,
    body: &mut RequestBody,
    outcome: &mut Outcome,
) -> Result<Response<Body>, Error> {
    let mut tried = Vec::new();
    let mut error = Error::from(Cause::NoEndpoints);
    let from_now = |limit: Option<Duration>| limit.map(|limit| Instant::now() + limit);
    let request_deadline = from_now(upstream.deadlines.request);
    for n_sends in 0..MAX_SENDS {
        let deadline =
            from_now(upstream.deadlines.attempt).into_iter().chain(request_deadline).min();
        let Some(mut endpoint) = upstream.pick(&tried) else {
            break;
        };
        // A retry opens a connection, because other idle ones may be as stale as the last.
        let idle = if n_sends == 0 { endpoint.take_idle(&upstream.transport) } else { None };
        let connection = if let Some(connection) = idle {
            outcome.start_attempt(endpoint.address);
            connection
        } else {
            // Boxed, because the state of a TLS handshake would enlarge every request's future.
            let opening = Box::pin(connect::open(upstream, endpoint, &mut tried, outcome));
            let opened = match deadline {
                Some(at) => Box::pin(timeout_at(at, opening)).await.map_err(|_| Cause::Deadline)?,
                None => opening.await,
            };
            match opened {
                Ok((winner, connection)) => {
                    endpoint = winner;
                    connection
                }
                Err(cause) => {
                    error = cause.into();
                    continue;
                }
            }
        };
        let address = endpoint.address;
        let mut exchange =
            Exchange::new(endpoint, connection, std::mem::take(body), upstream.silence, deadline);
        exchange.start(request);
        let head = poll_fn(|cx| exchange.poll_head(cx)).await;
        outcome.has_unread_body = !exchange.is_body_received();
        error = match head {
            Ok(head) => return Ok(head.map(|()| Body::from_pod(exchange))),
            Err(error) => error,
        };
        *body = exchange.into_body();
        if !may_retry(error, request) || !body.rewind() {
            break;
        }
        // A pod that has merely closed an idle connection may get the request again.
        if error == Error::Failed(Cause::Unreachable) && !tried.contains(&address) {
            tried.push(address);
        }
    }
    Err(error)
}

fn may_retry(error: Error, request: &Outgoing<'_>) -> bool {
    match error {
        Error::Refused => true,
        Error::Failed(Cause::Reset | Cause::Unreachable) => request.parts.method.is_safe(),
        _ => false,
    }
}
