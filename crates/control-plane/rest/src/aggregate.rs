//! Forwards requests to the server that an APIService names, on behalf of the user. Bodies are streamed in both directions;
//! credentials and headers of the connection are not forwarded.
//!
//! Not here: who that server is and how it is reached (`kontiki-apiserver`'s `aggregation` and `outbound`).

use axum::extract::Request;
use http::StatusCode;
use http::header::{AUTHORIZATION, HOST, HeaderMap, HeaderName, HeaderValue, LOCATION};
use http_body_util::BodyExt as _;
use kontiki_apiserver::aggregation::Delegation;
use kontiki_apiserver::outbound::Body;
use kontiki_apiserver::{Context, User};
use kontiki_base::status::Status;

use crate::query::Query;
use crate::respond::{self, Response};
use crate::route::Parsed;
use crate::router::Gateway;
use crate::watch::GOES_ON;
use crate::{request_info, upgrade};

mod discovery;
#[cfg(test)]
mod tests;

pub use discovery::{description, group, group_list, with_groups};

/// Answers a request for a group version that another server serves; none if none does.
pub async fn serve(
    gateway: &Gateway,
    context: &Context,
    parsed: &Parsed,
    request: &mut Request,
) -> Option<Result<Response, Status>> {
    let path = request.uri().path().to_owned();
    let delegation = delegation(gateway, &path)?;
    let request = std::mem::take(request);
    Some(pass_on(gateway, &delegation, context, &parsed.query, request).await)
}

/// Who serves a path below `/apis/GROUP/VERSION`, if it is another server.
fn delegation(gateway: &Gateway, path: &str) -> Option<Delegation> {
    let mut segments = path.strip_prefix("/apis/")?.split('/');
    let (group, version) = (segments.next()?, segments.next()?);
    // What is served here is not another's.
    if gateway.api.kinds().has_version(group, version) {
        return None;
    }
    gateway.api.delegation(group, version)
}

async fn pass_on(
    gateway: &Gateway,
    delegation: &Delegation,
    context: &Context,
    query: &Query,
    mut request: Request,
) -> Result<Response, Status> {
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    request_info::authorize(gateway, context, query, &method, &path).await?;
    if !delegation.is_available {
        return Ok(unavailable());
    }
    let client = request
        .extensions_mut()
        .remove::<hyper::upgrade::OnUpgrade>();
    let outgoing = outgoing(request, &context.user);
    let peer = gateway.api.peer_of(delegation);
    let mut answer = match gateway.api.exchange(&peer, outgoing).await {
        Ok(answer) => answer,
        Err(why) => {
            tracing::warn!(apiservice = delegation.name, %why, "an aggregated API server does not respond");
            return Ok(unavailable());
        }
    };
    if answer.status() == StatusCode::SWITCHING_PROTOCOLS {
        upgrade::join(client, hyper::upgrade::on(&mut answer));
        return Ok(answer.map(axum::body::Body::new));
    }
    if answer.status().is_redirection() && answer.headers().contains_key(LOCATION) {
        return Ok(redirects());
    }
    upgrade::strip(answer.headers_mut());
    // What only this server may tell a gateway.
    answer.headers_mut().remove(GOES_ON);
    Ok(answer.map(axum::body::Body::new))
}

/// As upstream's proxy says it, whatever the reason.
fn unavailable() -> Response {
    respond::text(StatusCode::SERVICE_UNAVAILABLE, "service unavailable\n")
}

/// A server that somebody has registered must not redirect users, and their credentials, to other servers.
fn redirects() -> Response {
    let why = "the backend attempted to redirect this request, which is not permitted";
    respond::text(StatusCode::BAD_GATEWAY, why)
}

/// The request as the other server gets it.
fn outgoing(request: Request, user: &User) -> http::Request<Body> {
    let (mut parts, body) = request.into_parts();
    upgrade::strip_but_upgrade(&mut parts.headers);
    let stripped = parts
        .headers
        .keys()
        .filter(|name| is_left_behind(name))
        .cloned();
    for name in stripped.collect::<Vec<_>>() {
        parts.headers.remove(name);
    }
    name_user(&mut parts.headers, user);
    let path = parts.uri.path_and_query().cloned();
    let mut outgoing = http::Request::new(body.map_err(Into::into).boxed_unsync());
    *outgoing.method_mut() = parts.method;
    *outgoing.headers_mut() = parts.headers;
    if let Some(path) = path {
        *outgoing.uri_mut() = path.into();
    }
    outgoing
}

fn is_left_behind(name: &HeaderName) -> bool {
    let text = name.as_str();
    [AUTHORIZATION, HOST].contains(name)
        || ["x-remote-", "impersonate-"]
            .iter()
            .any(|prefix| text.starts_with(prefix))
}

/// The headers by which the other server knows the user, and believes it from us.
fn name_user(headers: &mut HeaderMap, user: &User) {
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
        let name = format!("x-remote-extra-{}", header_key(&key.to_lowercase()));
        for value in values {
            add(&name, value);
        }
    }
}

/// A key as a part of a header's name: what may not stand there is escaped, as upstream does.
fn header_key(key: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$&'*+-.^_`|~".contains(&byte);
    let mut escaped = String::with_capacity(key.len());
    for byte in key.bytes() {
        if is_plain(byte) {
            escaped.push(char::from(byte));
        } else {
            escaped.push_str(&format!("%{byte:02x}"));
        }
    }
    escaped
}
