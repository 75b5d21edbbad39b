//! Begins and completes the audit record of a REST request.

use std::net::SocketAddr;

use axum::body::Body;
use axum::extract::ConnectInfo;
use futures::StreamExt as _;
use http::header::{AUTHORIZATION, HeaderValue, USER_AGENT};
use http::request::Parts;
use kontiki_apiserver::audit::{AuditAttributes, AuditContext, ReceivedRequest, source_ips};
use kontiki_apiserver::{Context, User};
use kontiki_base::status::Status;

use crate::encoding::respond::{self, Response};
use crate::routing::route::ParsedRequest;
use crate::state::AppState;

/// Starts the record of an authenticated request; `None` if there is no audit log.
pub fn begin(
    state: &AppState,
    id: &HeaderValue,
    parts: &Parts,
    parsed: &ParsedRequest,
    context: &mut Context,
) -> Option<AuditContext> {
    let auditor = state.api.options().auditor.as_ref()?;
    let received = received(id, parts, Some(context.user.clone()));
    let trail = auditor.begin(received, &request_attributes(parts, parsed));
    context.audit = trail.clone();
    Some(trail)
}

/// Records a request that failed authentication.
pub fn authentication_failed(
    state: &AppState,
    id: &HeaderValue,
    parts: &Parts,
    parsed: &ParsedRequest,
    status: &Status,
) {
    let Some(auditor) = &state.api.options().auditor else {
        return;
    };
    let message = if parts.headers.contains_key(AUTHORIZATION) {
        "Authentication failed, attempted: bearer"
    } else {
        "Authentication failed, no credentials provided"
    };
    let trail = auditor.begin_unknown(received(id, parts, None));
    trail.record_unauthenticated(|| request_attributes(parts, parsed), status, message);
}

/// Completes the record. For a long-running request this happens when the response body ends.
pub fn finish(trail: Option<AuditContext>, response: Response, is_long_running: bool) -> Response {
    let Some(trail) = trail else {
        return response;
    };
    let code = response.status().as_u16();
    let failure = respond::error_status(&response);
    if !is_long_running || failure.is_some() {
        trail.complete(code, failure);
        return response;
    }
    trail.response_started(code);
    // The record is completed when the body is dropped.
    response.map(|body| {
        Body::from_stream(body.into_data_stream().map(move |chunk| {
            let _held = &trail;
            chunk
        }))
    })
}

fn request_attributes(parts: &Parts, parsed: &ParsedRequest) -> AuditAttributes {
    AuditAttributes {
        verb: parsed.verb(&parts.method).to_owned(),
        target: parsed.target().cloned(),
    }
}

fn received(id: &HeaderValue, parts: &Parts, user: Option<User>) -> ReceivedRequest {
    let text = |name| parts.headers.get(name)?.to_str().ok();
    let peer = parts.extensions.get::<ConnectInfo<SocketAddr>>();
    let uri = parts.uri.path_and_query();
    ReceivedRequest {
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
