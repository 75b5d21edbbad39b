//! Pod start latency, from the create to `Running` on a watch, compared with the time that the
//! local Docker Engine needs to start the same two containers. The image must be present.
//! `--connections` is the number of concurrent starts.

use std::collections::BTreeMap;
use std::iter::zip;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures::future::try_join_all;
use kontiki_client::https::Lines;
use kontiki_local_engine::docker;
use kontiki_runtime::docker::Docker;
use kontiki_runtime::images::{PAUSE_IMAGE, SAMPLE_REPOSITORY, archive_stream, build_pause};
use kontiki_runtime::{ContainerSpec, Namespace, Runtime as _};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::load::json_bytes;
use super::params::{Bench, BenchParams};
use super::report::{Results, Row, latency_stats};

pub const BENCH: Bench =
    Bench::new("pod-start", 50, |load| Box::pin(run_bench(load))).with_connections(1);

/// Start latencies, of pods or of plain containers.
#[derive(Debug, Default)]
struct StartTimes {
    each: Vec<Duration>,
    /// The total duration of all rounds.
    all: Duration,
}

async fn run_bench(load: &BenchParams) -> Result<Results> {
    let meter = load.processes.meter();
    let pods = pods(load).await?.row();
    let results = meter.finish(load.count);
    let engine = engine(load).await?.row();
    let ratios = zip(&pods, &engine)
        .map(|((key, pods), (_, engine))| (*key, pods / engine.max(1e-9)))
        .collect();
    Ok(results.with("pods", pods).with("engine alone", engine).with("ratio", ratios))
}

fn image() -> String {
    format!("{SAMPLE_REPOSITORY}:v1")
}

fn pod(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {
            "terminationGracePeriodSeconds": 0,
            "automountServiceAccountToken": false,
            "containers": [{"name": "main", "image": image()}],
        },
    })
}

async fn pods(load: &BenchParams) -> Result<StartTimes> {
    let path = load.path("pods");
    let mut watching = load.client.connect().await?;
    let mut events = watching.stream(&format!("{path}?watch=true")).await?;
    let mut connections = Vec::new();
    for _ in 0..load.connections {
        connections.push(load.client.connect().await?);
    }
    let mut times = StartTimes::default();
    for round in 0..load.count.div_ceil(load.connections) {
        let names: Vec<String> =
            (0..load.connections).map(|idx| format!("start-{round}-{idx}")).collect();
        let started = Instant::now();
        let creates = zip(&mut connections, &names).map(|(connection, name)| {
            let path = &path;
            let sent_at = Instant::now();
            async move {
                connection.send("POST", path, json_bytes(&pod(name))).await?.check()?;
                anyhow::Ok((name.clone(), sent_at))
            }
        });
        let is_running = |event: &Value| event["object"]["status"]["phase"] == "Running";
        let running = wait_for_events(&mut events, names.len(), is_running);
        let (sent_at, seen) = tokio::try_join!(try_join_all(creates), running)?;
        times.all += started.elapsed();
        let elapsed =
            sent_at.iter().filter_map(|(name, sent_at)| Some(*seen.get(name)? - *sent_at));
        times.each.extend(elapsed);
        let deletes = zip(&mut connections, &names).map(|(connection, name)| {
            let path = format!("{path}/{name}?gracePeriodSeconds=0");
            async move { connection.send("DELETE", &path, Bytes::new()).await?.check() }
        });
        let is_gone = |event: &Value| event["type"] == "DELETED";
        let gone = wait_for_events(&mut events, names.len(), is_gone);
        tokio::try_join!(try_join_all(deletes), gone)?;
    }
    Ok(times)
}

/// Waits for a matching event of `n_pods` different pods, and returns when each arrived.
async fn wait_for_events(
    events: &mut Lines,
    n_pods: usize,
    matches: impl Fn(&Value) -> bool,
) -> Result<BTreeMap<String, Instant>> {
    let mut seen = BTreeMap::new();
    while seen.len() < n_pods {
        let line = events.next_line().await?.context("the watch ended")?;
        let event: Value = serde_json::from_slice(&line)?;
        if matches(&event) {
            let name = event["object"]["metadata"]["name"].as_str().unwrap_or("");
            seen.entry(name.to_owned()).or_insert_with(Instant::now);
        }
    }
    Ok(seen)
}

async fn engine(load: &BenchParams) -> Result<StartTimes> {
    let host = docker::host();
    docker::check(&host).await?;
    let engine = Docker::new(host.trim_start_matches("unix://"));
    if engine.image(PAUSE_IMAGE).await?.is_none() {
        engine.load(archive_stream(build_pause())).await?;
    }
    let mut times = StartTimes::default();
    for round in 0..load.count.div_ceil(load.connections) {
        let started = Instant::now();
        let starts = (0..load.connections).map(|idx| two_containers(&engine, round, idx));
        let containers = try_join_all(starts).await?;
        times.all += started.elapsed();
        for (ids, elapsed) in containers {
            times.each.push(elapsed);
            for id in ids {
                engine.remove(&id).await?;
            }
        }
    }
    Ok(times)
}

async fn two_containers(
    engine: &Docker,
    round: usize,
    idx: usize,
) -> Result<([String; 2], Duration)> {
    let name = format!("kontiki-bench-{}-{round}-{idx}", std::process::id());
    let started = Instant::now();
    let pause = ContainerSpec {
        name: format!("{name}-pause"),
        image: PAUSE_IMAGE.to_owned(),
        ..ContainerSpec::default()
    };
    let pause = engine.create(&pause).await?;
    engine.start(&pause).await?;
    let main = ContainerSpec {
        name,
        image: image(),
        network: Namespace::Of(pause.clone()),
        ipc: Namespace::Of(pause.clone()),
        ..ContainerSpec::default()
    };
    let main = engine.create(&main).await?;
    engine.start(&main).await?;
    Ok(([main, pause], started.elapsed()))
}

impl StartTimes {
    fn row(self) -> Row {
        let mut row = latency_stats(self.each);
        row.push(("allSeconds", self.all.as_secs_f64()));
        row
    }
}
