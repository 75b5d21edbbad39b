//! Helpers for request benchmarks: running the requests, creating the objects that they need, and a temporary namespace.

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

use super::operations::{RequestFn, run_closed_loop, workers};
use super::params::{BenchFuture, BenchParams};
use super::report::Results;

/// How long to wait for the namespace of a previous run to terminate.
const NAMESPACE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Marks the namespaces that a benchmark created. No other namespace is ever deleted.
const OWNER_LABEL: &str = "kontiki.io/bench";
/// Concurrent connections of `fill`.
const FILL_CONNECTIONS: usize = 64;

/// Runs `load.count` operations over `load.connections` connections.
pub async fn run(load: &BenchParams, request: Arc<RequestFn>) -> Result<Results> {
    let workers = workers(slice::from_ref(&load.client), load.connections).await?;
    let meter = load.processes.meter();
    let outcome = run_closed_loop(workers, load.count, load.rate, request).await?;
    Ok(meter
        .finish(outcome.done.len())
        .with("requests", outcome.row())
        .with_failure(outcome.first_failure))
}

/// Creates the objects that a benchmark needs, without measuring. Stops at the first failure.
pub async fn fill(load: &BenchParams, range: Range<usize>, request: Arc<RequestFn>) -> Result<()> {
    let next = Arc::new(AtomicUsize::new(range.start));
    let worker = |_| async {
        let mut connection = load.client.connect().await?;
        loop {
            let idx = next.fetch_add(1, Ordering::Relaxed);
            if idx >= range.end {
                return anyhow::Ok(());
            }
            let (method, path, body) = request(idx);
            connection
                .send(method, &path, body)
                .await?
                .check_created()?;
        }
    };
    try_join_all((0..FILL_CONNECTIONS).map(worker))
        .await
        .map(drop)
}

/// Creates the namespace, runs `measure`, and deletes the namespace.
pub fn in_namespace(
    load: &BenchParams,
    measure: fn(&BenchParams) -> BenchFuture<'_>,
) -> BenchFuture<'_> {
    Box::pin(async move {
        create_namespace(load).await?;
        let results = measure(load).await;
        delete_namespace(load).await?;
        results
    })
}

/// Creates the namespace, or reuses that of a previous run. Waits if it is still terminating.
async fn create_namespace(load: &BenchParams) -> Result<()> {
    let body = json!({
        "apiVersion": "v1", "kind": "Namespace",
        "metadata": { "name": load.namespace, "labels": { OWNER_LABEL: "" } },
    });
    let path = format!("/api/v1/namespaces/{}", load.namespace);
    let mut connection = load.client.connect().await?;
    let deadline = Instant::now() + NAMESPACE_TIMEOUT;
    loop {
        let created = connection.send("POST", "/api/v1/namespaces", json_bytes(&body));
        let created = created.await?;
        if created.code != 409 {
            return created.check();
        }
        let found = connection.send("GET", &path, Bytes::new()).await?;
        if found.code == 200 {
            let found = found.json()?;
            if found["metadata"]["labels"][OWNER_LABEL].is_null() {
                bail!(
                    "namespace {} was not created by a benchmark, and would be deleted by this one; choose another with --namespace",
                    load.namespace
                );
            }
            if found["status"]["phase"] != "Terminating" {
                return Ok(());
            }
        }
        if Instant::now() > deadline {
            bail!(
                "namespace {} is stuck terminating; choose another with --namespace",
                load.namespace
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn delete_namespace(load: &BenchParams) -> Result<()> {
    let path = format!("/api/v1/namespaces/{}", load.namespace);
    load.client
        .connect()
        .await?
        .send("DELETE", &path, Bytes::new())
        .await?
        .check()
}

pub fn json_bytes(value: &serde_json::Value) -> Bytes {
    Bytes::from(value.to_string())
}
