//! A Deployment's way from nothing to all replicas available, and through a rolling update of all of them. It takes nodes
//! that run the pods: `kontiki agent --hollow N` makes some.

use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use futures::FutureExt as _;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::load::{self, json_bytes};
use super::{Bench, CONNECTIONS, Figures, Load};
use crate::https::Connection;

/// The measurement. Its count is the replicas; each is created twice.
pub const BENCH: Bench = Bench {
    name: "rollout",
    default_count: 1000,
    default_connections: CONNECTIONS,
    run: |load| load::in_namespace(load, |load| measured(load).boxed()),
};

/// Between two looks at the Deployment.
const POLL: Duration = Duration::from_millis(50);
/// Longest time without any progress.
const PATIENCE: Duration = Duration::from_secs(60);

async fn measured(load: &Load) -> Result<Figures> {
    let all = format!("/apis/apps/v1/namespaces/{}/deployments", load.namespace);
    let one = format!("{all}/bench");
    let mut connection = load.client.connect().await?;
    let meter = load.processes.meter();
    let begun = Instant::now();
    let made = connection.send("POST", &all, json_bytes(&deployment(load.count)));
    made.await?.check()?;
    available(&mut connection, &one, load.count).await?;
    let scale = begun.elapsed();
    let changed =
        json!({ "spec": { "template": { "metadata": { "labels": { "version": "2" } } } } });
    let begun = Instant::now();
    let sent = connection.send("PATCH", &one, json_bytes(&changed)).await?;
    sent.check()?;
    available(&mut connection, &one, load.count).await?;
    let update = begun.elapsed();
    let row = |took: Duration| {
        let (took, n_pods) = (took.as_secs_f64(), load.count as f64);
        vec![("seconds", took), ("podsPerSecond", n_pods / took)]
    };
    let figures = meter.end(2 * load.count);
    let figures = figures.with("0 to all available", row(scale));
    Ok(figures.with("rolling update", row(update)))
}

/// With the strategy that Kubernetes gives it: a quarter more, a quarter fewer.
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

/// A small pod, which hollow nodes run as any other.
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

/// Waits until every replica is of the newest template and available, and no other is left.
async fn available(connection: &mut Connection, path: &str, n_replicas: usize) -> Result<()> {
    let mut last = (Value::Null, Instant::now());
    loop {
        let found = connection.send("GET", path, Bytes::new()).await?.json()?;
        let status = &found["status"];
        let is_seen = status["observedGeneration"] == found["metadata"]["generation"];
        let mut counts = ["replicas", "updatedReplicas", "availableReplicas"].into_iter();
        if is_seen && counts.all(|count| status[count] == n_replicas) {
            return Ok(());
        }
        if *status != last.0 {
            last = (status.clone(), Instant::now());
        } else if last.1.elapsed() > PATIENCE {
            bail!("the Deployment makes no progress; are there nodes for it? {status}");
        }
        sleep(POLL).await;
    }
}
