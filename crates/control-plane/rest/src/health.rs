//! `/livez`, `/readyz`, `/healthz`: the same texts as upstream, with `?verbose`, `?exclude=`, and a
//! path for each check.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::StatusCode;

use crate::encoding::respond::{self, Response};
use crate::routing::query::Query;

/// Runs a check. The error is the reason for its failure.
pub type CheckFn = Arc<dyn Fn() -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

#[derive(Clone)]
pub struct Check {
    /// Appears in verbose output and in the path of the single check.
    pub name: &'static str,
    /// Whether `/livez` includes the check, so that a failure calls for a restart. `/readyz`
    /// includes all checks.
    pub live: bool,
    /// The reason for a failure is only logged, because health endpoints need no authentication.
    pub run: CheckFn,
}

/// Wraps a synchronous check.
pub fn sync_check(check: impl Fn() -> Result<(), String> + Send + Sync + 'static) -> CheckFn {
    Arc::new(move || Box::pin(std::future::ready(check())))
}

/// Serves a health path, such as `livez` or `readyz/ping`.
pub async fn serve(checks: &[Check], path: &str, query: &Query) -> Response {
    let (endpoint, single) = path.split_once('/').unwrap_or((path, ""));
    let ping = Check { name: "ping", live: true, run: sync_check(|| Ok(())) };
    let is_included = |check: &&Check| endpoint != "livez" || check.live;
    let checks = std::iter::once(&ping).chain(checks).filter(is_included);
    if !single.is_empty() {
        return match checks.into_iter().find(|check| check.name == single) {
            None => respond::text(StatusCode::NOT_FOUND, "404 page not found\n"),
            Some(check) if fails(check).await => {
                let text = format!("internal server error: {single} check failed\n");
                respond::text(StatusCode::INTERNAL_SERVER_ERROR, text)
            }
            Some(_) => respond::text(StatusCode::OK, "ok"),
        };
    }
    let excluded: Vec<&str> = query.all("exclude").collect();
    let mut report = String::new();
    let mut n_failed = 0;
    for check in checks {
        let name = check.name;
        report += &if excluded.contains(&name) {
            format!("[+]{name} excluded: ok\n")
        } else if fails(check).await {
            n_failed += 1;
            format!("[-]{name} failed: reason withheld\n")
        } else {
            format!("[+]{name} ok\n")
        };
    }
    if n_failed > 0 {
        report += &format!("{endpoint} check failed\n");
        return respond::text(StatusCode::INTERNAL_SERVER_ERROR, report);
    }
    if query.get("verbose").is_none() {
        return respond::text(StatusCode::OK, "ok");
    }
    report += &format!("{endpoint} check passed\n");
    respond::text(StatusCode::OK, report)
}

async fn fails(check: &Check) -> bool {
    let outcome = (check.run)().await;
    if let Err(reason) = &outcome {
        tracing::debug!(check = check.name, reason, "health check failed");
    }
    outcome.is_err()
}
