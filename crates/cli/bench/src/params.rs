//! The definition of a benchmark, and the parameters of a run.

use anyhow::Result;
use futures::future::BoxFuture;
use kontiki_client::https::Client;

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
    pub run: fn(&BenchParams) -> BenchFuture<'_>,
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
pub(crate) const CONNECTIONS: usize = 64;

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

