//! Helpers for request benchmarks: running the requests, creating the objects that they need, and a
//! temporary namespace.

use std::ops::Range;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bytes::Bytes;
use futures::future::try_join_all;
use kontiki_base::backoff::Backoff;
use kontiki_base::retry::Policy;
use kontiki_client::https::Response;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::operations::{Caller, RequestFn, Worker, run_callers, workers};
use super::params::BenchParams;
use super::report::Results;

/// How long to wait for the namespace of a previous run to terminate.
const NAMESPACE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Marks the namespaces and nodes that a benchmark created. No others are ever deleted.
pub const OWNER_LABEL: &str = "kontiki.io/bench";
/// Concurrent connections of `fill`. More of them make for larger log entries, which cost less per
/// object.
const FILL_CONNECTIONS: usize = 256;
/// Attempts of a request that is not measured, and the time limit of each.
const ATTEMPTS: u32 = 8;
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(90);
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// Runs `load.count` operations over `load.connections` connections.
pub async fn run(load: &BenchParams, request: Arc<RequestFn>) -> Result<Results> {
    let workers = workers(slice::from_ref(&load.client), load.connections).await?;
    let callers: Vec<_> = workers.into_iter().map(|it| (it, Arc::clone(&request))).collect();
    measure(load, callers).await
}

/// Runs `load.count` operations, one at a time for each caller.
pub async fn measure(load: &BenchParams, callers: Vec<impl Caller>) -> Result<Results> {
    let meter = load.processes.meter();
    let outcome = run_callers(callers, load.count, load.rate).await?;
    Ok(meter
        .finish(outcome.done.len())
        .with("requests", outcome.row())
        .with_failure(outcome.first_failure))
}

/// Creates the objects that a benchmark needs, without measuring. Stops at the first lasting
/// failure.
pub async fn fill(load: &BenchParams, range: Range<usize>, request: Arc<RequestFn>) -> Result<()> {
    let next = AtomicUsize::new(range.start);
    let worker = |_| async {
        let mut worker = Worker::new(load.client.clone());
        loop {
            let idx = next.fetch_add(1, Ordering::Relaxed);
            if idx >= range.end {
                return anyhow::Ok(());
            }
            let (_, path, body) = request(idx);
            send_with_retries(&mut worker, "POST", &path, body).await?.check_created()?;
        }
    };
    try_join_all((0..FILL_CONNECTIONS).map(worker)).await?;
    Ok(())
}

/// Repeats a request while the server is overloaded or unreachable, so that one failure does not
/// end a long benchmark.
pub async fn send_with_retries(
    worker: &mut Worker,
    method: &str,
    path: &str,
    body: Bytes,
) -> Result<Response> {
    let mut attempts = Policy::attempts(ATTEMPTS).with_backoff(RETRY).start();
    attempts.next().await;
    loop {
        let response = timeout(ATTEMPT_TIMEOUT, worker.send(method, path, body.clone())).await;
        let response = response.context("timed out").flatten();
        let is_final = matches!(&response, Ok(it) if it.code != 429 && it.code < 500);
        if is_final || !attempts.next().await {
            return response.with_context(|| format!("{method} {path} failed"));
        }
    }
}

/// Sends a JSON body with [`send_with_retries`], and fails unless the request succeeds.
pub async fn send_json(worker: &mut Worker, method: &str, path: &str, body: &Value) -> Result<()> {
    send_with_retries(worker, method, path, json_bytes(body)).await?.check()
}

/// Reads an object or a list with [`send_with_retries`].
pub async fn get_json(worker: &mut Worker, path: &str) -> Result<Value> {
    send_with_retries(worker, "GET", path, Bytes::new()).await?.json()
}

/// Creates a namespace in which pods can be created, even if the server runs without controllers.
pub async fn create_namespace(load: &BenchParams, name: &str) -> Result<()> {
    create_or_reuse(load, name).await?;
    let account =
        json!({ "apiVersion": "v1", "kind": "ServiceAccount", "metadata": { "name": "default" } });
    let path = format!("/api/v1/namespaces/{name}/serviceaccounts");
    let mut connection = load.client.connect().await?;
    connection.create(&path, json_bytes(&account)).await
}

/// Creates the namespace, or reuses the one from a previous run. Waits if it is still terminating.
async fn create_or_reuse(load: &BenchParams, name: &str) -> Result<()> {
    let body = json!({
        "apiVersion": "v1", "kind": "Namespace",
        "metadata": { "name": name, "labels": { OWNER_LABEL: "" } },
    });
    let path = format!("/api/v1/namespaces/{name}");
    let mut connection = load.client.connect().await?;
    let mut attempts = Policy::within(NAMESPACE_TIMEOUT, POLL_INTERVAL).start();
    while attempts.next().await {
        let created = connection.send("POST", "/api/v1/namespaces", json_bytes(&body)).await?;
        if created.code != 409 {
            return created.check();
        }
        let found = connection.send("GET", &path, Bytes::new()).await?;
        if found.code == 200 {
            let found = found.json()?;
            if found["metadata"]["labels"][OWNER_LABEL].is_null() {
                bail!(
                    "namespace {name} was not created by a benchmark, and this benchmark would \
                     delete it. Choose another namespace with --namespace."
                );
            }
            if found["status"]["phase"] != "Terminating" {
                return Ok(());
            }
        }
    }
    bail!("namespace {name} is stuck terminating. Choose another namespace with --namespace.")
}

/// Starts the deletion of a namespace. Without controllers it would never finish terminating, so in
/// that case it is only emptied.
pub async fn delete_namespace(load: &BenchParams, name: &str) -> Result<()> {
    let mut worker = Worker::open(load.client.clone()).await?;
    // Only a controller creates this account.
    let account = "/api/v1/namespaces/default/serviceaccounts/default";
    let account = send_with_retries(&mut worker, "GET", account, Bytes::new()).await?;
    let namespace = format!("/api/v1/namespaces/{name}");
    let paths = if account.code == 404 {
        vec![format!("{namespace}/pods"), format!("{namespace}/configmaps")]
    } else {
        vec![namespace]
    };
    for path in paths {
        send_with_retries(&mut worker, "DELETE", &path, Bytes::new()).await?.check()?;
    }
    Ok(())
}

/// Whether a namespace exists and was created by a benchmark.
pub async fn owns_namespace(load: &BenchParams, name: &str) -> Result<bool> {
    let mut worker = Worker::open(load.client.clone()).await?;
    let path = format!("/api/v1/namespaces/{name}");
    let found = send_with_retries(&mut worker, "GET", &path, Bytes::new()).await?;
    Ok(found.code != 404 && !found.json()?["metadata"]["labels"][OWNER_LABEL].is_null())
}

pub fn json_bytes(value: &Value) -> Bytes {
    Bytes::from(serde_json::to_vec(value).expect("a JSON value can always be serialized"))
}
