//! `kontiki bench`: runs measurements. Each one is a file in `bench/`.

use std::path::PathBuf;

use anyhow::{Context, Result};
use futures::future::OptionFuture;
use serde_json::json;

use crate::bench::{
    BENCHES, IN_PROCESS, InProcess, Load, Processes, Report, named_process, syncs_per_s,
};
use crate::https::Client;
use crate::kubeconfig::Which;
use crate::local::layout::Layout;
use crate::output;

/// Measure a cluster; works against any Kubernetes API server.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// What to measure
    #[arg(value_parser = clap::builder::PossibleValuesParser::new(names()))]
    name: String,
    #[command(flatten)]
    which: Which,
    /// Connections; watchers of watch [default: 64; watch: 5000; overload: 200; raft and pod-start: 1]
    #[arg(long)]
    connections: Option<usize>,
    /// Operations in all; pods of list, memory and rollout; seconds of idle, heartbeat and overload; kills of failover; changes
    /// of leadership of transfer
    #[arg(long)]
    count: Option<usize>,
    /// Operations a second, each sent at its moment and timed from it [default: as many as possible; transfer: 200; overload:
    /// three times what the cluster takes; watch: 1000 events where each watcher sees its own, 200000 deliveries where it sees all]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Measure so many times, and show the median and the range of each figure
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    repeat: u32,
    /// Namespace to work in: made for it, and removed at the end
    #[arg(long, default_value = "kontiki-bench")]
    namespace: String,
    /// A folder on the servers' disk, whose sync rate is printed beside the result [default: --data-dir, if given]
    #[arg(long)]
    disk: Option<PathBuf>,
    /// A cluster of `kontiki up` on this machine: its processes are accounted for too, and failover kills its leaders
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// A process whose processor time and memory are measured too, such as a peer's server; may be given several times
    #[arg(long = "pid", value_name = "NAME=PID", value_parser = named_process)]
    named: Vec<(String, i32)>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

fn names() -> impl Iterator<Item = &'static str> {
    let in_process = IN_PROCESS.iter().map(|bench| bench.name);
    BENCHES.iter().map(|bench| bench.name).chain(in_process)
}

/// Runs one measurement and prints its figures.
pub async fn run(args: Args) -> Result<()> {
    let as_json = args.json;
    let report = match IN_PROCESS.iter().find(|bench| bench.name == args.name) {
        Some(bench) => in_process(bench, &args)?,
        None => of_cluster(args).await?,
    };
    if as_json {
        output::json(&report.to_json())
    } else {
        report.print()
    }
    Ok(())
}

fn in_process(bench: &InProcess, args: &Args) -> Result<Report> {
    let count = args.count.unwrap_or(bench.default_count).max(1);
    let run = |_| (bench.run)(&Processes::default(), count);
    Ok(Report {
        bench: bench.name,
        settings: json!({ "version": env!("CARGO_PKG_VERSION"), "count": count }),
        runs: (0..args.repeat).map(run).collect::<Result<_>>()?,
    })
}

async fn of_cluster(args: Args) -> Result<Report> {
    let bench = BENCHES.iter().find(|bench| bench.name == args.name);
    let bench = bench.context("no such bench")?;
    let local = args.data_dir.as_deref().map(Layout::new);
    let which = args.which.or_local(args.data_dir.as_deref());
    let load = Load {
        client: Client::new(which.access()?)?,
        connections: args.connections.unwrap_or(bench.default_connections).max(1),
        count: args.count.unwrap_or(bench.default_count).max(1),
        rate: args.rate,
        namespace: args.namespace,
        processes: Processes {
            local,
            named: args.named,
        },
    };
    let disk = args.disk.or(args.data_dir);
    let version = load.client.get("/version").await?.json()?;
    let settings = json!({
        "server": load.client.access().server,
        "version": version["gitVersion"],
        "connections": load.connections,
        "count": load.count,
        "rate": load.rate,
    });
    let mut runs = Vec::new();
    for _ in 0..args.repeat {
        let syncs = OptionFuture::from(disk.as_deref().map(syncs_per_s));
        let syncs = syncs.await.transpose()?;
        let mut figures = (bench.run)(&load).await?;
        if let Some(syncs) = syncs {
            figures = figures.with("disk", vec![("syncsPerSecond", syncs)]);
        }
        runs.push(figures);
    }
    Ok(Report {
        bench: bench.name,
        settings,
        runs,
    })
}
