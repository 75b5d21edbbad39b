//! Failover time: from the leader's SIGKILL to the first write that its successor acknowledges.
//!
//! Needs a cluster of `kontiki up`. A probe writes every 10 ms through the surviving replicas, on
//! connections that were opened before the kill. The killed replica is restarted before the next
//! round.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use kontiki_base::retry::Policy;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_client::config::ClientConfig;
use kontiki_client::https::Client;
use kontiki_client::{grpc, kubeconfig};
use kontiki_local::layout::Layout;
use kontiki_local::process::Process;
use kontiki_local::settings::{Settings, loopback};
use kontiki_proto::cluster::GetStatusRequest;
use nix::sys::signal::{Signal, kill};
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::load::json_bytes;
use super::operations::Worker;
use super::params::{Bench, BenchParams};
use super::report::{Results, latency_stats};

const PROBE_PERIOD: Duration = Duration::from_millis(10);
/// Probe connections per replica. A probe is skipped if all are busy.
const PROBE_CONNECTIONS: usize = 16;
/// Timeout for a new leader to be elected, and for the killed replica to come back.
const ROUND_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub const BENCH: Bench = Bench::new("failover", 20, |load| Box::pin(run_bench(load)));

struct Cluster {
    layout: Layout,
    settings: Settings,
    client_config: ClientConfig,
}

/// A probe connection, and the name of the ConfigMap that it writes.
struct Prober {
    name: String,
    worker: Worker,
}

async fn run_bench(load: &BenchParams) -> Result<Results> {
    let cluster = Cluster::open(load.local_cluster("failover")?.clone())?;
    let meter = load.processes.meter();
    let mut gaps = Vec::new();
    for _ in 0..load.count {
        cluster.wait_until_healthy(&load.namespace).await?;
        gaps.push(cluster.kill_leader(&load.namespace).await?);
    }
    cluster.wait_until_healthy(&load.namespace).await?;
    Ok(meter.finish(load.count).with("leader's SIGKILL to the next write", latency_stats(gaps)))
}

impl Cluster {
    fn open(layout: Layout) -> Result<Self> {
        let settings: Settings = kontiki_config::load(&layout.settings())?;
        if settings.servers < 3 {
            bail!("the failover benchmark needs at least 3 replicas");
        }
        let client_config = kubeconfig::read(&layout.kubeconfig())?;
        Ok(Self { layout, settings, client_config })
    }

    fn ids(&self) -> impl Iterator<Item = u64> {
        1..=u64::from(self.settings.servers)
    }

    fn process(&self, id: u64) -> Process {
        Process::new(&self.layout, &Settings::server_name(id as u32))
    }

    fn client_config(&self, id: u64) -> ClientConfig {
        let (api, _) = self.settings.server_ports[id as usize - 1];
        self.client_config.at(&loopback(api).to_string())
    }

    /// Restarts stopped replicas, and waits until each acknowledges a write, which shows that it
    /// has caught up.
    async fn wait_until_healthy(&self, namespace: &str) -> Result<()> {
        for id in self.ids() {
            self.process(id).ensure("server")?;
        }
        // All replicas share one time limit.
        let mut attempts = Policy::within(ROUND_TIMEOUT, POLL_INTERVAL).start();
        attempts.next().await;
        for id in self.ids() {
            while let Err(error) = self.write_through(id, namespace).await {
                self.process(id).check_running()?;
                if !attempts.next().await {
                    return Err(error.context(format!("replica {id} did not come back")));
                }
            }
        }
        Ok(())
    }

    async fn write_through(&self, id: u64, namespace: &str) -> Result<()> {
        let mut connection = Client::new(self.client_config(id))?.connect().await?;
        let path = config_maps(namespace);
        let body = config_map(&format!("settled-{id}"), "");
        timeout(ROUND_TIMEOUT, connection.create(&path, body)).await?
    }

    /// The leader according to the first replica that knows one.
    async fn leader(&self) -> Result<u64> {
        for id in self.ids() {
            let Ok(mut cluster) = grpc::cluster(&self.client_config(id)).await else {
                continue;
            };
            let status = cluster.get_status(GetStatusRequest {}).await;
            let leader = status.map_or(0, |status| status.into_inner().leader_id);
            if leader != 0 {
                return Ok(leader);
            }
        }
        bail!("no replica knows a leader")
    }

    /// Kills the leader, and returns the time until a write is acknowledged again.
    async fn kill_leader(&self, namespace: &str) -> Result<Duration> {
        let leader = self.leader().await?;
        let (free, mut probers) = mpsc::channel(PROBE_CONNECTIONS * self.settings.servers as usize);
        for idx in 0..PROBE_CONNECTIONS {
            for id in self.ids().filter(|id| *id != leader) {
                let prober =
                    Prober::open(Client::new(self.client_config(id))?, namespace, id, idx).await?;
                free.try_send(prober)
                    .map_err(|_| anyhow::anyhow!("the queue of probe connections is full"))?;
            }
        }
        let pid = self.process(leader).pid();
        let pid = pid.with_context(|| format!("replica {leader} is not running"))?;
        let killed_at = Instant::now();
        kill(pid, Signal::SIGKILL)?;
        let acknowledged = timeout(ROUND_TIMEOUT, probe(namespace, &free, &mut probers)).await;
        let gap = killed_at.elapsed();
        acknowledged.context("no write was acknowledged after the leader was killed")?;
        Ok(gap)
    }
}

/// Writes every ten milliseconds until a write is acknowledged.
async fn probe(namespace: &str, free: &mpsc::Sender<Prober>, probers: &mut mpsc::Receiver<Prober>) {
    let (acknowledge, mut acknowledged) = mpsc::channel::<()>(1);
    let mut ticks = interval(PROBE_PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        tokio::select! {
            _ = acknowledged.recv() => return,
            _ = ticks.tick() => {}
        }
        let Ok(mut prober) = probers.try_recv() else {
            continue;
        };
        let free = free.clone();
        let acknowledge = acknowledge.clone();
        let namespace = namespace.to_owned();
        spawn(TaskKind::Command, async move {
            if prober.write(&namespace).await.is_ok() {
                let _ = acknowledge.try_send(());
            }
            let _ = free.try_send(prober);
        });
    }
}

impl Prober {
    /// Connects, and creates the ConfigMap.
    async fn open(client: Client, namespace: &str, replica: u64, idx: usize) -> Result<Self> {
        let name = format!("probe-{replica}-{idx}");
        let mut worker = Worker::open(client).await?;
        let path = config_maps(namespace);
        let body = config_map(&name, "");
        worker.send("POST", &path, body).await?.check_created()?;
        Ok(Self { name, worker })
    }

    async fn write(&mut self, namespace: &str) -> Result<()> {
        let path = format!("{}/{}", config_maps(namespace), self.name);
        // A random value, because an update that changes nothing is not written.
        let body = config_map(&self.name, &kontiki_pki::random_hex(8));
        self.worker.send("PUT", &path, body).await?.check()
    }
}

fn config_maps(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/configmaps")
}

fn config_map(name: &str, value: &str) -> Bytes {
    json_bytes(&json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": { "name": name }, "data": { "value": value },
    }))
}
