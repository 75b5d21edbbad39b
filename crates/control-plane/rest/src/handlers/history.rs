//! Serves the history of changes: `/history` for all kinds, and `?history=true` on a collection for
//! one kind, with objects.
//!
//! The audit log and flow control treat the latter as a list, because it reveals the same objects.

use http::{Method, StatusCode};
use kontiki_apiserver::history::HistoryOptions;
use kontiki_apiserver::{Context, Target};
use kontiki_base::status::Status;

use crate::encoding::respond::{self, Response};
use crate::routing::path;
use crate::routing::query::Query;
use crate::state::AppState;

const JSON: &str = "application/json";

pub async fn overview(
    state: &AppState,
    context: &Context,
    method: &Method,
    query: &Query,
) -> Result<Response, Status> {
    if method != Method::GET {
        return Err(path::method_not_allowed());
    }
    let namespace = query.text("namespace");
    let options = options(query)?;
    let body = state.api.recent_changes(context, namespace.as_deref(), &options).await?.to_string();
    Ok(respond::with_body(StatusCode::OK, JSON, body.into()))
}

pub async fn of_collection(
    state: &AppState,
    context: &Context,
    target: &Target,
    query: &Query,
) -> Result<Response, Status> {
    let selector = query.text("fieldSelector");
    let token = query.text("continue");
    let selector = selector.as_deref();
    let token = token.as_deref();
    let options = options(query)?;
    let page = state.api.history(context, target, selector, token, &options);
    Ok(respond::with_body(StatusCode::OK, JSON, page.await?.into()))
}

fn options(query: &Query) -> Result<HistoryOptions, Status> {
    if query.text("labelSelector").is_some() {
        let message = "labelSelector: the history cannot be selected by labels";
        return Err(Status::bad_request(message));
    }
    let number = |name: &str| {
        let negative = |_| Status::bad_request(format!("{name}: must not be negative"));
        query.number(name)?.map(u64::try_from).transpose().map_err(negative)
    };
    Ok(HistoryOptions {
        revision: number("revision")?,
        limit: number("limit")?.unwrap_or(0) as usize,
    })
}
