//! One client that writes small objects, one after another: what is left is one sync, one round between replicas, and the
//! way there. The disk's own sync stands beside it.

use std::sync::Arc;

use futures::FutureExt as _;
use serde_json::json;

use super::load::json_bytes;
use super::operations::Request;
use super::{Bench, Load, load};

/// The measurement.
pub const BENCH: Bench = Bench {
    name: "raft",
    default_count: 2000,
    default_connections: 1,
    run: |load| load::in_namespace(load, |load| load::run(load, small_writes(load)).boxed()),
};

/// Creates of objects that hold nothing.
pub fn small_writes(load: &Load) -> Arc<Request> {
    let path = load.path("configmaps");
    Arc::new(move |idx| {
        let object = json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": { "name": format!("bench-{idx}") },
        });
        ("POST", path.clone(), json_bytes(&object))
    })
}
