//! Pod creates through REST: what a client waits for an acknowledged, synced, replicated write.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use futures::FutureExt as _;
use serde_json::json;

use super::operations::Request;
use super::{Bench, CONNECTIONS, Load, load};

/// The measurement.
pub const BENCH: Bench = Bench {
    name: "create-pods",
    default_count: 20_000,
    default_connections: CONNECTIONS,
    run: |load| load::in_namespace(load, |load| load::run(load, creates(load, 0)).boxed()),
};

/// Creates of pods, from a number on.
pub fn creates(load: &Load, first: usize) -> Arc<Request> {
    let path = load.path("pods");
    Arc::new(move |idx| ("POST", path.clone(), pod(first + idx)))
}

/// Where the text of all pods has the number of one.
pub const NUMBER: &str = "NUMBER";

/// The text of one of many objects that differ by their number alone. The rest is written once: what the client works is
/// processor time that the servers do not get.
pub fn numbered(text: &str, idx: usize) -> Bytes {
    text.replacen(NUMBER, &idx.to_string(), 1).into()
}

/// The JSON of a pod of about 1.5 KB that no node takes: the figure is about writes, not about containers.
pub fn pod(idx: usize) -> Bytes {
    static PODS: LazyLock<String> = LazyLock::new(|| any_pod().to_string());
    numbered(&PODS, idx)
}

fn any_pod() -> serde_json::Value {
    let env: Vec<_> = (0..8)
        .map(
            |n| json!({ "name": format!("SETTING_{n}"), "value": format!("value-of-setting-{n}") }),
        )
        .collect();
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {
            "name": format!("bench-{NUMBER}"),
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
    use super::{any_pod, pod};

    #[test]
    fn pods_differ_by_their_names_alone() {
        let mut wanted = any_pod();
        wanted["metadata"]["name"] = "bench-17".into();
        let made: serde_json::Value = serde_json::from_slice(&pod(17)).unwrap();
        assert_eq!(made, wanted);
    }
}
