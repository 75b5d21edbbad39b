//! The REST API of `kontiki gateway`, a process in front of the replicas. It is stateless, so there
//! can be any number of them.
//!
//! Requests are forwarded unchanged to a replica, along with the client's identity, and are served
//! there as if the client had connected directly. Watches are the exception, and the reason to run
//! gateways: a replica authorizes each watch and sends the initial objects, and all later events
//! come from a ring buffer in this process, which has one feed per kind.
//!
//! ```text
//! client ─▶ health, metrics ─▶ served locally
//!        ─▶ watch ─▶ replica: authentication, authorization, initial objects ─▶ ring of the kind: all later events
//!        ─▶ everything else, including upgrades ─▶ replica
//! ```
//! Deliberately absent: authentication and authorization (done by the replicas), gRPC
//! (`kontiki-grpc`), and storage.

mod definitions;
mod forward;
mod revocations;
mod rings;
#[cfg(test)]
mod tests;
mod watches;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::from_fn;
use definitions::Definitions;
use http::{Method, StatusCode};
use kontiki_apiserver::watch::relay::Replicas;
use kontiki_base::metrics::METRICS;
use kontiki_base::status::Status;
pub use revocations::follow_revocations;
use rings::Rings;
use watches::SharedWatchState;

use crate::encoding::respond::{self, Response};
use crate::encoding::{accept, codec};
use crate::handlers::layers;
use crate::health::{self, Check};
use crate::pages;
use crate::routing::route::{ParsedRequest, Route};

/// State shared by all requests.
struct Relay {
    replicas: Arc<dyn Replicas>,
    definitions: Arc<Definitions>,
    rings: Arc<Rings>,
    watch_state: SharedWatchState,
    checks: Vec<Check>,
}

/// The routes of a gateway. `history_bytes` limits the memory of the events that it keeps for
/// watches.
pub fn router(replicas: Arc<dyn Replicas>, history_bytes: usize, max_watches: usize) -> Router {
    let definitions = Definitions::follow(replicas.clone());
    let followed = definitions.clone();
    let is_connected = move || {
        if followed.is_current() { Ok(()) } else { Err("not connected to any replica".to_owned()) }
    };
    let relay = Arc::new(Relay {
        rings: Arc::new(Rings::new(replicas.clone(), history_bytes)),
        replicas,
        definitions,
        watch_state: SharedWatchState::new(max_watches),
        checks: vec![Check {
            name: "replicas",
            live: false,
            run: health::sync_check(is_connected),
        }],
    });
    Router::new()
        .fallback(handle)
        .layer(from_fn(layers::trace_and_recover_middleware))
        .with_state(relay)
}

async fn handle(State(relay): State<Arc<Relay>>, request: Request) -> Response {
    METRICS.api_requests_total.inc();
    let error_format = accept::negotiate_error_format(request.headers());
    let is_browser = pages::is_direct_from_browser(request.headers());
    let mut response =
        serve(&relay, request).await.unwrap_or_else(|status| respond::status(&status));
    // The gateway may serve the dashboard in front of replicas that are too old to isolate their
    // responses.
    if is_browser {
        pages::isolate(response.headers_mut());
    }
    match response.status().as_u16() {
        429 => METRICS.api_throttled_total.inc(),
        500.. => METRICS.api_errors_total.inc(),
        _ => {}
    }
    respond::encode_error_as(response, error_format)
}

async fn serve(relay: &Relay, request: Request) -> Result<Response, Status> {
    if codec::is_grpc(request.headers()) {
        return Ok(unimplemented());
    }
    let kinds = relay.definitions.kinds();
    let parsed = ParsedRequest::new(&kinds, request.method(), request.uri());
    match &parsed.route {
        Route::Health(path) => Ok(health::serve(&relay.checks, path, &parsed.query).await),
        Route::Metrics if request.method() == Method::GET => metrics(relay, request).await,
        _ => match watches::prepare(&parsed, request.method(), request.headers()) {
            Some(prepared) => watch(relay, prepared, request).await,
            None => forward::forward_request(&*relay.replicas, request, false).await,
        },
    }
}

/// A replica begins the watch, and the gateway continues it. Rings are only created for authorized
/// watches.
async fn watch(
    relay: &Relay,
    prepared: watches::PreparedWatch,
    request: Request,
) -> Result<Response, Status> {
    let (parts, _) = request.into_parts();
    let fallback_request = Request::from_parts(parts.clone(), Body::empty());
    let request = Request::from_parts(parts, Body::empty());
    let mut response = forward::forward_request(&*relay.replicas, request, true).await?;
    let Some(from) = watches::take_resume_revision(&mut response)? else {
        return Ok(response);
    };
    let ring = relay.rings.get_or_open(prepared.kind()).await;
    if let Some(ring) = ring.filter(|ring| ring.can_resume(prepared.kind(), from)) {
        return prepared.resume(&relay.watch_state, &relay.definitions, ring, from, response);
    }
    // Without a ring that reaches back far enough, the replica serves the watch as well. That
    // happens after a slow list, for which only the replica holds events.
    drop(response);
    forward::forward_request(&*relay.replicas, fallback_request, false).await
}

/// Serves the gateway's own metrics. The request is forwarded first, so that a replica authorizes
/// it.
async fn metrics(relay: &Relay, request: Request) -> Result<Response, Status> {
    let mut response = forward::forward_request(&*relay.replicas, request, false).await?;
    if response.status() == StatusCode::OK {
        let size_bytes = relay.rings.size_bytes();
        METRICS.watch_history_bytes.set(size_bytes as u64);
        response = respond::with_body(
            StatusCode::OK,
            "text/plain; version=0.0.4; charset=utf-8",
            METRICS.render().into(),
        );
    }
    Ok(response)
}

/// A gRPC response with the code UNIMPLEMENTED.
fn unimplemented() -> Response {
    let mut response = respond::with_body(StatusCode::OK, "application/grpc", Body::empty());
    let headers = response.headers_mut();
    headers.insert("grpc-status", http::HeaderValue::from_static("12"));
    let message = "this is a REST gateway: gRPC is served by the replicas";
    headers.insert("grpc-message", http::HeaderValue::from_static(message));
    response
}
