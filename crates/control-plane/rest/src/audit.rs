//! The audit log's view of a REST request: when its record begins, and when it is complete.

use std::net::SocketAddr;

use axum::body::Body;
use axum::extract::ConnectInfo;
use futures::StreamExt as _;
use http::header::{AUTHORIZATION, HeaderValue, USER_AGENT};
use http::request::Parts;
use kontiki_apiserver::audit::{About, Received, Trail, source_ips};
use kontiki_apiserver::{Context, User};
use kontiki_base::status::Status;

use crate::respond::{self, Response};
use crate::route::Parsed;
use crate::router::Gateway;

/// Starts the record of an authenticated request; `None` if there is no audit log.
pub fn begin(
    gateway: &Gateway,
    id: &HeaderValue,
    parts: &Parts,
    parsed: &Parsed,
    context: &mut Context,
) -> Option<Trail> {
    let auditor = gateway.api.options().auditor.as_ref()?;
    let received = received(id, parts, Some(context.user.clone()));
    let trail = auditor.begin(received, &about(parts, parsed));
    context.audit = trail.clone();
    Some(trail)
}

/// Records a request of nobody that we know.
pub fn refused(
    gateway: &Gateway,
    id: &HeaderValue,
    parts: &Parts,
    parsed: &Parsed,
    status: &Status,
) {
    let Some(auditor) = &gateway.api.options().auditor else {
        return;
    };
    let bearer = parts.headers.contains_key(AUTHORIZATION);
    let attempted = if bearer { "bearer" } else { "" };
    let why = match attempted {
        "" => "Authentication failed, no credentials provided".to_owned(),
        attempted => format!("Authentication failed, attempted: {attempted}"),
    };
    let trail = auditor.begin_unknown(received(id, parts, None));
    trail.refused(|| about(parts, parsed), status, &why);
}

/// Completes the record once there is an answer; that of a long one with its end.
pub fn finish(trail: Option<Trail>, response: Response, is_long: bool) -> Response {
    let Some(trail) = trail else {
        return response;
    };
    let code = response.status().as_u16();
    let failure = respond::failure(&response);
    if !is_long || failure.is_some() {
        trail.complete(code, failure);
        return response;
    }
    trail.started(code);
    // The record is completed when the body is dropped.
    response.map(|body| {
        Body::from_stream(body.into_data_stream().map(move |chunk| {
            let _held = &trail;
            chunk
        }))
    })
}

fn about(parts: &Parts, parsed: &Parsed) -> About {
    About {
        verb: parsed.verb(&parts.method).to_owned(),
        target: parsed.target().cloned(),
    }
}

fn received(id: &HeaderValue, parts: &Parts, user: Option<User>) -> Received {
    let text = |name| {
        let value = parts.headers.get(name);
        value.and_then(|value: &HeaderValue| value.to_str().ok())
    };
    let peer = parts.extensions.get::<ConnectInfo<SocketAddr>>();
    let uri = parts.uri.path_and_query();
    Received {
        audit_id: String::from_utf8_lossy(id.as_bytes()).into_owned(),
        uri: uri.map_or_else(String::new, ToString::to_string),
        user,
        source_ips: source_ips(
            text(http::HeaderName::from_static("x-forwarded-for")),
            text(http::HeaderName::from_static("x-real-ip")),
            peer.map(|peer| peer.0.ip()),
        ),
        user_agent: text(USER_AGENT).unwrap_or_default().to_owned(),
    }
}
