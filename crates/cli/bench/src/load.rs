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
use super::params::BenchParams;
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
    let next = AtomicUsize::new(range.start);
    let worker = |_| async {
        let mut connection = load.client.connect().await?;
        loop {
            let idx = next.fetch_add(1, Ordering::Relaxed);
            if idx >= range.end {
                return anyhow::Ok(());
            }
            let (_, path, body) = request(idx);
            connection.create(&path, body).await?;
        }
    };
    try_join_all((0..FILL_CONNECTIONS).map(worker)).await?;
    Ok(())
}

/// Creates the namespace, or reuses that of a previous run. Waits if it is still terminating.
pub async fn create_namespace(load: &BenchParams) -> Result<()> {
    let name = &load.namespace;
    let body = json!({
        "apiVersion": "v1", "kind": "Namespace",
        "metadata": { "name": name, "labels": { OWNER_LABEL: "" } },
    });
    let path = format!("/api/v1/namespaces/{name}");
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
                    "namespace {name} was not created by a benchmark, and would be deleted by this one; choose another with --namespace"
                );
            }
            if found["status"]["phase"] != "Terminating" {
                return Ok(());
            }
        }
        if Instant::now() > deadline {
            bail!("namespace {name} is stuck terminating; choose another with --namespace");
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub async fn delete_namespace(load: &BenchParams) -> Result<()> {
    let path = format!("/api/v1/namespaces/{}", load.namespace);
    let mut connection = load.client.connect().await?;
    let response = connection.send("DELETE", &path, Bytes::new()).await?;
    response.check()
}

pub fn json_bytes(value: &serde_json::Value) -> Bytes {
    Bytes::from(value.to_string())
}
