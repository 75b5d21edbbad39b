//! Status updates through REST, as agents of any kind make them all the time: each changes one pod's conditions.

use std::sync::Arc;

use anyhow::Result;
use futures::FutureExt as _;
use serde_json::json;

use super::create_pods::creates;
use super::load::{self, json_bytes};
use super::{Bench, CONNECTIONS, Figures, Load};

/// The measurement.
pub const BENCH: Bench = Bench {
    name: "update-status",
    default_count: 20_000,
    default_connections: CONNECTIONS,
    run: |load| load::in_namespace(load, |load| measured(load).boxed()),
};

/// Pods that take turns: more than there are connections, so that no two updates meet at one.
const PODS: usize = 2000;

async fn measured(load: &Load) -> Result<Figures> {
    load::fill(load, 0..PODS, creates(load, 0)).await?;
    let pods = load.path("pods");
    let request = move |idx: usize| {
        let status = json!({ "status": {
            "phase": "Running",
            "message": format!("update {idx}"),
            "conditions": [{ "type": "Ready", "status": "True", "reason": format!("R{idx}") }],
        }});
        let path = format!("{pods}/bench-{}/status", idx % PODS);
        ("PATCH", path, json_bytes(&status))
    };
    load::run(load, Arc::new(request)).await
}
