//! Raft commit latency: one client writes small objects sequentially, so each write costs one disk sync, one round trip between
//! replicas, and the request path. The disk's own sync rate is reported next to it.

use std::sync::Arc;

use futures::FutureExt as _;
use serde_json::json;

use super::load;
use super::load::json_bytes;
use super::operations::RequestFn;
use super::params::{Bench, BenchParams};

pub const BENCH: Bench = Bench {
    name: "raft",
    default_count: 2000,
    default_connections: 1,
    run: |load| load::in_namespace(load, |load| load::run(load, small_writes(load)).boxed()),
};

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
