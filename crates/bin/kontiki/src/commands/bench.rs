//! `kontiki bench`: runs a benchmark of the crate `kontiki-bench` and prints its report.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::OptionFuture;
use kontiki_bench::{
    BENCHES, BenchParams, IN_PROCESS, InProcess, Processes, Report, Scale, named_process,
    operation_names, syncs_per_s,
};
use kontiki_client::https::Client;
use kontiki_client::kubeconfig::KubeconfigArgs;
use kontiki_io::format::FormatArgs;
use kontiki_local::layout::Layout;
use serde_json::json;

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The benchmark to run
    #[arg(value_parser = clap::builder::PossibleValuesParser::new(names()))]
    name: String,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    /// Number of concurrent connections. For watch, the number of watchers [default: 64; watch:
    /// 5000; overload: 200; raft and pod-start: 1]
    #[arg(long)]
    connections: Option<usize>,
    /// Total number of operations. For list, memory, rollout, cluster, election, growth and job,
    /// this is the number of pods. For idle, heartbeat and overload, it is the number of seconds.
    /// For failover and transfer, it is the number of leader changes
    #[arg(long)]
    count: Option<usize>,
    /// Operations per second. The latency of an operation counts from the time when it is due
    /// [default: unlimited; transfer: 200; overload: three times the capacity; watch: 1000 events
    /// with field selectors, 200000 deliveries without; cluster: 100 pod starts]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Run N times, and show the median and range of each result
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    repeat: u32,
    /// Namespace to use. The benchmark creates it first and deletes it afterwards
    #[arg(long, default_value = "kontiki-bench")]
    namespace: String,
    /// Skip the clean-up: leave the namespaces and simulated nodes in the cluster
    #[arg(long, conflicts_with = "repeat")]
    keep: bool,
    /// For the benchmark `cluster`: first restart the replicas with this event-ttl, such as 2m. The
    /// set-up then waits until the Events that it has caused have expired
    #[arg(long, value_name = "DURATION", value_parser = kontiki_config::parse_duration)]
    event_ttl: Option<Duration>,
    /// For the benchmark `cluster`: do not measure the memory per pod and per session. This
    /// shortens the set-up by several minutes
    #[arg(long)]
    skip_memory: bool,
    /// For the benchmark `growth`: measure only these operations, separated by commas [default:
    /// all]
    #[arg(
        long,
        value_name = "NAMES",
        value_delimiter = ',',
        value_parser = clap::builder::PossibleValuesParser::new(operation_names())
    )]
    operations: Vec<String>,
    /// A directory on the servers' disk, whose sync rate is added to the report [default:
    /// --data-dir, if given]
    #[arg(long)]
    disk: Option<PathBuf>,
    /// Directory of a local cluster on this machine. The processes of that cluster are measured
    /// too, and the benchmarks `failover` and `cluster` kill its leader
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Also measure the CPU time and memory of this process; repeatable
    #[arg(long = "pid", value_name = "NAME=PID", value_parser = named_process)]
    named: Vec<(String, i32)>,
    #[command(flatten)]
    format: FormatArgs,
    #[command(flatten)]
    scale: ScaleArgs,
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Sizes")]
struct ScaleArgs {
    /// Simulated nodes [default: cluster: 5000; election: one per 100 pods; growth and job: one
    /// per 30 pods; running, rollout and memory: none]
    #[arg(long, value_name = "N")]
    nodes: Option<NonZeroUsize>,
    /// Deployments that own the pods, for cluster and growth [default: one per 15 pods]
    #[arg(long, value_name = "N")]
    deployments: Option<NonZeroUsize>,
    /// Services [default: cluster: 10000; growth: one per Deployment]
    #[arg(long, value_name = "N")]
    services: Option<usize>,
    /// NetworkPolicies [default: cluster: 500; growth: 100]
    #[arg(long, value_name = "N")]
    policies: Option<usize>,
    /// Protobuf informers of all pods, for cluster [default: 10]
    #[arg(long, value_name = "N")]
    informers: Option<usize>,
    /// DaemonSets, for cluster [default: 3]
    #[arg(long, value_name = "N")]
    daemon_sets: Option<usize>,
    /// Pods of a Job that finish during the rollouts, for cluster [default: 10000, in proportion to
    /// --count]
    #[arg(long, value_name = "N")]
    job_pods: Option<usize>,
    /// Pods of a StatefulSet, for cluster [default: 5000, in proportion to --count]
    #[arg(long, value_name = "N")]
    stateful_pods: Option<usize>,
    /// Ingresses, each with its own certificate, for cluster [default: one per 5 Services]
    #[arg(long, value_name = "N")]
    ingresses: Option<usize>,
    /// Watches of the add-ons on each node, for cluster [default: 6]
    #[arg(long, value_name = "N")]
    watches_per_node: Option<usize>,
    /// How many of these watches share an HTTP/2 connection [default: 60]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=250))]
    watches_per_connection: Option<u8>,
    /// Pods of the large owner in growth. The small owner has a twentieth of them [default: 20000,
    /// in proportion to --count]
    #[arg(long, value_name = "N")]
    owner_pods: Option<NonZeroUsize>,
    /// Pods of the large cluster in which growth starts a node's informer. The small cluster has a
    /// hundredth of them [default: 200000, in proportion to --count]
    #[arg(long, value_name = "N")]
    informer_pods: Option<NonZeroUsize>,
    /// Pods that may run at the same time, for job [default: all]
    #[arg(long, value_name = "N")]
    parallelism: Option<NonZeroUsize>,
    /// Duration of the steady rollouts of cluster [default: 600]
    #[arg(long, value_name = "SECONDS")]
    duration: Option<NonZeroUsize>,
    /// Repetitions of each measured operation [default: election: 3; growth: 200]
    #[arg(long, value_name = "N")]
    samples: Option<NonZeroUsize>,
}

impl From<ScaleArgs> for Scale {
    fn from(args: ScaleArgs) -> Self {
        Self {
            nodes: args.nodes.map(NonZeroUsize::get),
            deployments: args.deployments.map(NonZeroUsize::get),
            services: args.services,
            policies: args.policies,
            informers: args.informers,
            daemon_sets: args.daemon_sets,
            job_pods: args.job_pods,
            stateful_pods: args.stateful_pods,
            ingresses: args.ingresses,
            watches_per_node: args.watches_per_node,
            watches_per_connection: args.watches_per_connection.map(usize::from),
            owner_pods: args.owner_pods.map(NonZeroUsize::get),
            informer_pods: args.informer_pods.map(NonZeroUsize::get),
            parallelism: args.parallelism.map(NonZeroUsize::get),
            duration_s: args.duration.map(NonZeroUsize::get),
            samples: args.samples.map(NonZeroUsize::get),
        }
    }
}

fn names() -> impl Iterator<Item = &'static str> {
    let in_process = IN_PROCESS.iter().map(|bench| bench.name);
    BENCHES.iter().map(|bench| bench.name).chain(in_process)
}

pub fn run(args: Args) -> Result<()> {
    let runtime = kontiki_bench::runtime(&args.name)?;
    runtime.block_on(measure_and_print(args))
}

async fn measure_and_print(args: Args) -> Result<()> {
    let format = args.format;
    let report = match IN_PROCESS.iter().find(|bench| bench.name == args.name) {
        Some(bench) => in_process(bench, &args)?,
        None => against_cluster(args).await?,
    };
    if format.is_document() {
        return format.print(&report.to_json());
    }
    report.print();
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

async fn against_cluster(args: Args) -> Result<Report> {
    let bench =
        BENCHES.iter().find(|bench| bench.name == args.name).context("unknown benchmark")?;
    let local = args.data_dir.as_deref().map(Layout::new);
    let kubeconfig = args.kubeconfig.or_file(local.as_ref().map(Layout::kubeconfig));
    kontiki_client::safeguards::name_cluster(&kubeconfig);
    let load = BenchParams {
        client: Client::new(kubeconfig.load().await?)?,
        connections: args.connections.unwrap_or(bench.default_connections).max(1),
        count: args.count.unwrap_or(bench.default_count).max(1),
        rate: args.rate,
        scale: args.scale.into(),
        event_ttl: args.event_ttl,
        skips_memory: args.skip_memory,
        operations: args.operations,
        namespace: args.namespace,
        keeps_objects: args.keep,
        processes: Processes { local, named: args.named },
    };
    let disk = args.disk.or(args.data_dir);
    let version = load.client.get("/version").await?.json()?;
    let settings = json!({
        "server": load.client.config().server,
        "version": version["gitVersion"],
        "connections": load.connections,
        "count": load.count,
        "rate": load.rate,
        "nodes": load.scale.nodes,
        "eventTtlSeconds": load.event_ttl.as_ref().map(Duration::as_secs),
    });
    let mut runs = Vec::new();
    for _ in 0..args.repeat {
        let syncs = OptionFuture::from(disk.as_deref().map(syncs_per_s)).await.transpose()?;
        let mut results = bench.run(&load).await?;
        if let Some(syncs) = syncs {
            results = results.with("disk", vec![("syncsPerSecond", syncs)]);
        }
        runs.push(results);
    }
    Ok(Report { bench: bench.name, settings, runs })
}
