//! What a cluster takes while nobody asks anything of it: resident memory and processor time of each of its processes.
//!
//! Measures a cluster as it stands: what runs on it belongs to the figures.

use std::time::Duration;

use anyhow::Result;
use futures::FutureExt as _;
use tokio::time::sleep;

use super::usage::CLIENT;
use super::{Bench, CONNECTIONS, Figures, Load};

/// The measurement. Its count is the seconds that it watches, which count as its operations.
pub const BENCH: Bench = Bench {
    name: "idle",
    default_count: 30,
    default_connections: CONNECTIONS,
    run: |load| watched(load).boxed(),
};

async fn watched(load: &Load) -> Result<Figures> {
    load.processes.check()?;
    let meter = load.processes.meter();
    sleep(Duration::from_secs(load.count as u64)).await;
    let figures = meter.end(load.count);
    let sum = |key| (key, figures.sum(key, |name| name != CLIENT));
    let all = vec![sum("cpuPercent"), sum("residentBytes")];
    Ok(figures.with("all but the client", all))
}
