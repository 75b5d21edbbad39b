//! The CPU cost of heartbeats on the replicas, and whether nodes stay ready. Uses the nodes of a
//! `kontiki up` cluster; `kontiki agent --hollow N` adds more.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use kontiki_client::https::Client;
use kontiki_local::settings::{Settings, loopback};
use tokio::time::sleep;

use super::nodes;
use super::params::{Bench, BenchParams};
use super::report::Results;

/// `--count` is the duration in seconds.
pub const BENCH: Bench =
    Bench::new("heartbeat", 30, |load| Box::pin(run_bench(load))).without_namespace();

/// The heartbeat interval that `nodesPerCore` assumes.
const PERIOD_S: f64 = 10.0;

async fn run_bench(load: &BenchParams) -> Result<Results> {
    let local = load.local_cluster("heartbeat")?;
    let settings: Settings = kontiki_config::load(&local.settings())?;
    let client_config = kontiki_client::kubeconfig::read(&local.kubeconfig())?;
    let replicas: Vec<Client> = settings
        .server_ports
        .iter()
        .map(|(api, _)| Client::new(client_config.at(&loopback(*api).to_string())))
        .collect::<Result<_>>()?;
    let nodes = nodes::sample(&load.client).await?;
    let meter = load.processes.meter();
    let (_, n_before) = counters(&replicas).await?;
    sleep(Duration::from_secs(load.count as u64)).await;
    let (n_sessions, n_after) = counters(&replicas).await?;
    ensure!(
        n_after > n_before,
        "no node sends heartbeats. Start simulated nodes with `kontiki agent --hollow N`."
    );
    let n_heartbeats = n_after - n_before;
    let results = meter.finish(n_heartbeats as usize);
    let cpu_ms = results.sum("cpuMsPerOperation", |name| name.starts_with("server"));
    let row = vec![
        ("nodes", n_sessions as f64),
        ("perSecond", n_heartbeats as f64 / load.count as f64),
        // An underestimate: the CPU time includes everything else that the replicas did.
        ("nodesPerCore", PERIOD_S * 1e3 / cpu_ms.max(1e-9)),
    ];
    let health = nodes::sample(&load.client).await?.since(&nodes);
    Ok(results.with("heartbeats", row).with("nodes", health.row()))
}

/// Open sessions and total heartbeats, summed over all replicas.
async fn counters(replicas: &[Client]) -> Result<(u64, u64)> {
    let mut sums = (0, 0);
    for replica in replicas {
        let response = replica.get("/metrics").await?;
        let text = String::from_utf8_lossy(&response.body).into_owned();
        let value = |name: &str| {
            text.lines()
                .find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok())
                .with_context(|| format!("a replica does not export the metric {name}"))
        };
        sums.0 += value("kontiki_sessions ")?;
        sums.1 += value("kontiki_heartbeats_total ")?;
    }
    Ok(sums)
}
