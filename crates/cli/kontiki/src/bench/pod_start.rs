//! From a pod's create to `Running` seen on a watch, beside what this machine's Docker Engine takes to create and start the
//! same two containers. The image is there already; `--connections` is how many start at once.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::try_join_all;
use kontiki_runtime::docker::Docker;
use kontiki_runtime::images::{PAUSE_IMAGE, SAMPLE_REPOSITORY, build_pause, whole};
use kontiki_runtime::{ContainerSpec, Namespace, Runtime as _};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::load::{self, json_bytes};
use super::report::Row;
use super::{Bench, Figures, Load, times};
use crate::https::Lines;
use crate::local::docker;

/// The measurement.
pub const BENCH: Bench = Bench {
    name: "pod-start",
    default_count: 50,
    default_connections: 1,
    run: |load| load::in_namespace(load, |load| measured(load).boxed()),
};

/// Times of one way to start containers.
#[derive(Debug, Default)]
struct Times {
    each: Vec<Duration>,
    /// From the first start of a round to the last end, summed.
    all: Duration,
}

async fn measured(load: &Load) -> Result<Figures> {
    let meter = load.processes.meter();
    let pods = pods(load).await?.row();
    let figures = meter.end(load.count);
    let engine = engine(load).await?.row();
    let ratios = pods.iter().zip(&engine);
    let ratios = ratios.map(|((key, pods), (_, engine))| (*key, pods / engine.max(1e-9)));
    let ratios = ratios.collect();
    let figures = figures.with("pods", pods).with("engine alone", engine);
    Ok(figures.with("ratio", ratios))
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

async fn pods(load: &Load) -> Result<Times> {
    let path = load.path("pods");
    let mut watching = load.client.connect().await?;
    let mut events = watching.stream(&format!("{path}?watch=true")).await?;
    let mut connections = Vec::new();
    for _ in 0..load.connections {
        connections.push(load.client.connect().await?);
    }
    let mut times = Times::default();
    for round in 0..load.count.div_ceil(load.connections) {
        let names: Vec<String> = (0..load.connections)
            .map(|idx| format!("start-{round}-{idx}"))
            .collect();
        let began = Instant::now();
        let creates = connections.iter_mut().zip(&names).map(|(to, name)| {
            let (path, asked) = (&path, Instant::now());
            async move {
                to.send("POST", path, json_bytes(&pod(name)))
                    .await?
                    .check()?;
                anyhow::Ok((name.clone(), asked))
            }
        });
        let creating = try_join_all(creates);
        let is_running = |event: &Value| event["object"]["status"]["phase"] == "Running";
        let (asked, seen) = tokio::try_join!(creating, seen(&mut events, names.len(), is_running))?;
        times.all += began.elapsed();
        let took = asked
            .iter()
            .filter_map(|(name, asked)| Some(*seen.get(name)? - *asked));
        times.each.extend(took);
        let deletes = connections.iter_mut().zip(&names).map(|(to, name)| {
            let path = format!("{path}/{name}?gracePeriodSeconds=0");
            async move { to.send("DELETE", &path, Bytes::new()).await?.check() }
        });
        let is_gone = |event: &Value| event["type"] == "DELETED";
        let gone = self::seen(&mut events, names.len(), is_gone);
        tokio::try_join!(try_join_all(deletes), gone)?;
    }
    Ok(times)
}

/// Waits for an event of each of so many pods; when each was seen.
async fn seen(
    events: &mut Lines,
    n_pods: usize,
    wanted: impl Fn(&Value) -> bool,
) -> Result<BTreeMap<String, Instant>> {
    let mut seen = BTreeMap::new();
    while seen.len() < n_pods {
        let line = events.next_line().await?.context("the watch ended")?;
        let event: Value = serde_json::from_slice(&line)?;
        if wanted(&event) {
            let name = event["object"]["metadata"]["name"].as_str().unwrap_or("");
            seen.entry(name.to_owned()).or_insert_with(Instant::now);
        }
    }
    Ok(seen)
}

async fn engine(load: &Load) -> Result<Times> {
    let host = docker::host();
    docker::check(&host).await?;
    let engine = Docker::new(host.trim_start_matches("unix://"));
    if engine.image(PAUSE_IMAGE).await?.is_none() {
        engine.load(whole(build_pause())).await?;
    }
    let mut times = Times::default();
    for round in 0..load.count.div_ceil(load.connections) {
        let began = Instant::now();
        let starts = (0..load.connections).map(|idx| two_containers(&engine, round, idx));
        let started = try_join_all(starts).await?;
        times.all += began.elapsed();
        for (ids, took) in started {
            times.each.push(took);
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
    let began = Instant::now();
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
    Ok(([main, pause], began.elapsed()))
}

impl Times {
    fn row(self) -> Row {
        let mut row = times(self.each);
        row.push(("allSeconds", self.all.as_secs_f64()));
        row
    }
}
