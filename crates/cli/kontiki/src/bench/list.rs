//! LIST of a namespace of many pods in JSON: when the first byte comes, and how long all takes. How much a server grows for it
//! is the growth of its peak.

use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures::FutureExt as _;
use http_body_util::BodyExt as _;
use tokio::time::Instant;

use super::create_pods::creates;
use super::{Bench, CONNECTIONS, Figures, Load, load, times};

/// The measurement. Its count is the pods in the list.
pub const BENCH: Bench = Bench {
    name: "list",
    default_count: 100_000,
    default_connections: CONNECTIONS,
    run: |load| load::in_namespace(load, |load| measured(load).boxed()),
};

/// Lists, one after another.
const LISTS: usize = 5;

async fn measured(load: &Load) -> Result<Figures> {
    load::fill(load, 0..load.count, creates(load, 0)).await?;
    let (mut first_bytes, mut wholes, mut n_bytes) = (Vec::new(), Vec::new(), 0);
    let meter = load.processes.meter();
    for _ in 0..LISTS {
        let (first_byte, whole, size) = list(load).await?;
        first_bytes.push(first_byte);
        wholes.push(whole);
        n_bytes = size;
    }
    let size = vec![("pods", load.count as f64), ("bytes", n_bytes as f64)];
    let figures = meter.end(LISTS).with("list", size);
    let figures = figures.with("first byte", times(first_bytes));
    Ok(figures.with("whole list", times(wholes)))
}

/// How long the first byte and all of them took, and how many there were.
async fn list(load: &Load) -> Result<(Duration, Duration, usize)> {
    let mut connection = load.client.connect().await?;
    let asked = Instant::now();
    let mut body = connection.body(&load.path("pods")).await?;
    let first = body.frame().await.context("an empty answer")??;
    let first_byte = asked.elapsed();
    let mut n_bytes = first.data_ref().map_or(0, Bytes::len);
    while let Some(frame) = body.frame().await {
        n_bytes += frame?.data_ref().map_or(0, Bytes::len);
    }
    Ok((first_byte, asked.elapsed(), n_bytes))
}
