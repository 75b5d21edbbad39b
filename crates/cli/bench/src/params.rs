//! The definition of a benchmark, and the parameters of a run.

use anyhow::Result;
use futures::future::BoxFuture;
use kontiki_client::https::Client;

use crate::load::{create_namespace, delete_namespace};
use crate::report::Results;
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
    /// Whether it runs in a temporary namespace.
    has_namespace: bool,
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

    pub async fn run(&self, load: &BenchParams) -> Result<Results> {
        if !self.has_namespace {
            return (self.measure)(load).await;
        }
        create_namespace(load).await?;
        let results = (self.measure)(load).await;
        delete_namespace(load).await?;
        results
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

/// The parameters of a benchmark run.
pub struct BenchParams {
    pub client: Client,
    /// Concurrent connections, with one request in flight on each.
    pub connections: usize,
    /// Total number of operations.
    pub count: usize,
    /// Operations per second; `None` for as fast as possible.
    pub rate: Option<u32>,
    pub namespace: String,
    /// The processes whose CPU time and memory are measured.
    pub processes: Processes,
}

impl BenchParams {
    /// The collection path of a core resource in the benchmark's namespace.
    pub(crate) fn path(&self, resource: &str) -> String {
        format!("/api/v1/namespaces/{}/{resource}", self.namespace)
    }
}
