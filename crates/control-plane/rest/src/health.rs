//! `/livez`, `/readyz`, `/healthz`: the same texts as upstream, with `?verbose`, `?exclude=`, and a path for each check.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::StatusCode;

use crate::query::Query;
use crate::respond::{self, Response};

/// Runs a check: `Ok`, or the reason why it fails.
pub type Ask = Arc<dyn Fn() -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// One check.
#[derive(Clone)]
pub struct Check {
    /// Its name in the list and in the path.
    pub name: &'static str,
    /// A failure means that a restart is due (`/livez`), not only that no traffic should come (`/readyz`).
    pub live: bool,
    /// Fails with a reason, which is logged and never shown: anybody may ask.
    pub run: Ask,
}

/// A check that does not have to wait.
pub fn at_once(ask: impl Fn() -> Result<(), String> + Send + Sync + 'static) -> Ask {
    Arc::new(move || Box::pin(std::future::ready(ask())))
}

/// Answers a health path, such as `livez` or `readyz/ping`.
pub async fn answer(checks: &[Check], path: &str, query: &Query) -> Response {
    let (endpoint, single) = path.split_once('/').unwrap_or((path, ""));
    let ping = Check {
        name: "ping",
        live: true,
        run: at_once(|| Ok(())),
    };
    let concerned = |check: &&Check| endpoint != "livez" || check.live;
    let checks = std::iter::once(&ping).chain(checks).filter(concerned);
    if !single.is_empty() {
        return match checks.into_iter().find(|check| check.name == single) {
            None => respond::text(StatusCode::NOT_FOUND, "404 page not found\n"),
            Some(check) if failed(check).await => {
                let text = format!("internal server error: {single} check failed\n");
                respond::text(StatusCode::INTERNAL_SERVER_ERROR, text)
            }
            Some(_) => respond::text(StatusCode::OK, "ok"),
        };
    }
    let excluded: Vec<&str> = query.all("exclude").collect();
    let (mut report, mut n_failed) = (String::new(), 0);
    for check in checks {
        let name = check.name;
        report += &if excluded.contains(&name) {
            format!("[+]{name} excluded: ok\n")
        } else if failed(check).await {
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

async fn failed(check: &Check) -> bool {
    let outcome = (check.run)().await;
    if let Err(why) = &outcome {
        tracing::debug!(check = check.name, why, "health check failed");
    }
    outcome.is_err()
}
