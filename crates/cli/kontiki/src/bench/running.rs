//! Pods' way onto nodes: from their creation to their binding, and to `Running`, both as a watch shows them. With a rate it tells
//! how long a pod waits at that load, without one how many a second the cluster takes. It needs nodes that run them:
//! `kontiki agent --hollow N` makes some.

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::FutureExt as _;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::create_pods::{NUMBER, numbered};
use super::operations::{callers, operate};
use super::report::Row;
use super::rollout::pod_spec;
use super::{Bench, CONNECTIONS, Figures, Load, load, times};
use crate::https::Lines;

/// The measurement.
pub const BENCH: Bench = Bench {
    name: "running",
    default_count: 10_000,
    default_connections: CONNECTIONS,
    run: |load| load::in_namespace(load, |load| measured(load).boxed()),
};

/// Longest time without news while some pods do not run.
const PATIENCE: Duration = Duration::from_secs(30);

/// When each pod was first seen where.
struct Seen {
    bound: Vec<Option<Instant>>,
    running: Vec<Option<Instant>>,
    n_running: usize,
}

async fn measured(load: &Load) -> Result<Figures> {
    let pods = load.path("pods");
    let mut watching = load.client.connect().await?;
    // A pod's first event is its binding.
    let watch = format!("{pods}?watch=true&fieldSelector=spec.nodeName%21%3D");
    let mut events = watching.stream(&watch).await?;
    let callers = callers(slice::from_ref(&load.client), load.connections).await?;
    let pod = pod().to_string();
    let request = move |idx: usize| ("POST", pods.clone(), numbered(&pod, idx));
    let mut seen = Seen::none(load.count);
    let meter = load.processes.meter();
    let creating = operate(callers, load.count, load.rate, Arc::new(request));
    let (created, ()) = tokio::try_join!(creating, seen.follow(&mut events))?;
    let is_any_bound = seen.bound.iter().any(Option::is_some);
    if !is_any_bound {
        created.check()?;
    }
    ensure!(
        is_any_bound,
        "no pod is bound; are there nodes? `kontiki agent --hollow N` makes some"
    );
    let figures = meter.end(created.done.len());
    let reached = |moments: &[Option<Instant>]| {
        let created = created.done.iter();
        let reached = created.filter_map(|it| Some((it.due, moments[it.idx]?)));
        step(&reached.collect::<Vec<_>>())
    };
    let figures = figures.with("created", created.row());
    let figures = figures.with("bound", reached(&seen.bound));
    let figures = figures.with("running", reached(&seen.running));
    Ok(figures.with_failure(created.first_failure))
}

fn pod() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": format!("bench-{NUMBER}"), "labels": { "app": "bench" } },
        "spec": pod_spec(),
    })
}

/// What is read of an event.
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

impl Seen {
    fn none(n_pods: usize) -> Self {
        Self {
            bound: vec![None; n_pods],
            running: vec![None; n_pods],
            n_running: 0,
        }
    }

    /// Until all run, or nothing happens any more.
    async fn follow(&mut self, events: &mut Lines) -> Result<()> {
        while self.n_running < self.running.len() {
            let Ok(line) = timeout(PATIENCE, events.next_line()).await else {
                break;
            };
            let line = line?.context("the watch ended")?;
            self.note(&line, Instant::now())?;
        }
        Ok(())
    }

    fn note(&mut self, line: &[u8], now: Instant) -> Result<()> {
        let told = || {
            format!(
                "the watch tells of no pod: {}",
                String::from_utf8_lossy(line)
            )
        };
        let Event { object } = serde_json::from_slice(line).with_context(told)?;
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

/// Of when the creation of each pod was due, and when it got there.
fn step(moments: &[(Instant, Instant)]) -> Row {
    let first = moments.iter().map(|(due, _)| *due).min();
    let last = moments.iter().map(|(_, reached)| *reached).max();
    let took = first
        .zip(last)
        .map_or(0.0, |(first, last)| (last - first).as_secs_f64());
    let mut row = times(
        moments
            .iter()
            .map(|(due, reached)| *reached - *due)
            .collect(),
    );
    row.push(("perSecond", moments.len() as f64 / took.max(1e-9)));
    row
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pods_first_event_is_its_binding_and_the_first_that_says_so_its_start() {
        let (mut seen, begun) = (Seen::none(2), Instant::now());
        let at = |ms| begun + Duration::from_millis(ms);
        for (ms, name, phase) in [
            (1, "bench-1", "Pending"),
            (2, "another", "Running"),
            (3, "bench-1", "Running"),
            (4, "bench-1", "Running"),
        ] {
            let event = json!({ "type": "MODIFIED", "object": {
                "metadata": { "uid": "u", "name": name }, "status": { "phase": phase },
            }});
            seen.note(event.to_string().as_bytes(), at(ms)).unwrap();
        }
        assert_eq!(seen.bound, [None, Some(at(1))]);
        assert_eq!(seen.running, [None, Some(at(3))]);
        assert_eq!(seen.n_running, 1);
        let error = br#"{"type":"ERROR","object":{"kind":"Status","code":410}}"#;
        assert!(seen.note(error, begun).is_err());
    }

    #[test]
    fn a_rate_counts_from_the_first_that_was_due_to_the_last_that_got_there() {
        let begun = Instant::now();
        let at = |ms| begun + Duration::from_millis(ms);
        let row = step(&[(at(100), at(500)), (at(0), at(100))]);
        let values: Vec<f64> = row.into_iter().map(|(_, value)| value).collect();
        assert_eq!(values, [2.0, 100.0, 400.0, 400.0, 4.0]);
    }
}
