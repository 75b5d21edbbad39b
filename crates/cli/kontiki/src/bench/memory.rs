//! Resident memory of each replica for each pod that it stores: its growth between half of the pods and all, so that what a
//! server takes anyway is no part of it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use futures::FutureExt as _;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::load::{self, json_bytes};
use super::operations::Request;
use super::{Bench, CONNECTIONS, Figures, Load};

/// The measurement. Its count is the pods.
pub const BENCH: Bench = Bench {
    name: "memory",
    default_count: 100_000,
    default_connections: CONNECTIONS,
    run: |load| load::in_namespace(load, |load| measured(load).boxed()),
};

/// Bytes of a pod as the server answers it.
const POD_BYTES: usize = 2500;
/// How long a server may take to give back what writing took.
const SETTLING: Duration = Duration::from_secs(15);

async fn measured(load: &Load) -> Result<Figures> {
    load.processes.check()?;
    let path = load.path("pods");
    let padding = padding(load, &path).await?;
    let creating = path.clone();
    let request = move |idx: usize| ("POST", creating.clone(), json_bytes(&pod(idx, padding)));
    let request: Arc<Request> = Arc::new(request);
    let half = load.count / 2;
    ensure!(half > 0, "a growth takes two pods");
    load::fill(load, 0..half, request.clone()).await?;
    sleep(SETTLING).await;
    let meter = load.processes.meter();
    load::fill(load, half..load.count, request).await?;
    sleep(SETTLING).await;
    let n_pods = load.count - half;
    let figures = meter.end(n_pods);
    let stored = load.client.get(&format!("{path}/bench-0")).await?;
    let pod_bytes = stored.body.len() as f64;
    Ok(figures.with(
        "pods",
        vec![("count", n_pods as f64), ("podBytes", pod_bytes)],
    ))
}

/// Bytes of an annotation that make a pod of the wanted size.
async fn padding(load: &Load, path: &str) -> Result<usize> {
    let mut connection = load.client.connect().await?;
    let body = json_bytes(&pod(0, 0));
    let path = format!("{path}?dryRun=All");
    let tried = connection.send("POST", &path, body).await?;
    tried.check()?;
    Ok(POD_BYTES.saturating_sub(tried.body.len()))
}

/// A small pod that no node takes.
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
