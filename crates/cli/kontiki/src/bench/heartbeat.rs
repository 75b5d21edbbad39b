//! What heartbeats cost the replicas, and whether the nodes stay ready, with those that a cluster of `kontiki up` has:
//! `kontiki agent --hollow N` makes many.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::FutureExt as _;
use tokio::time::sleep;

use super::{Bench, CONNECTIONS, Figures, Load, nodes};
use crate::config;
use crate::https::Client;
use crate::local::settings::{Settings, loopback};

/// The measurement. Its count is the seconds that it watches.
pub const BENCH: Bench = Bench {
    name: "heartbeat",
    default_count: 30,
    default_connections: CONNECTIONS,
    run: |load| measured(load).boxed(),
};

/// Time between two heartbeats of a node, for which nodes are counted here.
const PERIOD_S: f64 = 10.0;

async fn measured(load: &Load) -> Result<Figures> {
    let local =
        load.processes.local.as_ref().context(
            "heartbeat asks each replica of a cluster of `kontiki up`: name its --data-dir",
        )?;
    let settings: Settings = config::load(&local.settings())?;
    let access = crate::kubeconfig::read(&local.kubeconfig())?;
    let ports = settings.server_ports.iter();
    let replicas: Vec<Client> = ports
        .map(|(api, _)| {
            let server = format!("https://{}", loopback(*api));
            Client::new(crate::kubeconfig::Access {
                server,
                ..access.clone()
            })
        })
        .collect::<Result<_>>()?;
    let nodes = nodes::look(&load.client).await?;
    let (meter, (_, heard)) = (load.processes.meter(), counters(&replicas).await?);
    sleep(Duration::from_secs(load.count as u64)).await;
    let (n_sessions, heard_now) = counters(&replicas).await?;
    ensure!(
        heard_now > heard,
        "no node is there; run `kontiki agent --hollow N`"
    );
    let n_heartbeats = heard_now - heard;
    let figures = meter.end(n_heartbeats as usize);
    let cpu_ms = figures.sum("cpuMsPerOperation", |name| name.starts_with("server"));
    let row = vec![
        ("nodes", n_sessions as f64),
        ("perSecond", n_heartbeats as f64 / load.count as f64),
        // That one core would hear of, with all else that it did meanwhile.
        ("nodesPerCore", PERIOD_S * 1e3 / cpu_ms.max(1e-9)),
    ];
    let health = nodes::look(&load.client).await?.since(&nodes);
    Ok(figures.with("heartbeats", row).with("nodes", health.row()))
}

/// Sessions that are open and heartbeats so far, of all replicas.
async fn counters(replicas: &[Client]) -> Result<(u64, u64)> {
    let mut sums = (0, 0);
    for replica in replicas {
        let answer = replica.get("/metrics").await?;
        let text = String::from_utf8_lossy(&answer.body).into_owned();
        let value = |name: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(name));
            let value = line.and_then(|rest| rest.trim().parse::<u64>().ok());
            value.with_context(|| format!("a replica tells no {name}"))
        };
        sums.0 += value("kontiki_sessions ")?;
        sums.1 += value("kontiki_heartbeats_total ")?;
    }
    Ok(sums)
}
