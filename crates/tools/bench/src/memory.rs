//! Resident memory per stored pod on each replica. It measures the growth from half of the pods to
//! all of them, which excludes the server's fixed overhead. With `--nodes`, the pods are bound and
//! running, which costs more, above all on the leader.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::load::{self, json_bytes};
use super::operations::RequestFn;
use super::params::{Bench, BenchParams};
use super::replicas::Replicas;
use super::report::Results;
use super::simulated::{Behaviour, node_name};

/// `--count` is the number of pods.
pub const BENCH: Bench = Bench::new("memory", 100_000, |load| Box::pin(run_bench(load)))
    .with_nodes(Behaviour::WithoutEvents);

/// The target size of a pod in the server's response.
const POD_BYTES: usize = 2500;
/// Time for the allocator to release memory.
pub const SETTLE_TIME: Duration = Duration::from_secs(8);
/// How long replicas keep changes for watches at least. Each object of the kind extends this time,
/// up to twice its length.
pub const MIN_HISTORY: Duration = Duration::from_secs(75);
const HISTORY_PER_OBJECT: Duration = Duration::from_micros(500);

async fn run_bench(load: &BenchParams) -> Result<Results> {
    load.processes.check()?;
    let path = load.path("pods");
    let padding = padding(load, &path).await?;
    let creating = path.clone();
    let owner = load.namespace.clone();
    let n_nodes = load.scale.nodes;
    let request = move |idx: usize| {
        let mut pod = pod(idx, padding);
        if let Some(n_nodes) = n_nodes {
            pod["spec"]["nodeName"] = node_name(&owner, idx % n_nodes).into();
        }
        ("POST", creating.clone(), json_bytes(&pod))
    };
    let request: Arc<RequestFn> = Arc::new(request);
    let half = load.count / 2;
    ensure!(half > 0, "--count must be at least 2");
    load::fill(load, 0..half, request.clone()).await?;
    wait_for_history(load, half).await;
    let meter = load.processes.meter();
    load::fill(load, half..load.count, request).await?;
    wait_for_history(load, load.count).await;
    let n_pods = load.count - half;
    let results = meter.finish(n_pods);
    let stored = load.client.get(&format!("{path}/bench-0")).await?;
    let pod_bytes = stored.body.len() as f64;
    let results = results.with("pods", vec![("count", n_pods as f64), ("podBytes", pod_bytes)]);
    if n_nodes.is_none() || load.processes.local.is_none() {
        return Ok(results);
    }
    let replicas = Replicas::discover(&load.client).await?;
    let leader = replicas.leader().await?.process_name();
    let bytes = results.sum("bytesPerOperation", |name| name == leader);
    Ok(results.with("leader", vec![("bytesPerBoundPod", bytes)]))
}

/// Waits until the servers have dropped the changes that they keep for watches, which include the
/// pods' earlier versions.
async fn wait_for_history(load: &BenchParams, n_pods: usize) {
    load.processes.wait_until_quiet().await;
    settle(history(n_pods) + SETTLE_TIME, n_pods).await;
}

/// How long replicas keep the changes of a kind with `n_objects` objects.
pub fn history(n_objects: usize) -> Duration {
    let n_objects = u32::try_from(n_objects).unwrap_or(u32::MAX);
    MIN_HISTORY + MIN_HISTORY.min(HISTORY_PER_OBJECT * n_objects)
}

/// Gives the servers time to release memory. The wait is shorter for few pods, which leave little
/// to release.
pub async fn settle(limit: Duration, n_pods: usize) {
    sleep(limit.min(Duration::from_millis(10 * n_pods as u64))).await;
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
