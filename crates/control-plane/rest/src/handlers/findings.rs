//! Serves `GET /findings`: the problems that the leader's health checks have found.

use http::{Method, StatusCode};
use kontiki_apiserver::{Context, Freshness};
use kontiki_base::status::Status;

use crate::encoding::respond::{self, Response};
use crate::handlers::dispatch::not_found;
use crate::routing::path;
use crate::routing::query::Query;
use crate::state::AppState;

pub async fn serve(
    state: &AppState,
    context: &Context,
    method: &Method,
    query: &Query,
) -> Result<Response, Status> {
    if method != Method::GET {
        return Err(path::method_not_allowed());
    }
    let Some(source) = &state.findings else {
        return not_found();
    };
    let freshness = if query.flag("cached") { Freshness::Cached } else { Freshness::New };
    let namespace = query.get("namespace").unwrap_or("");
    let report = state.api.findings(context, &**source, namespace, freshness).await?;
    let body = serde_json::to_vec(&report).expect("a report serializes to JSON");
    Ok(respond::with_body(StatusCode::OK, "application/json", body.into()))
}
