//! Forwards one request: finds its rule, applies the filters, and proxies it to a pod.
//!
//! A request is only retried on another endpoint if none of it was sent. The one exception is from RFC 9110, 9.2.2: a safe
//! request without a body is retried if a pooled connection turns out to be closed.

use std::net::IpAddr;
use std::time::Duration;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery, Scheme, Uri};
use http::{Method, Request, Response, StatusCode, Version};
use http_body::Body as _;
use http_body_util::Either;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use kontiki_routes::{Backend, Filter, MatchedRule};

use crate::balance::{Endpoints, choose};
use crate::filters::{RequestUrl, modify_headers, modify_path, redirect};
use crate::pool::{SendError, SharedBody};
use crate::response::{Body, respond};
use crate::{Proxy, tunnel};

/// The timeout for response headers, unless the route sets one (like nginx's `proxy_read_timeout`).
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of endpoints that one request is tried on.
const MAX_ATTEMPTS: usize = 3;

/// Headers that apply to a single connection, and must not be forwarded.
const HOP_BY_HOP: [HeaderName; 6] = [
    header::CONNECTION,
    header::PROXY_AUTHENTICATE,
    header::PROXY_AUTHORIZATION,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
    header::EXPECT,
];

/// The client of a request.
#[derive(Debug, Clone, Copy)]
pub struct Client {
    pub address: IpAddr,
    /// Whether the client is connected over TLS.
    pub secure: bool,
}

/// Handles a request, and returns either a pod's response or one from the proxy itself.
pub async fn handle(proxy: &Proxy, client: Client, request: Request<Incoming>) -> Response<Body> {
    match forward(proxy, client, request).await {
        Ok(response) => response.map(Either::Left),
        Err(response) => response,
    }
}

/// Forwards a request to a pod. The error is a response of the proxy itself.
async fn forward(
    proxy: &Proxy,
    client: Client,
    mut request: Request<Incoming>,
) -> Result<Response<Incoming>, Response<Body>> {
    let authority = validate(&request)?;
    let host = authority.host().trim_end_matches('.').to_ascii_lowercase();
    let upgrade = tunnel::requested_protocol(request.headers());
    let client_side = upgrade.is_some().then(|| hyper::upgrade::on(&mut request));
    let (mut parts, body) = request.into_parts();
    let matched = proxy.0.table.load_full().find(client.secure, &host, &parts);
    let not_found = || {
        let text = "no Ingress or HTTPRoute matches this host and path";
        respond(StatusCode::NOT_FOUND, text)
    };
    let matched = matched.ok_or_else(not_found)?;
    let url = RequestUrl {
        secure: client.secure,
        host: &host,
        port: authority.port_u16(),
        uri: &parts.uri,
        prefix_bytes: matched.prefix_bytes,
    };
    let mut redirects = matched.rule.filters.iter();
    if let Some(filter) = redirects.find_map(|it| it.request_redirect.as_ref()) {
        return Err(redirect(filter, &url));
    }
    let backend = choose(&matched.rule.backends).filter(|it| !it.service.is_empty());
    let backend = backend.ok_or_else(|| {
        let text = "the route has no valid backend";
        respond(StatusCode::INTERNAL_SERVER_ERROR, text)
    })?;
    let filters = matched.rule.filters.iter().chain(&backend.filters);
    let filters: Vec<&Filter> = filters.collect();
    remove_hop_by_hop_headers(&mut parts.headers);
    set_forwarded_headers(&mut parts, client, &authority);
    let authority = apply_request_filters(&mut parts, &filters, authority, matched.prefix_bytes);
    if let Some(protocol) = upgrade {
        let headers = &mut parts.headers;
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, protocol);
    }
    let body = SharedBody::new(body);
    let mut response = send(proxy, &matched, backend, parts, body, &authority).await?;
    adapt_response(&mut response, client_side)?;
    let modifiers = filters.iter();
    for filter in modifiers.filter_map(|it| it.response_header_modifier.as_ref()) {
        modify_headers(response.headers_mut(), filter);
    }
    Ok(response)
}

/// Rejects requests that cannot be forwarded, and returns the authority of the others.
fn validate(request: &Request<Incoming>) -> Result<Authority, Response<Body>> {
    if request.method() == Method::CONNECT {
        let text = "CONNECT is not supported: this is not a forward proxy";
        return Err(respond(StatusCode::METHOD_NOT_ALLOWED, text));
    }
    let Some(authority) = authority(request) else {
        let text = "the request has no valid Host header";
        return Err(respond(StatusCode::BAD_REQUEST, text));
    };
    if !has_no_dot_segments(request.uri().path()) {
        let text = "the path must not contain `.` or `..` segments";
        return Err(respond(StatusCode::BAD_REQUEST, text));
    }
    Ok(authority)
}

/// Prepares a pod's response for the client's connection. If the pod switches protocols, starts a tunnel between the two.
fn adapt_response(
    response: &mut Response<Incoming>,
    client_side: Option<OnUpgrade>,
) -> Result<(), Response<Body>> {
    *response.version_mut() = Version::HTTP_11;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        remove_hop_by_hop_headers(response.headers_mut());
        return Ok(());
    }
    let Some(client_side) = client_side else {
        let text = "the pod switched protocols without an upgrade request";
        return Err(respond(StatusCode::BAD_GATEWAY, text));
    };
    tunnel::join(client_side, response);
    Ok(())
}

/// The request's host and port, from the URI (HTTP/2) or else from the `Host` header.
fn authority(request: &Request<Incoming>) -> Option<Authority> {
    let from_header = || {
        let host = request.headers().get(header::HOST)?;
        host.to_str().ok()?.parse().ok()
    };
    request.uri().authority().cloned().or_else(from_header)
}

/// Whether a path has no `.` or `..` segments. `/public/../admin` would match the route for `/public`, but the pod might serve
/// `/admin`. Clients normally resolve such segments themselves. Servers differ in how they split a path, so encoded
/// separators, backslashes and `;` parameters are all taken into account.
fn has_no_dot_segments(path: &str) -> bool {
    let path = path
        .to_ascii_lowercase()
        .replace("%2e", ".")
        .replace("%2f", "/")
        .replace("%5c", "/");
    let is_dots = |segment: &str| matches!(segment.split(';').next(), Some("." | ".."));
    !path.split(['/', '\\']).any(is_dots)
}

fn remove_hop_by_hop_headers(headers: &mut HeaderMap) {
    let lines: Vec<String> = headers
        .get_all(header::CONNECTION)
        .iter()
        .filter_map(|line| Some(line.to_str().ok()?.to_owned()))
        .collect();
    for name in lines.iter().flat_map(|line| line.split(',')) {
        headers.remove(name.trim());
    }
    for name in HOP_BY_HOP {
        headers.remove(name);
    }
    headers.remove("keep-alive");
    headers.remove("proxy-connection");
    if headers.get(header::TE).is_some_and(|te| te != "trailers") {
        headers.remove(header::TE);
    }
}

/// Sets the `X-Forwarded-*` and `X-Real-IP` headers. Values that the client sent are overwritten, because they may be forged.
fn set_forwarded_headers(parts: &mut Parts, client: Client, authority: &Authority) {
    let (scheme, default_port) = if client.secure {
        ("https", 443)
    } else {
        ("http", 80)
    };
    let port = authority.port_u16().unwrap_or(default_port);
    let address = client.address.to_string();
    for (name, value) in [
        ("x-forwarded-for", address.as_str()),
        ("x-real-ip", &address),
        ("x-forwarded-proto", scheme),
        ("x-forwarded-host", authority.as_str()),
        ("x-forwarded-port", &port.to_string()),
    ] {
        if let Ok(value) = HeaderValue::from_str(value) {
            parts.headers.insert(name, value);
        }
    }
}

/// Applies header and URL rewrite filters. Returns the authority to send to the pod.
fn apply_request_filters(
    parts: &mut Parts,
    filters: &[&Filter],
    authority: Authority,
    prefix_bytes: usize,
) -> Authority {
    let mut host = authority;
    let mut path = parts.uri.path_and_query().cloned();
    for filter in filters {
        if let Some(change) = &filter.request_header_modifier {
            modify_headers(&mut parts.headers, change);
        }
        let Some(rewrite) = &filter.url_rewrite else {
            continue;
        };
        let hostname = rewrite.hostname.as_deref();
        if let Some(name) = hostname.and_then(|name| name.parse().ok()) {
            host = name;
        }
        if let Some(change) = &rewrite.path {
            path = modify_path(&parts.uri, change, prefix_bytes);
        }
    }
    parts.uri = Uri::from(path.unwrap_or_else(|| PathAndQuery::from_static("/")));
    host
}

/// Tries endpoints until one responds. The error is the proxy's own response.
async fn send(
    proxy: &Proxy,
    matched: &MatchedRule,
    backend: &Backend,
    parts: Parts,
    body: SharedBody,
    host: &Authority,
) -> Result<Response<Incoming>, Response<Body>> {
    let backends = proxy.0.backends.load_full();
    let Some(endpoints) = backends.get(backend) else {
        let code = if matched.rule.is_missing_500 {
            StatusCode::INTERNAL_SERVER_ERROR
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        return Err(respond(code, "the Service or its port does not exist"));
    };
    let timeout = match matched.rule.timeout_ms {
        0 => RESPONSE_TIMEOUT,
        timeout_ms => Duration::from_millis(timeout_ms),
    };
    let is_repeatable = parts.method.is_safe() && body.is_end_stream();
    let attempts = async {
        let mut n_left = MAX_ATTEMPTS;
        loop {
            let Some(target) = endpoints.next() else {
                let text = "the Service has no ready endpoints";
                return Err(respond(StatusCode::SERVICE_UNAVAILABLE, text));
            };
            let request = request(parts.clone(), body.clone(), host, endpoints);
            let SendError {
                reason,
                is_unsent,
                was_pooled,
            } = match proxy.0.pool.send(target, endpoints.is_h2c, request).await {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            n_left -= 1;
            let can_retry = (is_unsent && body.is_unread()) || (was_pooled && is_repeatable);
            if !can_retry || n_left == 0 {
                tracing::debug!(%target, reason, "request to a pod failed");
                return Err(respond(StatusCode::BAD_GATEWAY, "the pod did not answer"));
            }
        }
    };
    let result = tokio::time::timeout(timeout, attempts).await;
    let text = "timed out waiting for the pod's response";
    result.unwrap_or_else(|_| Err(respond(StatusCode::GATEWAY_TIMEOUT, text)))
}

/// Builds the request in the HTTP version that the endpoints speak.
fn request(
    mut parts: Parts,
    body: SharedBody,
    host: &Authority,
    target: &Endpoints,
) -> Request<SharedBody> {
    if target.is_h2c {
        parts.version = Version::HTTP_2;
        parts.headers.remove(header::HOST);
        let mut uri = parts.uri.into_parts();
        (uri.scheme, uri.authority) = (Some(Scheme::HTTP), Some(host.clone()));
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

/// HTTP/2 may split cookies over several headers, but HTTP/1.1 requires a single one (RFC 9113, 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let cookies: Vec<&[u8]> = headers
        .get_all(header::COOKIE)
        .iter()
        .map(HeaderValue::as_bytes)
        .collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(header::COOKIE, joined);
    }
}
