//! Linearizable reads of one pod through REST.

use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use futures::FutureExt as _;

use super::create_pods::creates;
use super::load;
use super::params::{Bench, BenchParams, CONNECTIONS};
use super::report::Results;

pub const BENCH: Bench = Bench {
    name: "get",
    default_count: 20_000,
    default_connections: CONNECTIONS,
    run: |load| load::in_namespace(load, |load| run_bench(load).boxed()),
};

async fn run_bench(load: &BenchParams) -> Result<Results> {
    load::fill(load, 0..1, creates(load, 0)).await?;
    let path = load.path("pods/bench-0");
    let request = move |_: usize| ("GET", path.clone(), Bytes::new());
    load::run(load, Arc::new(request)).await
}
