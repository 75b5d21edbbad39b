//! Linearizable reads of one pod through REST.

use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;

use super::create_pods::creates;
use super::load;
use super::params::{Bench, BenchParams};
use super::report::Results;

pub const BENCH: Bench = Bench::new("get", 20_000, |load| Box::pin(run_bench(load)));

async fn run_bench(load: &BenchParams) -> Result<Results> {
    load::fill(load, 0..1, creates(load, 0)).await?;
    let path = load.path("pods/bench-0");
    let request = move |_: usize| ("GET", path.clone(), Bytes::new());
    load::run(load, Arc::new(request)).await
}
