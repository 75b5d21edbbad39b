//! The definition of a benchmark, and the parameters of a run.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::{BoxFuture, LocalBoxFuture};
use kontiki_client::https::Client;
use kontiki_local::layout::Layout;

use crate::load::{create_namespace, delete_namespace};
use crate::progress::Progress;
use crate::replicas::Replicas;
use crate::report::Results;
use crate::simulated::{Behaviour, Fleet, Link};
use crate::usage::Processes;

/// A running benchmark.
pub type BenchFuture<'a> = BoxFuture<'a, Result<Results>>;

/// A benchmark that runs against a cluster.
pub struct Bench {
    /// Name on the command line.
    pub name: &'static str,
    /// The default of `--count`.
    pub default_count: usize,
    /// The default of `--connections`.
    pub default_connections: usize,
    /// Whether the benchmark runs in a temporary namespace.
    has_namespace: bool,
    /// How the nodes of `--nodes` behave; `None` if the benchmark uses no nodes, or starts them
    /// itself.
    nodes: Option<Behaviour>,
    starts_nodes: bool,
    measure: fn(&BenchParams) -> BenchFuture<'_>,
}

impl Bench {
    pub(crate) const fn new(
        name: &'static str,
        default_count: usize,
        measure: fn(&BenchParams) -> BenchFuture<'_>,
    ) -> Self {
        Self {
            name,
            default_count,
            default_connections: CONNECTIONS,
            has_namespace: true,
            nodes: None,
            starts_nodes: false,
            measure,
        }
    }

    pub(crate) const fn with_connections(mut self, default_connections: usize) -> Self {
        self.default_connections = default_connections;
        self
    }

    pub(crate) const fn without_namespace(mut self) -> Self {
        self.has_namespace = false;
        self
    }

    /// With `--nodes`, simulated nodes run next to the benchmark.
    pub(crate) const fn with_nodes(mut self, behaviour: Behaviour) -> Self {
        self.nodes = Some(behaviour);
        self
    }

    /// The benchmark creates and removes its own nodes and namespaces.
    pub(crate) const fn with_own_nodes(mut self) -> Self {
        self.starts_nodes = true;
        self.without_namespace()
    }

    pub fn run<'a>(&'a self, load: &'a BenchParams) -> LocalBoxFuture<'a, Result<Results>> {
        Box::pin(self.prepare_and_measure(load))
    }

    async fn prepare_and_measure(&self, load: &BenchParams) -> Result<Results> {
        ensure!(
            load.scale.nodes.is_none() || self.nodes.is_some() || self.starts_nodes,
            "the {} benchmark does not take --nodes",
            self.name
        );
        if !self.has_namespace {
            return (self.measure)(load).await;
        }
        create_namespace(load, &load.namespace).await?;
        if let Some((behaviour, n_nodes)) = self.nodes.zip(load.scale.nodes) {
            return self.run_with_nodes(load, behaviour, n_nodes).await;
        }
        let results = (self.measure)(load).await;
        if !load.keeps_objects {
            delete_namespace(load, &load.namespace).await?;
        }
        results
    }

    async fn run_with_nodes(
        &self,
        load: &BenchParams,
        behaviour: Behaviour,
        n_nodes: usize,
    ) -> Result<Results> {
        let replicas = Replicas::discover(&load.client).await?;
        let fleet = Fleet::new(load, &replicas, load.count.div_ceil(n_nodes))?;
        fleet.set_behaviour(behaviour);
        let progress = Progress::new(|| fleet.figures());
        let results = async {
            progress.phase("registering nodes", fleet.attach(0..n_nodes, Link::Shared)).await?;
            // The controllers' work for the new nodes, such as removing their taints, is no part of
            // the measurement.
            load.processes.wait_until_quiet().await;
            progress.phase("measuring", (self.measure)(load)).await
        };
        let results = results.await;
        fleet.finish(load, &progress, std::slice::from_ref(&load.namespace), results).await
    }
}

/// A benchmark that needs no cluster.
pub struct InProcess {
    /// Name on the command line.
    pub name: &'static str,
    /// The default of `--count`.
    pub default_count: usize,
    pub run: fn(&Processes, usize) -> Result<Results>,
}

/// Enough connections to saturate a server.
const CONNECTIONS: usize = 64;

/// The sizes of the benchmarks that build a cluster. Each benchmark has its own defaults.
#[derive(Debug, Default, Clone, Copy)]
pub struct Scale {
    /// Simulated nodes; at least one.
    pub nodes: Option<usize>,
    pub deployments: Option<usize>,
    pub services: Option<usize>,
    pub policies: Option<usize>,
    pub informers: Option<usize>,
    pub daemon_sets: Option<usize>,
    pub job_pods: Option<usize>,
    pub stateful_pods: Option<usize>,
    pub ingresses: Option<usize>,
    pub watches_per_node: Option<usize>,
    /// At least one.
    pub watches_per_connection: Option<usize>,
    /// The pods of one owner at the larger size of `growth`; at least one.
    pub owner_pods: Option<usize>,
    /// The pods among which `growth` starts a node's informer at the larger size; at least one.
    pub informer_pods: Option<usize>,
    /// The parallelism of the Job of `job`; at least one.
    pub parallelism: Option<usize>,
    /// Seconds of steady load; at least one.
    pub duration_s: Option<usize>,
    /// How often each measured operation is repeated; at least once.
    pub samples: Option<usize>,
}

/// The parameters of a benchmark run.
pub struct BenchParams {
    pub client: Client,
    /// Concurrent connections, with one request in flight on each.
    pub connections: usize,
    /// Total number of operations.
    pub count: usize,
    /// Operations per second; `None` for as fast as possible.
    pub rate: Option<u32>,
    pub scale: Scale,
    /// The `event-ttl` with which the cluster benchmark restarts the replicas.
    pub event_ttl: Option<Duration>,
    /// Whether the cluster benchmark skips measuring the memory per pod and per session, which
    /// involves long waits.
    pub skips_memory: bool,
    /// The operations that the growth benchmark measures. If empty, it measures all of them.
    pub operations: Vec<String>,
    pub namespace: String,
    /// Whether the clean-up is skipped.
    pub keeps_objects: bool,
    /// The processes whose CPU time and memory are measured.
    pub processes: Processes,
}

impl BenchParams {
    /// The local cluster, for a benchmark that cannot run against any other.
    pub(crate) fn local_cluster(&self, bench: &str) -> Result<&Layout> {
        self.processes.local.as_ref().with_context(|| {
            format!("the {bench} benchmark needs the --data-dir of a local cluster")
        })
    }

    /// Scales a size that suits `default_count` to the actual count, so that a small `--count` is
    /// enough to make a run small.
    pub(crate) fn in_proportion(&self, size: usize, default_count: usize) -> usize {
        size.saturating_mul(self.count).div_ceil(default_count)
    }

    /// The collection path of a core resource in the benchmark's namespace.
    pub(crate) fn path(&self, resource: &str) -> String {
        format!("/api/v1/namespaces/{}/{resource}", self.namespace)
    }
}
