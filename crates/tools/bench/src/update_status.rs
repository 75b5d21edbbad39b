//! Pod status updates through REST, the most frequent write of node agents. Each changes the
//! conditions of one pod.

use std::sync::Arc;

use anyhow::Result;
use serde_json::json;

use super::create_pods::creates;
use super::load::{self, json_bytes};
use super::params::{Bench, BenchParams};
use super::report::Results;

pub const BENCH: Bench = Bench::new("update-status", 20_000, |load| Box::pin(run_bench(load)));

/// More pods than connections, so that concurrent updates never conflict.
const PODS: usize = 2000;

async fn run_bench(load: &BenchParams) -> Result<Results> {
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
