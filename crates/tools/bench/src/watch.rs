//! Watch latency with many watchers on one kind, at a steady write rate.
//!
//! In the first phase, each watcher selects one object by a field selector, as node agents do. In
//! the second, every watcher receives all events. Latency counts from when a write is sent, which
//! makes different servers comparable.

mod follow;

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use follow::Latencies;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::load::{self, json_bytes};
use super::operations::{run_closed_loop, workers};
use super::params::{Bench, BenchParams};
use super::report::Results;

/// `--count` is the number of events, `--connections` the number of watchers.
pub const BENCH: Bench =
    Bench::new("watch", 10_000, |load| Box::pin(run_both_phases(load))).with_connections(5000);

/// Default events per second in the first phase.
const RATE: u32 = 1000;
/// Default deliveries per second in the second phase. With few watchers, `RATE` is the limit.
const DELIVERIES: u32 = 200_000;
/// Concurrent writes.
const WRITERS: usize = 64;
/// The benchmark stops waiting for missing events after this long without one.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The annotation with the event's sequence number.
const SEQUENCE: &str = "bench-sequence";

/// Which objects each watcher selects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WatchScope {
    Own,
    All,
}

async fn run_both_phases(load: &BenchParams) -> Result<Results> {
    let path = load.path("configmaps");
    let request = move |idx: usize| {
        let object = json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": { "name": format!("bench-{idx}") },
            "data": { "setting": "x".repeat(500) },
        });
        ("POST", path.clone(), json_bytes(&object))
    };
    load::fill(load, 0..load.connections, Arc::new(request)).await?;
    let own_rate = load.rate.unwrap_or(RATE);
    let own = run_bench(load, WatchScope::Own, own_rate, load.count).await?;
    let shared_rate = || DELIVERIES.div_ceil(load.connections as u32).min(own_rate);
    let rate = load.rate.unwrap_or_else(shared_rate);
    // The second phase lasts as long as the first.
    let n_events = load.count * rate as usize / own_rate as usize;
    let all = run_bench(load, WatchScope::All, rate, n_events.max(1)).await?;
    Ok(Results::default().with_phase("its own", own).with_phase("all", all))
}

async fn run_bench(
    load: &BenchParams,
    scope: WatchScope,
    rate: u32,
    n_events: usize,
) -> Result<Results> {
    let path = load.path("configmaps");
    let list = load.client.get(&format!("{path}?limit=1")).await?.json()?;
    let revision = list["metadata"]["resourceVersion"].as_str().unwrap_or("0");
    let latencies = Arc::new(Latencies::new(n_events));
    let watch = format!("{path}?watch=true&resourceVersion={revision}&timeoutSeconds=3600");
    let watcher_path = |idx| match scope {
        WatchScope::Own => format!("{watch}&fieldSelector=metadata.name%3Dbench-{idx}"),
        WatchScope::All => watch.clone(),
    };
    let n_watchers = load.connections;
    let meter = load.processes.meter();
    let _watchers = follow::open(&load.client, n_watchers, watcher_path, &latencies).await?;
    let opening = meter.finish(n_watchers);

    let n_expected = match scope {
        WatchScope::Own => n_events,
        WatchScope::All => n_events * n_watchers,
    };
    let meter = load.processes.meter();
    let started = Instant::now();
    write_all(load, rate, scope, &latencies).await?;
    let mut last = (0, Instant::now());
    while latencies.count() < n_expected && last.1.elapsed() < STALL_TIMEOUT {
        if latencies.count() > last.0 {
            last = (latencies.count(), Instant::now());
        }
        sleep(POLL_INTERVAL).await;
    }
    let n_seen = latencies.count();
    let elapsed = started.elapsed();
    let events = vec![
        ("watchers", n_watchers as f64),
        ("writtenPerSecond", f64::from(rate)),
        ("deliveredPerSecond", n_seen as f64 / elapsed.as_secs_f64()),
        ("missing", n_expected.saturating_sub(n_seen) as f64),
        ("p50Ms", latencies.percentile(50).as_secs_f64() * 1e3),
        ("p99Ms", latencies.percentile(99).as_secs_f64() * 1e3),
    ];
    let results = meter.finish(n_seen).with("events", events);
    Ok(results.with_phase("opening", opening))
}

/// Writes all events at the given rate.
async fn write_all(
    load: &BenchParams,
    rate: u32,
    scope: WatchScope,
    latencies: &Arc<Latencies>,
) -> Result<()> {
    let path = load.path("configmaps");
    let n_objects = load.connections;
    let n_events = latencies.n_events();
    let sending = Arc::clone(latencies);
    let request = move |idx: usize| {
        // Sequence numbers restart in each phase, so the phase is included to make every patch a
        // change.
        let annotations = json!({ SEQUENCE: idx.to_string(), "bench": format!("{scope:?}") });
        let patch = json!({ "metadata": { "annotations": annotations } });
        let path = format!("{path}/bench-{}", idx % n_objects);
        sending.record_sent(idx);
        ("PATCH", path, json_bytes(&patch))
    };
    // At most one writer per object, to avoid conflicts.
    let n_writers = WRITERS.min(n_objects);
    let writers = workers(slice::from_ref(&load.client), n_writers).await?;
    run_closed_loop(writers, n_events, Some(rate), Arc::new(request)).await?.check()
}
