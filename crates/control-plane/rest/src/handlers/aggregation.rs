//! The aggregation layer's proxy: forwards requests to the server behind an APIService, on behalf
//! of the user. Bodies are streamed in both directions. Credentials and hop-by-hop headers are not
//! forwarded.
//!
//! Finding and dialing that server is the job of `kontiki-apiserver` (`aggregation` and
//! `outbound`).

use axum::extract::Request;
use http::StatusCode;
use http::header::{AUTHORIZATION, HOST, HeaderMap, HeaderName, HeaderValue, LOCATION};
use http_body_util::BodyExt as _;
use kontiki_apiserver::extensions::aggregation::Delegation;
use kontiki_apiserver::extensions::outbound::Body;
use kontiki_apiserver::{Context, User};
use kontiki_base::status::Status;

use crate::encoding::respond::{self, Response};
use crate::encoding::watch::RESUME_FROM;
use crate::reverse_proxy;
use crate::routing::query::Query;
use crate::routing::request_info;
use crate::routing::route::ParsedRequest;
use crate::state::AppState;

#[cfg(test)]
mod tests;

/// Proxies a request to an aggregated API server. Returns `None` if no such server is registered
/// for its group version.
pub async fn serve(
    state: &AppState,
    context: &Context,
    parsed: &ParsedRequest,
    request: &mut Request,
) -> Option<Result<Response, Status>> {
    let path = request.uri().path().to_owned();
    let delegation = delegation(state, &path)?;
    let request = std::mem::take(request);
    Some(forward_request(state, &delegation, context, &parsed.query, request).await)
}

/// Finds the aggregated API server for a path below `/apis/GROUP/VERSION`.
fn delegation(state: &AppState, path: &str) -> Option<Delegation> {
    let mut segments = path.strip_prefix("/apis/")?.split('/');
    let group = segments.next()?;
    let version = segments.next()?;
    // Group versions that this server implements take precedence.
    if state.api.kinds().has_version(group, version) {
        return None;
    }
    state.api.delegation(group, version)
}

/// Finds the server, such as metrics-server, that a user has installed for a path of the metrics
/// API. The metrics API is not part of kube-apiserver, so Kontiki's built-in implementation only
/// answers while no such server is available.
pub fn metrics_server(state: &AppState, path: &str) -> Option<Delegation> {
    let version = path.strip_prefix("/apis/metrics.k8s.io/")?.split('/').next()?;
    state.api.delegation("metrics.k8s.io", version).filter(|delegation| delegation.is_available)
}

pub async fn forward_request(
    state: &AppState,
    delegation: &Delegation,
    context: &Context,
    query: &Query,
    mut request: Request,
) -> Result<Response, Status> {
    let method = request.method().clone();
    let path = request.uri().path().to_owned();
    request_info::authorize(state, context, query, &method, &path).await?;
    if !delegation.is_available {
        return Ok(unavailable());
    }
    let client = request.extensions_mut().remove::<hyper::upgrade::OnUpgrade>();
    let outgoing = upstream_request(request, &context.user);
    let peer = state.api.peer_of(delegation);
    let mut response = match state.api.exchange(&peer, outgoing).await {
        Ok(response) => response,
        Err(error) => {
            tracing::warn!(apiservice = delegation.name, %error, "failed to reach an aggregated API server");
            return Ok(unavailable());
        }
    };
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        reverse_proxy::splice(client, hyper::upgrade::on(&mut response), ());
        return Ok(response.map(axum::body::Body::new));
    }
    if response.status().is_redirection() && response.headers().contains_key(LOCATION) {
        return Ok(reverse_proxy::redirect_not_permitted());
    }
    reverse_proxy::strip_hop_by_hop(response.headers_mut());
    // An aggregated server must not be able to make a gateway resume a watch.
    response.headers_mut().remove(RESUME_FROM);
    Ok(response.map(axum::body::Body::new))
}

/// Upstream's proxy returns this text whatever the cause.
fn unavailable() -> Response {
    respond::text(StatusCode::SERVICE_UNAVAILABLE, "service unavailable\n")
}

/// Builds the upstream request: the client's credentials are replaced by `X-Remote-*` headers.
fn upstream_request(request: Request, user: &User) -> http::Request<Body> {
    let (mut parts, body) = request.into_parts();
    reverse_proxy::strip_hop_by_hop_except_upgrade(&mut parts.headers);
    reverse_proxy::remove_headers(&mut parts.headers, must_not_forward);
    add_identity_headers(&mut parts.headers, user);
    let path = parts.uri.path_and_query().cloned();
    let mut outgoing = http::Request::new(body.map_err(Into::into).boxed_unsync());
    *outgoing.method_mut() = parts.method;
    *outgoing.headers_mut() = parts.headers;
    if let Some(path) = path {
        *outgoing.uri_mut() = path.into();
    }
    outgoing
}

fn must_not_forward(name: &HeaderName) -> bool {
    let text = name.as_str();
    [AUTHORIZATION, HOST].contains(name)
        || ["x-remote-", "impersonate-"].iter().any(|prefix| text.starts_with(prefix))
}

/// Adds the request headers from which the aggregated server authenticates the user.
fn add_identity_headers(headers: &mut HeaderMap, user: &User) {
    let mut add = |name: &str, value: &str| {
        let name = HeaderName::try_from(name);
        if let (Ok(name), Ok(value)) = (name, HeaderValue::try_from(value)) {
            headers.append(name, value);
        }
    };
    add("x-remote-user", &user.name);
    if !user.uid.is_empty() {
        add("x-remote-uid", &user.uid);
    }
    for group in &user.groups {
        add("x-remote-group", group);
    }
    for (key, values) in &user.extra {
        let name = format!("x-remote-extra-{}", escape_header_key(&key.to_lowercase()));
        for value in values {
            add(&name, value);
        }
    }
}

/// Percent-encodes the bytes that are not allowed in a header name, as upstream does.
fn escape_header_key(key: &str) -> String {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$&'*+-.^_`|~".contains(&byte);
    let mut escaped = String::with_capacity(key.len());
    for byte in key.bytes() {
        if is_allowed(byte) {
            escaped.push(char::from(byte));
        } else {
            escaped.push_str(percent_encoding::percent_encode_byte(byte));
        }
    }
    escaped
}
