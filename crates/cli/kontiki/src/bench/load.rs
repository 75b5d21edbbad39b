//! What benches of requests have in common: the requests, the objects that these need, and a namespace of their own.

use std::ops::Range;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use futures::future::try_join_all;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::operations::{Request, callers, operate};
use super::{Figures, Load, Measuring};

/// Longest wait for the end of what an earlier run left, and between two looks.
const NAMESPACE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(100);
/// Label of the namespaces that a bench made: it removes no other.
const MADE: &str = "kontiki.io/bench";
/// Connections that fill a namespace at once.
const FILLERS: usize = 64;

/// Runs `load.count` operations over `load.connections` connections.
pub async fn run(load: &Load, request: Arc<Request>) -> Result<Figures> {
    let callers = callers(slice::from_ref(&load.client), load.connections).await?;
    let meter = load.processes.meter();
    let outcome = operate(callers, load.count, load.rate, request).await?;
    let figures = meter.end(outcome.done.len());
    let figures = figures.with("requests", outcome.row());
    Ok(figures.with_failure(outcome.first_failure))
}

/// Makes so many objects of an earlier step: fails where one fails, prints nothing.
pub async fn fill(load: &Load, range: Range<usize>, request: Arc<Request>) -> Result<()> {
    let next = Arc::new(AtomicUsize::new(range.start));
    let worker = |_| async {
        let mut connection = load.client.connect().await?;
        loop {
            let idx = next.fetch_add(1, Ordering::Relaxed);
            if idx >= range.end {
                return anyhow::Ok(());
            }
            let (method, path, body) = request(idx);
            let made = connection.send(method, &path, body).await?;
            // What an earlier run left serves as well.
            if made.code != 409 {
                made.check()?;
            }
        }
    };
    try_join_all((0..FILLERS).map(worker)).await.map(drop)
}

/// Measures in a namespace that exists only for that time.
pub fn in_namespace(load: &Load, measure: fn(&Load) -> Measuring<'_>) -> Measuring<'_> {
    Box::pin(async move {
        make_namespace(load).await?;
        let figures = measure(load).await;
        remove_namespace(load).await?;
        figures
    })
}

/// Makes the namespace, or takes that of an earlier run; one that this left ending is waited for.
async fn make_namespace(load: &Load) -> Result<()> {
    let body = json!({
        "apiVersion": "v1", "kind": "Namespace",
        "metadata": { "name": load.namespace, "labels": { MADE: "" } },
    });
    let path = format!("/api/v1/namespaces/{}", load.namespace);
    let mut connection = load.client.connect().await?;
    let deadline = Instant::now() + NAMESPACE_TIMEOUT;
    loop {
        let made = connection.send("POST", "/api/v1/namespaces", json_bytes(&body));
        let made = made.await?;
        if made.code != 409 {
            return made.check();
        }
        let found = connection.send("GET", &path, Bytes::new()).await?;
        if found.code == 200 {
            let found = found.json()?;
            if found["metadata"]["labels"][MADE].is_null() {
                bail!(
                    "namespace {} was made by somebody else, and a bench removes its own; name another with --namespace",
                    load.namespace
                );
            }
            if found["status"]["phase"] != "Terminating" {
                return Ok(());
            }
        }
        if Instant::now() > deadline {
            bail!(
                "namespace {} does not end; name another with --namespace",
                load.namespace
            );
        }
        sleep(POLL).await;
    }
}

/// Removes the namespace and what is in it.
async fn remove_namespace(load: &Load) -> Result<()> {
    let path = format!("/api/v1/namespaces/{}", load.namespace);
    load.client
        .connect()
        .await?
        .send("DELETE", &path, Bytes::new())
        .await?
        .check()
}

/// A body.
pub fn json_bytes(value: &serde_json::Value) -> Bytes {
    Bytes::from(value.to_string())
}
