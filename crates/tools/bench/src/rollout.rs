//! The time to scale a Deployment from zero to all replicas available, and to roll out an update.
//! The cluster needs nodes: `--nodes N` simulates some.

use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use kontiki_client::https::Connection;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::load::json_bytes;
use super::params::{Bench, BenchParams};
use super::report::Results;
use super::simulated::Behaviour;

/// `--count` is the number of replicas. Each is created twice.
pub const BENCH: Bench =
    Bench::new("rollout", 1000, |load| Box::pin(run_bench(load))).with_nodes(Behaviour::Complete);

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The benchmark fails if the status does not change for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

async fn run_bench(load: &BenchParams) -> Result<Results> {
    let collection = format!("/apis/apps/v1/namespaces/{}/deployments", load.namespace);
    let path = format!("{collection}/bench");
    let mut connection = load.client.connect().await?;
    let meter = load.processes.meter();
    let started = Instant::now();
    connection.send("POST", &collection, json_bytes(&deployment(load.count))).await?.check()?;
    wait_until_available(&mut connection, &path, load.count).await?;
    let scale = started.elapsed();
    let changed =
        json!({ "spec": { "template": { "metadata": { "labels": { "version": "2" } } } } });
    let started = Instant::now();
    connection.send("PATCH", &path, json_bytes(&changed)).await?.check()?;
    wait_until_available(&mut connection, &path, load.count).await?;
    let update = started.elapsed();
    let row = |elapsed: Duration| {
        let elapsed = elapsed.as_secs_f64();
        let n_pods = load.count as f64;
        vec![("seconds", elapsed), ("podsPerSecond", n_pods / elapsed)]
    };
    Ok(meter
        .finish(2 * load.count)
        .with("0 to all available", row(scale))
        .with("rolling update", row(update)))
}

/// Uses the default strategy: 25% `maxSurge` and 25% `maxUnavailable`.
fn deployment(n_replicas: usize) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "bench" },
        "spec": {
            "replicas": n_replicas,
            "selector": { "matchLabels": { "app": "bench" } },
            "template": {
                "metadata": { "labels": { "app": "bench", "version": "1" } },
                "spec": pod_spec(),
            },
        },
    })
}

pub fn pod_spec() -> Value {
    json!({
        "terminationGracePeriodSeconds": 0,
        "containers": [{
            "name": "main",
            "image": "registry.example/bench/application:1.0.0",
            "resources": { "requests": { "cpu": "10m", "memory": "16Mi" } },
        }],
    })
}

/// Waits until all replicas are updated and available, and no old one is left.
async fn wait_until_available(
    connection: &mut Connection,
    path: &str,
    n_replicas: usize,
) -> Result<()> {
    let mut last = (Value::Null, Instant::now());
    loop {
        let found = connection.send("GET", path, Bytes::new()).await?.json()?;
        let status = &found["status"];
        let is_observed = status["observedGeneration"] == found["metadata"]["generation"];
        let mut counts = ["replicas", "updatedReplicas", "availableReplicas"].into_iter();
        if is_observed && counts.all(|count| status[count] == n_replicas) {
            return Ok(());
        }
        if *status != last.0 {
            last = (status.clone(), Instant::now());
        } else if last.1.elapsed() > STALL_TIMEOUT {
            bail!(
                "the Deployment makes no progress. Check that the cluster has nodes. The \
                 Deployment's status is: {status}"
            );
        }
        sleep(POLL_INTERVAL).await;
    }
}
