//! Measures how fast a new leader starts in a large cluster: the time from a transfer of leadership
//! until its scheduler has bound a new pod. `failover` measures the election, which the loss of a
//! leader adds to this time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use kontiki_client::grpc;
use kontiki_proto::cluster::TransferLeadershipRequest;
use tokio::time::{Instant, sleep, timeout};

use crate::load::{self, json_bytes, send_with_retries};
use crate::operations::Worker;
use crate::params::{Bench, BenchParams};
use crate::progress::Progress;
use crate::reconfigure;
use crate::replicas::Replicas;
use crate::report::{Results, latency_stats};
use crate::simulated::{Behaviour, Fleet, Link, node_name};
use crate::workloads::standalone_pod;

/// `--count` is the number of bound pods.
pub const BENCH: Bench =
    Bench::new("election", 1_000_000, |load| Box::pin(run_bench(load))).with_own_nodes();

const PODS_PER_NODE: usize = 100;
const PODS_PER_NAMESPACE: usize = 10_000;
/// The number of pods that share labels and spec.
const PODS_PER_APP: usize = 20;
/// The store quota needed per pod, including its share of a node.
const QUOTA_BYTES_PER_POD: usize = 4 << 10;
const ROUNDS: usize = 3;
const ROUND_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

async fn run_bench(load: &BenchParams) -> Result<Results> {
    let replicas = Replicas::discover(&load.client).await?;
    ensure!(replicas.all().len() > 1, "the election benchmark needs more than one replica");
    if let Some(layout) = &load.processes.local {
        reconfigure::ensure_quota(layout, &replicas, load.count * QUOTA_BYTES_PER_POD).await?;
    }
    let n_nodes = load.scale.nodes.unwrap_or(load.count.div_ceil(PODS_PER_NODE));
    let pods_per_node = load.count.div_ceil(n_nodes);
    let fleet = Fleet::new(load, &replicas, pods_per_node)?;
    // Starting the pods would double the time of the set-up, and changes nothing for the scheduler.
    fleet.set_behaviour(Behaviour::Idle);
    let namespaces: Vec<String> = (0..load.count.div_ceil(PODS_PER_NAMESPACE))
        .map(|idx| format!("{}-{idx}", load.namespace))
        .collect();
    let n_sent = Arc::new(AtomicUsize::new(0));
    let progress = Progress::new(|| {
        let n_sent = n_sent.load(Ordering::Relaxed);
        let memory = load.processes.describe_memory();
        format!("{n_sent} pods sent; {}; {memory}", fleet.figures())
    });
    let results = async {
        progress.phase("registering nodes", fleet.attach(0..n_nodes, Link::Shared)).await?;
        let creating = create_pods(load, &namespaces, pods_per_node, Arc::clone(&n_sent));
        progress.phase("creating pods", creating).await?;
        let size = vec![("nodes", n_nodes as f64), ("pods", load.count as f64)];
        let results = measure(load, &progress, &replicas, &namespaces[0]).await?;
        Ok(results.with("size", size))
    };
    let results = results.await;
    fleet.finish(load, &progress, &namespaces, results).await
}

/// Fills one node after another, so that a session handles many of its new pods at once.
async fn create_pods(
    load: &BenchParams,
    namespaces: &[String],
    pods_per_node: usize,
    n_sent: Arc<AtomicUsize>,
) -> Result<()> {
    for namespace in namespaces {
        load::create_namespace(load, namespace).await?;
    }
    let owner = load.namespace.clone();
    let namespaces = namespaces.to_vec();
    let request = move |idx: usize| {
        n_sent.fetch_add(1, Ordering::Relaxed);
        let namespace = idx / PODS_PER_NAMESPACE;
        let n_apps = PODS_PER_NAMESPACE / PODS_PER_APP;
        let mut pod = standalone_pod(&format!("bench-{idx}"), namespace * n_apps + idx % n_apps);
        pod["spec"]["nodeName"] = node_name(&owner, idx / pods_per_node).into();
        let path = format!("/api/v1/namespaces/{}/pods", namespaces[namespace]);
        ("POST", path, json_bytes(&pod))
    };
    load::fill(load, 0..load.count, Arc::new(request)).await
}

async fn measure(
    load: &BenchParams,
    progress: &Progress<'_>,
    replicas: &Replicas,
    namespace: &str,
) -> Result<Results> {
    let meter = load.processes.meter();
    let mut times = Vec::new();
    for _ in 0..load.scale.samples.unwrap_or(ROUNDS) {
        let round = async {
            load.processes.wait_until_quiet().await;
            let time = timeout(ROUND_TIMEOUT, change_leader(load, replicas, namespace)).await;
            time.context("the new leader bound no pod")?
        };
        let time = progress.phase("changing the leader", round).await?;
        progress.print(&format!("first binding after {time:.3?}"));
        times.push(time);
    }
    Ok(meter.finish(times.len()).with("new leader to the first binding", latency_stats(times)))
}

/// Hands the leadership to the next replica in turn, and returns the time until it has bound a pod.
async fn change_leader(
    load: &BenchParams,
    replicas: &Replicas,
    namespace: &str,
) -> Result<Duration> {
    let all = replicas.all();
    let leader = replicas.leader().await?;
    let position = all.iter().position(|it| it.id == leader.id).unwrap_or(0);
    let next = &all[(position + 1) % all.len()];
    let mut cluster = grpc::cluster(leader.client.config()).await?;
    let mut worker = Worker::open(load.client.clone()).await?;
    let name = format!("new-{}", kontiki_pki::random_hex(4));
    let pods = format!("/api/v1/namespaces/{namespace}/pods");
    let started = Instant::now();
    let transfer = cluster.transfer_leadership(TransferLeadershipRequest { id: next.id });
    grpc::call(transfer).await.context("failed to transfer leadership")?;
    let created =
        send_with_retries(&mut worker, "POST", &pods, json_bytes(&standalone_pod(&name, 0)))
            .await?;
    created.check_created()?;
    let path = format!("{pods}/{name}");
    loop {
        let found = send_with_retries(&mut worker, "GET", &path, Bytes::new()).await?;
        if found.json()?["spec"]["nodeName"].is_string() {
            return Ok(started.elapsed());
        }
        sleep(POLL_INTERVAL).await;
    }
}
