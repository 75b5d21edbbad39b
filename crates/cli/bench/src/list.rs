//! LIST of a namespace with many pods, in JSON: time to the first byte and to the last. The memory cost shows in the servers'
//! peak growth.

use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use tokio::time::Instant;

use super::create_pods::creates;
use super::load;
use super::params::{Bench, BenchParams};
use super::report::{Results, latency_stats};

/// `--count` is the number of pods in the list.
pub const BENCH: Bench = Bench::new("list", 100_000, |load| Box::pin(run_bench(load)));

/// Number of consecutive lists.
const LISTS: usize = 5;

async fn run_bench(load: &BenchParams) -> Result<Results> {
    load::fill(load, 0..load.count, creates(load, 0)).await?;
    let (mut first_bytes, mut totals, mut n_bytes) = (Vec::new(), Vec::new(), 0);
    let meter = load.processes.meter();
    for _ in 0..LISTS {
        let (first_byte, total, size) = list(load).await?;
        first_bytes.push(first_byte);
        totals.push(total);
        n_bytes = size;
    }
    let size = vec![("pods", load.count as f64), ("bytes", n_bytes as f64)];
    Ok(meter
        .finish(LISTS)
        .with("list", size)
        .with("first byte", latency_stats(first_bytes))
        .with("whole list", latency_stats(totals)))
}

/// Returns the time to the first byte, the time to the last, and the size in bytes.
async fn list(load: &BenchParams) -> Result<(Duration, Duration, usize)> {
    let mut connection = load.client.connect().await?;
    let started = Instant::now();
    let mut body = connection.body(&load.path("pods")).await?;
    let first = body.frame().await.context("the response is empty")??;
    let first_byte = started.elapsed();
    let mut n_bytes = first.data_ref().map_or(0, Bytes::len);
    while let Some(frame) = body.frame().await {
        n_bytes += frame?.data_ref().map_or(0, Bytes::len);
    }
    Ok((first_byte, started.elapsed(), n_bytes))
}
