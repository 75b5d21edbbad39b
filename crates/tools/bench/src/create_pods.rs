//! Pod creation through REST: the latency of an acknowledged, synced and replicated write.

use std::sync::{Arc, LazyLock};

use anyhow::Result;
use bytes::Bytes;
use serde_json::json;

use super::load;
use super::operations::RequestFn;
use super::params::{Bench, BenchParams};
use super::report::Results;

pub const BENCH: Bench = Bench::new("create-pods", 20_000, |load| Box::pin(run_bench(load)));

async fn run_bench(load: &BenchParams) -> Result<Results> {
    load::run(load, creates(load, 0)).await
}

/// Requests that create pods, numbered from `first`.
pub fn creates(load: &BenchParams, first: usize) -> Arc<RequestFn> {
    let path = load.path("pods");
    Arc::new(move |idx| ("POST", path.clone(), pod(first + idx)))
}

/// The placeholder in a template that `numbered` replaces.
pub const INDEX_PLACEHOLDER: &str = "NUMBER";

/// Instantiates a serialized template. Objects are not serialized one by one, because the client
/// competes with the servers for CPU time.
pub fn numbered(text: &str, idx: usize) -> Bytes {
    text.replacen(INDEX_PLACEHOLDER, &idx.to_string(), 1).into()
}

/// The JSON of a pod of about 1.5 KB. It is never scheduled, so that only the write is measured.
pub fn pod(idx: usize) -> Bytes {
    static PODS: LazyLock<String> = LazyLock::new(|| pod_template().to_string());
    numbered(&PODS, idx)
}

fn pod_template() -> serde_json::Value {
    let setting =
        |n| json!({ "name": format!("SETTING_{n}"), "value": format!("value-of-setting-{n}") });
    let env: Vec<_> = (0..8).map(setting).collect();
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": format!("bench-{INDEX_PLACEHOLDER}"),
            "labels": { "app": "bench", "app.kubernetes.io/managed-by": "kontiki-bench" },
            "annotations": { "kontiki.io/purpose": "x".repeat(200) },
        },
        "spec": {
            "schedulerName": "none",
            "containers": [{
                "name": "main",
                "image": "registry.example/bench/application:1.0.0",
                "env": env,
                "ports": [{ "containerPort": 8080, "name": "http" }],
                "resources": { "requests": { "cpu": "100m", "memory": "64Mi" } },
                "readinessProbe": { "httpGet": { "path": "/healthz", "port": "http" } },
            }],
        },
    })
}

#[cfg(test)]
mod tests {
    use super::{pod, pod_template};

    #[test]
    fn pods_differ_only_in_name() {
        let mut expected = pod_template();
        expected["metadata"]["name"] = "bench-17".into();
        let actual: serde_json::Value = serde_json::from_slice(&pod(17)).unwrap();
        assert_eq!(actual, expected);
    }
}
