//! Resident memory per stored pod on each replica. It measures the growth from half of the pods to all of them, which excludes
//! the server's fixed overhead.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::load::{self, json_bytes};
use super::operations::RequestFn;
use super::params::{Bench, BenchParams};
use super::report::Results;

/// `--count` is the number of pods.
pub const BENCH: Bench = Bench::new("memory", 100_000, |load| Box::pin(run_bench(load)));

/// The target size of a pod in the server's response.
const POD_BYTES: usize = 2500;
/// Time for the allocator to release the memory that the writes used temporarily.
const SETTLE_TIME: Duration = Duration::from_secs(15);

async fn run_bench(load: &BenchParams) -> Result<Results> {
    load.processes.check()?;
    let path = load.path("pods");
    let padding = padding(load, &path).await?;
    let creating = path.clone();
    let request = move |idx: usize| ("POST", creating.clone(), json_bytes(&pod(idx, padding)));
    let request: Arc<RequestFn> = Arc::new(request);
    let half = load.count / 2;
    ensure!(half > 0, "--count must be at least 2");
    load::fill(load, 0..half, request.clone()).await?;
    sleep(SETTLE_TIME).await;
    let meter = load.processes.meter();
    load::fill(load, half..load.count, request).await?;
    sleep(SETTLE_TIME).await;
    let n_pods = load.count - half;
    let results = meter.finish(n_pods);
    let stored = load.client.get(&format!("{path}/bench-0")).await?;
    let pod_bytes = stored.body.len() as f64;
    let row = vec![("count", n_pods as f64), ("podBytes", pod_bytes)];
    Ok(results.with("pods", row))
}

/// The annotation length that pads a pod to `POD_BYTES`.
async fn padding(load: &BenchParams, path: &str) -> Result<usize> {
    let mut connection = load.client.connect().await?;
    let body = json_bytes(&pod(0, 0));
    let path = format!("{path}?dryRun=All");
    let dry_run = connection.send("POST", &path, body).await?;
    dry_run.check()?;
    Ok(POD_BYTES.saturating_sub(dry_run.body.len()))
}

/// A small pod that is never scheduled.
fn pod(idx: usize, padding: usize) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": format!("bench-{idx}"),
            "labels": { "app": "bench" },
            "annotations": { "kontiki.io/padding": "x".repeat(padding) },
        },
        "spec": {
            "schedulerName": "none",
            "containers": [{ "name": "main", "image": "registry.example/bench/application:1.0.0" }],
        },
    })
}
