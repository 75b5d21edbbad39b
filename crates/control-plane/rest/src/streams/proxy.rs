//! The proxy subresources: forward a request to a pod, an endpoint of a Service, or a node's agent.
//! Redirects and links in HTML pages are rewritten, so that they lead through the proxy again.
//!
//! Upgraded connections are forwarded unchanged. Redirects from an agent are rejected, because a
//! node must not be able to send an administrator with their credentials to another server.

mod html;
mod links;
mod port_check;

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{ConnectInfo, Request};
use http::header::{
    AUTHORIZATION, CONNECTION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderName,
    HeaderValue, LOCATION, UPGRADE,
};
use http::{Method, StatusCode, Uri};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use kontiki_apimachinery::port_check::PARAMETER as PORT_CHECK;
use kontiki_apiserver::{Context, NodeRequest, ProxyRoute, ProxyTarget, Target};
use kontiki_base::status::{Reason, Status};
use kontiki_base::task::TaskKind;
use links::Links;

use super::close_after;
use crate::encoding::respond::Response;
use crate::reverse_proxy;
use crate::routing::route::ParsedRequest;
use crate::state::AppState;

/// Headers that would allow other origins to read the response. Like upstream, remove them, because
/// the origin is that of the API.
const CORS_HEADERS: &[&str] = &[
    "access-control-allow-credentials",
    "access-control-allow-headers",
    "access-control-allow-methods",
    "access-control-allow-origin",
];
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
pub async fn serve(
    state: &Arc<AppState>,
    target: &Target,
    parsed: &ParsedRequest,
    context: Context,
    request: Request,
) -> Result<Response, Status> {
    let verb = parsed.verb(request.method());
    let links = Links::new(target, request.uri(), request.headers());
    let backend = state.api.resolve_proxy(&context, target, verb, links.rest()).await?;
    if request.headers().contains_key(UPGRADE) {
        return forward_upgrade(state, &backend, &links, context, request).await;
    }
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    if links.rest().is_empty() && is_read {
        return match parsed.query.get(PORT_CHECK) {
            Some(mode) => port_check::serve(state, &context, target, &backend, mode).await,
            None => Ok(redirect_with_slash(request.uri())),
        };
    }
    let outgoing = upstream_request(request, &links)?;
    let response = send(state, &context, &backend, outgoing).await?;
    let is_redirect =
        response.status().is_redirection() && response.headers().contains_key(LOCATION);
    if is_agent(&backend) && is_redirect {
        return Ok(reverse_proxy::redirect_not_permitted());
    }
    Ok(client_response(response, &links))
}

fn is_agent(backend: &ProxyTarget) -> bool {
    matches!(&backend.route, ProxyRoute::Node(backend) if backend.request == NodeRequest::Http)
}

/// Redirects to the same path with a slash at the end, which relative links need.
fn redirect_with_slash(uri: &Uri) -> Response {
    let query = uri.query().map(|query| format!("?{query}"));
    let location = format!("{}/{}", uri.path(), query.unwrap_or_default());
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    if let Ok(location) = HeaderValue::try_from(location) {
        response.headers_mut().insert(LOCATION, location);
    }
    response
}

/// Builds the request for the backend: without credentials, and with the client's address.
fn upstream_request(request: Request, links: &Links) -> Result<http::Request<Body>, Status> {
    let (mut parts, body) = request.into_parts();
    let peer = parts
        .extensions
        .get::<ConnectInfo<std::net::SocketAddr>>()
        .map(|peer| peer.0.ip().to_string());
    reverse_proxy::strip_hop_by_hop(&mut parts.headers);
    reverse_proxy::remove_headers(&mut parts.headers, |name| {
        name.as_str().starts_with("impersonate-")
    });
    parts.headers.remove(AUTHORIZATION);
    if !parts.headers.contains_key(HOST)
        && let Some(authority) = parts.uri.authority()
        && let Ok(host) = HeaderValue::from_str(authority.as_str())
    {
        parts.headers.insert(HOST, host);
    }
    if let Some(peer) = peer {
        let mut hops: Vec<&str> = parts
            .headers
            .get_all(&FORWARDED_FOR)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .collect();
        hops.push(&peer);
        if let Ok(value) = HeaderValue::try_from(hops.join(", ")) {
            parts.headers.insert(FORWARDED_FOR, value);
        }
    }
    if let Ok(value) = HeaderValue::from_str(parts.uri.path()) {
        parts.headers.insert(FORWARDED_URI, value);
    }
    let query = parts.uri.query().map(|query| format!("?{query}"));
    let path = match links.rest() {
        "" => "/",
        rest => rest,
    };
    let uri = format!("{path}{}", query.unwrap_or_default());
    let mut outgoing = http::Request::new(body);
    *outgoing.method_mut() = parts.method;
    *outgoing.headers_mut() = parts.headers;
    *outgoing.uri_mut() =
        uri.parse().map_err(|error| Status::bad_request(format!("invalid proxy path: {error}")))?;
    Ok(outgoing)
}

async fn send(
    state: &AppState,
    context: &Context,
    backend: &ProxyTarget,
    request: http::Request<Body>,
) -> Result<http::Response<Incoming>, Status> {
    let failed = |error: hyper::Error| {
        let message = format!("error trying to reach service: {error}");
        Status::new(Reason::ServiceUnavailable, message)
    };
    let stream = state.api.dial_proxy(&context.user.name, backend).await?;
    reverse_proxy::send_http1(stream, request, TaskKind::Connection).await.map_err(failed)
}

/// Builds the response for the client, with rewritten links.
fn client_response(response: http::Response<Incoming>, links: &Links) -> Response {
    let (mut parts, body) = response.into_parts();
    reverse_proxy::strip_hop_by_hop(&mut parts.headers);
    reverse_proxy::remove_headers(&mut parts.headers, |name| CORS_HEADERS.contains(&name.as_str()));
    let text = |name| parts.headers.get(name)?.to_str().ok();
    if let Some(location) = text(LOCATION) {
        if let Ok(location) = HeaderValue::try_from(links.rewrite(location)) {
            parts.headers.insert(LOCATION, location);
        }
        return http::Response::from_parts(parts, Body::new(body));
    }
    let content_type = text(CONTENT_TYPE).and_then(|value| value.split(';').next());
    if content_type.map(str::trim) != Some("text/html") {
        return http::Response::from_parts(parts, Body::new(body));
    }
    let encoding = text(CONTENT_ENCODING).unwrap_or_default();
    let Some(rewriter) = html::Rewriter::new(links.clone(), encoding) else {
        // Like upstream, forward pages in unknown encodings unchanged.
        return http::Response::from_parts(parts, Body::new(body));
    };
    parts.headers.remove(CONTENT_LENGTH);
    parts.headers.remove(CONTENT_ENCODING);
    let page = body.into_data_stream();
    http::Response::from_parts(parts, Body::from_stream(rewriter.rewrite_stream(page)))
}

/// Forwards an upgrade. After both sides have switched protocols, copies bytes.
async fn forward_upgrade(
    state: &AppState,
    backend: &ProxyTarget,
    links: &Links,
    context: Context,
    mut request: Request,
) -> Result<Response, Status> {
    let client = request.extensions_mut().remove::<OnUpgrade>();
    let protocol = request.headers().get(UPGRADE).cloned();
    let mut outgoing = upstream_request(request, links)?;
    if let Some(protocol) = protocol {
        let headers = outgoing.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(UPGRADE, protocol);
    }
    let mut response = send(state, &context, backend, outgoing).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        if is_agent(backend) && response.status().is_redirection() {
            return Ok(close_after(reverse_proxy::redirect_not_permitted()));
        }
        return Ok(close_after(client_response(response, links)));
    }
    if client.is_none() {
        return Err(Status::bad_request("the connection cannot be upgraded"));
    }
    reverse_proxy::splice(client, hyper::upgrade::on(&mut response), context);
    Ok(response.map(|_| Body::empty()))
}
