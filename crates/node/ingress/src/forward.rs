//! Forwards one request: finds its rule, applies the filters, and proxies it to a pod.
//!
//! A request goes to another endpoint only while nothing of it was sent. The one exception is HTTP's own (RFC 9110, 9.2.2):
//! a safe request without a body is repeated when a connection that was kept open turns out to be closed.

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
use kontiki_routes::{Backend, Filter, Found};

use crate::answer::{Body, respond};
use crate::balance::{Endpoints, choose};
use crate::filters::{Place, change_headers, change_path, redirect};
use crate::upstream::{Failure, Lent};
use crate::{Proxy, tunnel};

/// Longest wait for the head of an answer where the route names no other (nginx's `proxy_read_timeout`).
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
/// Endpoints that one request is offered to.
const ATTEMPTS: usize = 3;

/// Headers that are about one connection.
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
    /// Its address.
    pub address: IpAddr,
    /// Whether it is connected by TLS.
    pub secure: bool,
}

/// Answers a request, with a pod's response or one of the proxy itself.
pub async fn answer(proxy: &Proxy, client: Client, request: Request<Incoming>) -> Response<Body> {
    match forward(proxy, client, request).await {
        Ok(response) => response.map(Either::Left),
        Err(own) => own,
    }
}

/// Forwards a request to a pod. The error is a response of the proxy itself.
async fn forward(
    proxy: &Proxy,
    client: Client,
    mut request: Request<Incoming>,
) -> Result<Response<Incoming>, Response<Body>> {
    let authority = check(&request)?;
    let host = authority.host().trim_end_matches('.').to_ascii_lowercase();
    let upgrade = tunnel::wanted(request.headers());
    let client_side = upgrade.is_some().then(|| tunnel::of_client(&mut request));
    let (mut parts, body) = request.into_parts();
    let found = proxy.0.table.load_full().find(client.secure, &host, &parts);
    let unknown = || {
        let text = "no Ingress or route is for this host and path";
        respond(StatusCode::NOT_FOUND, text)
    };
    let found = found.ok_or_else(unknown)?;
    let place = Place {
        secure: client.secure,
        host: &host,
        port: authority.port_u16(),
        uri: &parts.uri,
        prefix_bytes: found.prefix_bytes,
    };
    let mut redirects = found.rule.filters.iter();
    if let Some(filter) = redirects.find_map(|it| it.request_redirect.as_ref()) {
        return Err(redirect(filter, &place));
    }
    let backend = choose(&found.rule.backends).filter(|it| !it.service.is_empty());
    let backend = backend.ok_or_else(|| {
        let text = "the route has no backend that it may use";
        respond(StatusCode::INTERNAL_SERVER_ERROR, text)
    })?;
    let filters: Vec<&Filter> = found.rule.filters.iter().chain(&backend.filters).collect();
    cleanse(&mut parts.headers);
    introduce(&mut parts, client, &authority);
    let authority = prepare(&mut parts, &filters, authority, found.prefix_bytes);
    if let Some(protocol) = upgrade {
        let headers = &mut parts.headers;
        headers.insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(header::UPGRADE, protocol);
    }
    let mut response = send(proxy, &found, backend, parts, Lent::new(body), &authority).await?;
    adapt(&mut response, client_side)?;
    let modifiers = filters.iter();
    for filter in modifiers.filter_map(|it| it.response_header_modifier.as_ref()) {
        change_headers(response.headers_mut(), filter);
    }
    Ok(response)
}

/// Refuses requests that cannot be forwarded. Returns the host and port that a request names.
fn check(request: &Request<Incoming>) -> Result<Authority, Response<Body>> {
    if request.method() == Method::CONNECT {
        let text = "this is no forward proxy";
        return Err(respond(StatusCode::METHOD_NOT_ALLOWED, text));
    }
    let Some(authority) = authority(request) else {
        let text = "the request names no host";
        return Err(respond(StatusCode::BAD_REQUEST, text));
    };
    if !is_plain(request.uri().path()) {
        let text = "the path has elements `.` or `..`";
        return Err(respond(StatusCode::BAD_REQUEST, text));
    }
    Ok(authority)
}

/// Makes a pod's response one of this connection. If the pod switches protocols, joins its connection with the client's.
fn adapt(
    response: &mut Response<Incoming>,
    client_side: Option<OnUpgrade>,
) -> Result<(), Response<Body>> {
    *response.version_mut() = Version::HTTP_11;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        cleanse(response.headers_mut());
        return Ok(());
    }
    let Some(client_side) = client_side else {
        let text = "the pod upgrades what nobody asked for";
        return Err(respond(StatusCode::BAD_GATEWAY, text));
    };
    tunnel::join(client_side, response);
    Ok(())
}

/// Host and port that a request names: HTTP/2 has them in its URI.
fn authority(request: &Request<Incoming>) -> Option<Authority> {
    let of_header = || {
        let host = request.headers().get(header::HOST)?;
        host.to_str().ok()?.parse().ok()
    };
    request.uri().authority().cloned().or_else(of_header)
}

/// Whether a path says where it leads: `/public/../admin` would be matched here by its beginning and served there by its
/// end. Clients resolve such elements before they ask. Pods differ in what separates elements, and in what belongs to them.
fn is_plain(path: &str) -> bool {
    let path = path.to_ascii_lowercase().replace("%2e", ".");
    let path = path.replace("%2f", "/").replace("%5c", "/");
    let is_dots = |element: &str| matches!(element.split(';').next(), Some("." | ".."));
    !path.split(['/', '\\']).any(is_dots)
}

/// Takes away what is about the connection that it came by.
fn cleanse(headers: &mut HeaderMap) {
    let lines = headers.get_all(header::CONNECTION).iter();
    let lines: Vec<String> = lines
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

/// Tells the pod who asked and how. What clients say of that themselves is not believed.
fn introduce(parts: &mut Parts, client: Client, authority: &Authority) {
    let (scheme, usual_port) = if client.secure {
        ("https", 443)
    } else {
        ("http", 80)
    };
    let port = authority.port_u16().unwrap_or(usual_port);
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

/// Applies filters and gives the host that the pod is to see.
fn prepare(
    parts: &mut Parts,
    filters: &[&Filter],
    authority: Authority,
    prefix_bytes: usize,
) -> Authority {
    let mut host = authority;
    let mut path = parts.uri.path_and_query().cloned();
    for filter in filters {
        if let Some(change) = &filter.request_header_modifier {
            change_headers(&mut parts.headers, change);
        }
        let Some(rewrite) = &filter.url_rewrite else {
            continue;
        };
        if let Some(name) = rewrite
            .hostname
            .as_deref()
            .and_then(|name| name.parse().ok())
        {
            host = name;
        }
        if let Some(change) = &rewrite.path {
            path = change_path(&parts.uri, change, prefix_bytes);
        }
    }
    parts.uri = Uri::from(path.unwrap_or_else(|| PathAndQuery::from_static("/")));
    host
}

/// Offers a request to endpoints until one answers; or says why none did.
async fn send(
    proxy: &Proxy,
    found: &Found,
    backend: &Backend,
    parts: Parts,
    body: Lent,
    host: &Authority,
) -> Result<Response<Incoming>, Response<Body>> {
    let backends = proxy.0.backends.load_full();
    let Some(endpoints) = backends.get(backend) else {
        let code = if found.rule.is_missing_500 {
            StatusCode::INTERNAL_SERVER_ERROR
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        };
        return Err(respond(code, "the Service or its port does not exist"));
    };
    let timeout = match found.rule.timeout_ms {
        0 => ANSWER_TIMEOUT,
        timeout_ms => Duration::from_millis(timeout_ms),
    };
    let is_repeatable = parts.method.is_safe() && body.is_end_stream();
    let attempts = async {
        let mut n_left = ATTEMPTS;
        loop {
            let Some(to) = endpoints.next() else {
                return Err(respond(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "no pod of the Service is ready",
                ));
            };
            let request = request(parts.clone(), body.clone(), host, endpoints);
            let Failure {
                why,
                is_unsent,
                was_kept,
            } = match proxy.0.upstreams.send(to, endpoints.is_h2c, request).await {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            n_left -= 1;
            let again = (is_unsent && body.is_whole()) || (was_kept && is_repeatable);
            if !again || n_left == 0 {
                tracing::debug!(%to, why, "no answer from a pod");
                return Err(respond(StatusCode::BAD_GATEWAY, "the pod did not answer"));
            }
        }
    };
    let late = || {
        respond(
            StatusCode::GATEWAY_TIMEOUT,
            "the pod did not answer in time",
        )
    };
    let answered = tokio::time::timeout(timeout, attempts).await;
    answered.unwrap_or_else(|_| Err(late()))
}

/// The request in the protocol version of the endpoint.
fn request(mut parts: Parts, body: Lent, host: &Authority, to: &Endpoints) -> Request<Lent> {
    if to.is_h2c {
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

/// HTTP/2 may send cookies apart; HTTP/1.1 has them in one line (RFC 9113, 8.2.3).
fn join_cookies(headers: &mut HeaderMap) {
    let cookies = headers.get_all(header::COOKIE).iter();
    let cookies: Vec<&[u8]> = cookies.map(HeaderValue::as_bytes).collect();
    if cookies.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..]))
    {
        headers.insert(header::COOKIE, joined);
    }
}
