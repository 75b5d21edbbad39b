//! Serves `GET /keptLogs`, which returns the logs that the node has kept from the failed and
//! deleted pods of a namespace.

use http::StatusCode;
use kontiki_kept_logs::{Filter, KeptLogList};
use serde_json::json;

use super::{HttpResponse, JSON, respond, text};
use crate::kept_logs::KeptLogs;

pub(super) async fn serve(kept_logs: Option<&KeptLogs>, query: &str) -> HttpResponse {
    let list = match kept_logs {
        Some(kept_logs) => kept_logs.list(Filter::from_query(query)).await,
        None => Ok(KeptLogList::default()),
    };
    match list {
        Ok(list) => respond(StatusCode::OK, JSON, json!(list).to_string()),
        Err(error) => {
            tracing::warn!(%error, "failed to read kept logs");
            text(StatusCode::INTERNAL_SERVER_ERROR, format!("failed to read kept logs: {error}\n"))
        }
    }
}
