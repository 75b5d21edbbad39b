//! Many watchers on one kind: how late events reach them at a steady rate of writes.
//!
//! Twice: first each watcher follows one object by a field selector, as agents follow what is theirs; then every watcher
//! follows all of them. Lateness counts from the moment a write is sent, so that it holds on any server, whatever that does
//! in between.

mod follow;

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use follow::Seen;
use futures::FutureExt as _;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::load::{self, json_bytes};
use super::operations::{callers, operate};
use super::{Bench, Figures, Load};

/// The measurement. Its count is the events, its connections are the watchers.
pub const BENCH: Bench = Bench {
    name: "watch",
    default_count: 10_000,
    default_connections: 5000,
    run: |load| load::in_namespace(load, |load| both(load).boxed()),
};

/// Events a second where each watcher sees its own.
const RATE: u32 = 1000;
/// Deliveries a second where every watcher sees all, unless the rate is given or the watchers are few.
const DELIVERIES: u32 = 200_000;
/// Writes under way at once.
const WRITERS: usize = 64;
/// Longest time without an event while some are missing.
const PATIENCE: Duration = Duration::from_secs(10);
/// Between two looks at how many came.
const POLL: Duration = Duration::from_millis(10);
/// The annotation that tells which event it is.
const SEQUENCE: &str = "bench-sequence";

/// What watchers see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Follows {
    Own,
    All,
}

async fn both(load: &Load) -> Result<Figures> {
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
    let own = measured(load, Follows::Own, own_rate, load.count).await?;
    let shared_rate = || DELIVERIES.div_ceil(load.connections as u32).min(own_rate);
    let rate = load.rate.unwrap_or_else(shared_rate);
    // As long as the other way.
    let n_events = load.count * rate as usize / own_rate as usize;
    let all = measured(load, Follows::All, rate, n_events.max(1)).await?;
    let figures = Figures::default().with_phase("its own", own);
    Ok(figures.with_phase("all", all))
}

async fn measured(load: &Load, follows: Follows, rate: u32, n_events: usize) -> Result<Figures> {
    let path = load.path("configmaps");
    let list = load.client.get(&format!("{path}?limit=1")).await?.json()?;
    let revision = list["metadata"]["resourceVersion"].as_str().unwrap_or("0");
    let seen = Arc::new(Seen::new(n_events));
    let watch = format!("{path}?watch=true&resourceVersion={revision}&timeoutSeconds=3600");
    let path_of_watcher = |idx| match follows {
        Follows::Own => format!("{watch}&fieldSelector=metadata.name%3Dbench-{idx}"),
        Follows::All => watch.clone(),
    };
    let n_watchers = load.connections;
    let meter = load.processes.meter();
    let _watchers = follow::open(&load.client, n_watchers, path_of_watcher, &seen).await?;
    let opening = meter.end(n_watchers);

    let n_wanted = match follows {
        Follows::Own => n_events,
        Follows::All => n_events * n_watchers,
    };
    let (meter, begun) = (load.processes.meter(), Instant::now());
    write_all(load, rate, follows, &seen).await?;
    let mut last = (0, Instant::now());
    while seen.count() < n_wanted && last.1.elapsed() < PATIENCE {
        if seen.count() > last.0 {
            last = (seen.count(), Instant::now());
        }
        sleep(POLL).await;
    }
    let (n_seen, elapsed) = (seen.count(), begun.elapsed());
    let events = vec![
        ("watchers", n_watchers as f64),
        ("writtenPerSecond", f64::from(rate)),
        ("deliveredPerSecond", n_seen as f64 / elapsed.as_secs_f64()),
        ("missing", n_wanted.saturating_sub(n_seen) as f64),
        ("p50Ms", seen.percentile(50).as_secs_f64() * 1e3),
        ("p99Ms", seen.percentile(99).as_secs_f64() * 1e3),
    ];
    let figures = meter.end(n_seen).with("events", events);
    Ok(figures.with_phase("opening", opening))
}

/// Writes all events, each at its moment.
async fn write_all(load: &Load, rate: u32, follows: Follows, seen: &Arc<Seen>) -> Result<()> {
    let (path, n_objects) = (load.path("configmaps"), load.connections);
    let (n_events, sending) = (seen.n_events(), Arc::clone(seen));
    let request = move |idx: usize| {
        // Naming what is measured makes each patch a change: the numbers begin anew.
        let annotations = json!({ SEQUENCE: idx.to_string(), "bench": format!("{follows:?}") });
        let patch = json!({ "metadata": { "annotations": annotations } });
        let path = format!("{path}/bench-{}", idx % n_objects);
        sending.sends(idx);
        ("PATCH", path, json_bytes(&patch))
    };
    // Not two at one object, which would be conflicts.
    let n_writers = WRITERS.min(n_objects);
    let writers = callers(slice::from_ref(&load.client), n_writers).await?;
    let written = operate(writers, n_events, Some(rate), Arc::new(request)).await?;
    written.check()
}
