//! Raft commit latency: one client writes small objects sequentially, so each write costs one disk
//! sync, one round trip between replicas, and the request path. The disk's own sync rate is
//! reported next to it.

use std::sync::Arc;

use anyhow::Result;
use serde_json::json;

use super::load::{self, json_bytes};
use super::operations::RequestFn;
use super::params::{Bench, BenchParams};
use super::report::Results;

pub const BENCH: Bench =
    Bench::new("raft", 2000, |load| Box::pin(run_bench(load))).with_connections(1);

async fn run_bench(load: &BenchParams) -> Result<Results> {
    load::run(load, small_writes(load)).await
}

/// Requests that create empty ConfigMaps.
pub fn small_writes(load: &BenchParams) -> Arc<RequestFn> {
    let path = load.path("configmaps");
    Arc::new(move |idx| {
        let object = json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": { "name": format!("bench-{idx}") },
        });
        ("POST", path.clone(), json_bytes(&object))
    })
}
