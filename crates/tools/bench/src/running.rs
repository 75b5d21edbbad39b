//! The time from a pod's creation to its binding and to `Running`, as seen on a watch. With
//! `--rate` this is the latency at that load; without, the cluster's throughput. The cluster needs
//! nodes: `--nodes N` simulates some.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kontiki_client::https::Lines;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::create_pods::{INDEX_PLACEHOLDER, numbered};
use super::events;
use super::operations::{run_closed_loop, workers};
use super::params::{Bench, BenchParams};
use super::report::{Results, Row, latency_stats};
use super::rollout::pod_spec;
use super::simulated::Behaviour;

pub const BENCH: Bench =
    Bench::new("running", 10_000, |load| Box::pin(run_bench(load))).with_nodes(Behaviour::Complete);

/// The benchmark stops waiting for pods after this long without an event.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// When each pod, by index, was first seen bound and running.
struct PodTimes {
    bound: Vec<Option<Instant>>,
    running: Vec<Option<Instant>>,
    n_running: usize,
}

async fn run_bench(load: &BenchParams) -> Result<Results> {
    let pods = load.path("pods");
    let mut watching = load.client.connect().await?;
    // A pod's first event is its binding.
    let watch = format!("{pods}?watch=true&fieldSelector=spec.nodeName%21%3D");
    let mut changes = watching.stream(&watch).await?;
    let workers = workers(slice::from_ref(&load.client), load.connections).await?;
    let pod = pod().to_string();
    let request = move |idx: usize| ("POST", pods.clone(), numbered(&pod, idx));
    let mut seen = PodTimes::none(load.count);
    let meter = load.processes.meter();
    let creating = run_closed_loop(workers, load.count, load.rate, Arc::new(request));
    let (created, ()) = tokio::try_join!(creating, seen.follow(&mut changes))?;
    let is_any_bound = seen.bound.iter().any(Option::is_some);
    if !is_any_bound {
        created.check()?;
    }
    ensure!(is_any_bound, "no pod was bound. Add nodes with --nodes N.");
    let results = meter.finish(created.done.len());
    let events = events::of_starts(load, seen.n_running).await?;
    let reached = |instants: &[Option<Instant>]| {
        let reached = created.done.iter().filter_map(|it| Some((it.due, instants[it.idx]?)));
        summarize(&reached.collect::<Vec<_>>())
    };
    Ok(results
        .with("created", created.row())
        .with("bound", reached(&seen.bound))
        .with("running", reached(&seen.running))
        .with("events", events)
        .with_failure(created.first_failure))
}

fn pod() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": format!("bench-{INDEX_PLACEHOLDER}"), "labels": { "app": "bench" } },
        "spec": pod_spec(),
    })
}

/// The fields of a watch event that are decoded.
#[derive(Deserialize)]
struct Event<'a> {
    #[serde(borrow)]
    object: Pod<'a>,
}

#[derive(Deserialize)]
struct Pod<'a> {
    #[serde(borrow)]
    metadata: Metadata<'a>,
    #[serde(borrow)]
    status: Status<'a>,
}

#[derive(Deserialize)]
struct Metadata<'a> {
    name: &'a str,
}

#[derive(Deserialize)]
struct Status<'a> {
    #[serde(default)]
    phase: &'a str,
}

impl PodTimes {
    fn none(n_pods: usize) -> Self {
        Self { bound: vec![None; n_pods], running: vec![None; n_pods], n_running: 0 }
    }

    /// Records events until all pods run, or the watch goes idle.
    async fn follow(&mut self, events: &mut Lines) -> Result<()> {
        while self.n_running < self.running.len() {
            let Ok(line) = timeout(STALL_TIMEOUT, events.next_line()).await else {
                break;
            };
            let line = line?.context("the watch ended")?;
            self.note(&line, Instant::now())?;
        }
        Ok(())
    }

    fn note(&mut self, line: &[u8], now: Instant) -> Result<()> {
        let text = || String::from_utf8_lossy(line);
        let Event { object } = serde_json::from_slice(line)
            .with_context(|| format!("the watch event contains no pod: {}", text()))?;
        let number = object.metadata.name.strip_prefix("bench-");
        let Some(idx) = number.and_then(|number| number.parse::<usize>().ok()) else {
            return Ok(());
        };
        if let Some(bound) = self.bound.get_mut(idx) {
            bound.get_or_insert(now);
        }
        if object.status.phase == "Running"
            && let Some(running) = self.running.get_mut(idx)
            && running.is_none()
        {
            *running = Some(now);
            self.n_running += 1;
        }
        Ok(())
    }
}

/// Summarizes, for each pod, when its creation was due and when it reached a state.
fn summarize(instants: &[(Instant, Instant)]) -> Row {
    let first = instants.iter().map(|(due, _)| *due).min();
    let last = instants.iter().map(|(_, reached)| *reached).max();
    let elapsed = first.zip(last).map_or(0.0, |(first, last)| (last - first).as_secs_f64());
    let latencies = instants.iter().map(|(due, reached)| *reached - *due);
    let mut row = latency_stats(latencies.collect());
    row.push(("perSecond", instants.len() as f64 / elapsed.max(1e-9)));
    row
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_event_marks_binding_and_first_running_event_marks_start() {
        let mut seen = PodTimes::none(2);
        let started = Instant::now();
        let after_ms = |ms| started + Duration::from_millis(ms);
        for (ms, name, phase) in [
            (1, "bench-1", "Pending"),
            (2, "another", "Running"),
            (3, "bench-1", "Running"),
            (4, "bench-1", "Running"),
        ] {
            let event = json!({ "type": "MODIFIED", "object": {
                "metadata": { "uid": "u", "name": name }, "status": { "phase": phase },
            }});
            seen.note(event.to_string().as_bytes(), after_ms(ms)).unwrap();
        }
        assert_eq!(seen.bound, [None, Some(after_ms(1))]);
        assert_eq!(seen.running, [None, Some(after_ms(3))]);
        assert_eq!(seen.n_running, 1);
        let error = br#"{"type":"ERROR","object":{"kind":"Status","code":410}}"#;
        assert!(seen.note(error, started).is_err());
    }

    #[test]
    fn throughput_spans_from_first_due_to_last_arrival() {
        let started = Instant::now();
        let after_ms = |ms| started + Duration::from_millis(ms);
        let row = summarize(&[(after_ms(100), after_ms(500)), (after_ms(0), after_ms(100))]);
        let values: Vec<f64> = row.into_iter().map(|(_, value)| value).collect();
        assert_eq!(values, [2.0, 100.0, 400.0, 400.0, 4.0]);
    }
}
