//! LIST of a namespace with many pods, in JSON and in protobuf: time to the first byte and to the
//! last. The memory cost shows in the servers' peak growth.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::header::ACCEPT;
use kontiki_apimachinery::protobuf;
use tokio::time::Instant;

use super::create_pods::creates;
use super::load;
use super::params::{Bench, BenchParams};
use super::report::{Results, latency_stats};
use super::usage::CLIENT;

/// `--count` is the number of pods in the list.
pub const BENCH: Bench = Bench::new("list", 100_000, |load| Box::pin(run_bench(load)));

/// Number of consecutive lists.
const LISTS: usize = 5;

async fn run_bench(load: &BenchParams) -> Result<Results> {
    load::fill(load, 0..load.count, creates(load, 0)).await?;
    let json = lists(load, "application/json").await?;
    Ok(json.with_phase("protobuf", lists(load, protobuf::MEDIA_TYPE).await?))
}

async fn lists(load: &BenchParams, media_type: &'static str) -> Result<Results> {
    let mut first_bytes = Vec::new();
    let mut totals = Vec::new();
    let mut n_bytes = 0;
    let meter = load.processes.meter();
    for _ in 0..LISTS {
        let (first_byte, total, size) = list(load, media_type).await?;
        first_bytes.push(first_byte);
        totals.push(total);
        n_bytes = size;
    }
    let results = meter.finish(LISTS);
    let n_pods = load.count as f64;
    let size = vec![("pods", n_pods), ("bytes", n_bytes as f64)];
    let us_per_pod = |time: Duration| time.as_secs_f64() * 1e6 / n_pods;
    // The first list runs with cold caches.
    let first = totals[0];
    totals.sort_unstable();
    let mut per_pod =
        vec![("p50Us", us_per_pod(totals[LISTS / 2])), ("firstListUs", us_per_pod(first))];
    if load.processes.check().is_ok() {
        let cpu_ms = results.sum("cpuMsPerOperation", |name| name != CLIENT);
        per_pod.push(("serverCpuUs", cpu_ms * 1e3 / n_pods));
    }
    Ok(results
        .with("list", size)
        .with("first byte", latency_stats(first_bytes))
        .with("whole list", latency_stats(totals))
        .with("per pod", per_pod))
}

/// Returns the time to the first byte, the time to the last, and the size in bytes.
async fn list(load: &BenchParams, media_type: &'static str) -> Result<(Duration, Duration, usize)> {
    let mut connection = load.client.connect().await?;
    let path = load.path("pods");
    let started = Instant::now();
    let response = connection.request("GET", &path, &[(ACCEPT, media_type)], Bytes::new()).await?;
    ensure!(response.status().is_success(), "GET {path} failed with status {}", response.status());
    let mut body = response.into_body();
    let mut first_byte = None;
    let mut n_bytes = 0;
    while let Some(frame) = body.frame().await {
        n_bytes += frame?.data_ref().map_or(0, Bytes::len);
        first_byte.get_or_insert_with(|| started.elapsed());
    }
    Ok((first_byte.context("the response is empty")?, started.elapsed(), n_bytes))
}
