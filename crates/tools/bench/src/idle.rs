//! Resident memory and CPU time of each process of an idle cluster. Workloads that already run on
//! it are included. An agent's figures include those of its traffic process.

use std::time::Duration;

use anyhow::Result;
use tokio::time::sleep;

use super::params::{Bench, BenchParams};
use super::report::Results;
use super::usage::CLIENT;

/// `--count` is the duration in seconds. Each second counts as one operation.
pub const BENCH: Bench =
    Bench::new("idle", 30, |load| Box::pin(run_bench(load))).without_namespace();

async fn run_bench(load: &BenchParams) -> Result<Results> {
    load.processes.check()?;
    let meter = load.processes.meter();
    sleep(Duration::from_secs(load.count as u64)).await;
    let results = meter.finish(load.count);
    let sum = |key| (key, results.sum(key, |name| name != CLIENT));
    let all = vec![sum("cpuPercent"), sum("residentBytes")];
    Ok(results.with("all but the client", all))
}
