//! Dispatches a parsed request to its handler.

use std::sync::Arc;

use axum::extract::Request;
use http::{HeaderMap, Method, StatusCode, Uri};
use kontiki_apiserver::Context;
use kontiki_base::status::{Reason, Status};

use crate::discovery::{aggregated, openapi, openid, version};
use crate::encoding::body;
use crate::encoding::respond::{self, Response};
use crate::handlers::{aggregation, findings, history, metrics, resource};
use crate::routing::query::Query;
use crate::routing::route::{ParsedRequest, Route};
use crate::routing::{path, request_info};
use crate::state::{AppState, AuthorizingHandler, PathHandler};
use crate::{discovery, health};

/// Handles a request that has passed authentication and flow control.
pub(crate) async fn handle(
    state: &Arc<AppState>,
    parsed: &ParsedRequest,
    context: Context,
    request: Request,
) -> Response {
    let mut reparsed = None;
    if may_be_new_kind(parsed, request.uri()) {
        let line = (request.method().clone(), request.uri().clone());
        match Box::pin(reparse_with_leader_kinds(state, &context, line)).await {
            Ok(found) => reparsed = found,
            Err(status) => return respond::status(&status),
        }
    }
    let parsed = reparsed.as_deref().unwrap_or(parsed);
    if let Some(delegation) = aggregation::metrics_server(state, request.uri().path()) {
        let forwarded =
            aggregation::forward_request(state, &delegation, &context, &parsed.query, request);
        return Box::pin(forwarded).await.unwrap_or_else(|status| respond::status(&status));
    }
    let result = match &parsed.route {
        Route::Resource(resource) => {
            resource::serve(state, resource, parsed, context, request).await
        }
        // Boxed, so that these rarer routes do not add to the size of every request's future.
        _ => Box::pin(serve_non_resource(state, parsed, context, request)).await,
    };
    result.unwrap_or_else(|status| respond::status(&status))
}

/// An unknown path may belong to a CRD that was just created and that this replica has not applied
/// yet.
fn may_be_new_kind(parsed: &ParsedRequest, uri: &Uri) -> bool {
    let is_not_found = match &parsed.route {
        Route::Unknown => true,
        Route::Invalid(status) => status.reason == Reason::NotFound,
        _ => false,
    };
    is_not_found && uri.path().starts_with("/apis/")
}

/// Catches up with the leader and parses the request again. Returns `None` if that changes nothing.
async fn reparse_with_leader_kinds(
    state: &AppState,
    context: &Context,
    (method, uri): (Method, Uri),
) -> Result<Option<Box<ParsedRequest>>, Status> {
    let before = state.api.kinds();
    let kinds = state.api.kinds_of_leader(context).await?;
    Ok((!kinds.is_same(&before)).then(|| Box::new(ParsedRequest::new(&kinds, &method, &uri))))
}

async fn serve_non_resource(
    state: &Arc<AppState>,
    parsed: &ParsedRequest,
    context: Context,
    mut request: Request,
) -> Result<Response, Status> {
    match &parsed.route {
        Route::History => {
            let method = request.method().clone();
            return history::overview(state, &context, &method, &parsed.query).await;
        }
        Route::Findings => {
            let method = request.method().clone();
            return findings::serve(state, &context, &method, &parsed.query).await;
        }
        Route::Unknown => {
            if let Some(result) = aggregation::serve(state, &context, parsed, &mut request).await {
                return result;
            }
        }
        Route::Notifications => {
            return delegate_authorization(state.notifications.as_ref(), context, request).await;
        }
        Route::Releases => {
            return delegate_authorization(state.releases.as_ref(), context, request).await;
        }
        Route::Images => return serve_images(state, context, request).await,
        // Malformed requests are rejected for everyone. Whether a resource exists is only revealed
        // to users who would be allowed to read it.
        Route::Invalid(status) if status.reason != Reason::NotFound => return Err(status.clone()),
        _ => {}
    }
    if !parsed.is_health() {
        let method = request.method().clone();
        let path = request.uri().path().to_owned();
        request_info::authorize(state, &context, &parsed.query, &method, &path).await?;
    }
    match &parsed.route {
        Route::Invalid(status) => Err(status.clone()),
        Route::Unknown => aggregated_document(state, parsed, &request),
        Route::VolumeBackups => delegate(state.volume_backups.as_ref(), request),
        _ if !matches!(*request.method(), Method::GET | Method::HEAD) => {
            Err(path::method_not_allowed())
        }
        Route::Settings => delegate(state.settings.as_ref(), request),
        route => {
            let headers = request.headers();
            document(state, route, &parsed.query, headers).await
        }
    }
}

/// Serves a path that the replica implements outside of this crate.
fn delegate(handler: Option<&PathHandler>, request: Request) -> Result<Response, Status> {
    match handler {
        Some(handler) => {
            Ok(respond::with_body(StatusCode::OK, "application/json", handler(request)))
        }
        None => not_found(),
    }
}

/// Like [`delegate`], for a handler that authorizes the request itself. The right to silence a
/// finding depends on the finding's object, and the right to make a release on its namespace.
async fn delegate_authorization(
    handler: Option<&AuthorizingHandler>,
    context: Context,
    request: Request,
) -> Result<Response, Status> {
    let Some(handler) = handler else {
        return not_found();
    };
    let (head, content) = request.into_parts();
    let content = body::read(&head.headers, content).await?;
    let response = handler(context, Request::from_parts(head, content)).await?;
    Ok(respond::with_body(StatusCode::OK, "application/json", response.into()))
}

/// Serves the paths below `/images`. The handler authorizes the request itself, because the right
/// to access an image depends on the image's namespace.
async fn serve_images(
    state: &AppState,
    context: Context,
    request: Request,
) -> Result<Response, Status> {
    let Some(handler) = &state.images else {
        return not_found();
    };
    let response = handler(context, request).await?;
    Ok(respond::with_body(StatusCode::OK, "application/json", response.into()))
}

pub(super) fn not_found() -> Result<Response, Status> {
    Ok(respond::text(StatusCode::NOT_FOUND, "404 page not found\n"))
}

/// Documents about aggregated API servers: the OpenAPI document of a version, or the discovery
/// document of a group.
fn aggregated_document(
    state: &AppState,
    parsed: &ParsedRequest,
    request: &Request,
) -> Result<Response, Status> {
    let path = request.uri().path();
    let headers = request.headers();
    if let Some(document) = aggregated::openapi_spec(&state.api, path) {
        return Ok(openapi::serve_aggregated(&document, headers, &parsed.query));
    }
    match aggregated::group(&state.api, path) {
        Some(group) => discovery::serve_document(&group, headers),
        None if path::is_in_built_in_group(path) => Err(path::resource_not_found()),
        None => not_found(),
    }
}

/// Serves the non-resource endpoints: health checks, metrics, discovery, OpenAPI, OpenID.
async fn document(
    state: &AppState,
    route: &Route,
    query: &Query,
    headers: &HeaderMap,
) -> Result<Response, Status> {
    let kinds = state.api.kinds();
    match route {
        Route::Health(path) => Ok(health::serve(&state.checks, path, query).await),
        Route::Paths => discovery::paths(&state.api, &kinds, headers),
        Route::Version => version::serve(state.build, &state.cluster_id, headers, query),
        Route::Metrics => Ok(metrics::serve(state)),
        Route::HealthMetrics => Ok(metrics::serve_slis(&state.checks).await),
        Route::CoreVersions => state.discovery.core_versions(headers),
        Route::Groups => state.discovery.groups(&state.api, &kinds, headers),
        Route::Group(group) => discovery::group(&kinds, group, headers),
        Route::Resources(group, version) => discovery::resources(&kinds, group, version, headers),
        Route::Jwks => Ok(openid::jwks(&state.api)),
        Route::OpenIdConfiguration => Ok(openid::configuration(&state.api)),
        Route::OpenApiV2 => {
            let aggregated_specs = state.api.openapi_documents();
            state.openapi_v2.serve(kinds, aggregated_specs, headers).await
        }
        Route::OpenApiIndex => {
            state.openapi.index(kinds, &state.api.openapi_documents(), headers).await
        }
        Route::OpenApi(group, version) => {
            state.openapi.document(kinds, (group, version), headers, query).await
        }
        Route::Resource(_)
        | Route::History
        | Route::Findings
        | Route::VolumeBackups
        | Route::Settings
        | Route::Notifications
        | Route::Images
        | Route::Releases
        | Route::Invalid(_)
        | Route::Unknown => not_found(),
    }
}
