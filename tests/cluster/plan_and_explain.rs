//! `explain`, `plan` and `apply --check` on a real control plane. The nodes have no agents, and the
//! pods name a scheduler that does not exist, so nothing changes by itself.

use std::path::PathBuf;

use kontiki_tests::{Kubectl, LocalCluster, eventually};
use serde_json::{Value, json};

/// Creates a node with 1 CPU and a node with 8.
async fn create_nodes(kubectl: &Kubectl) {
    for (name, cpu) in [("small", "1"), ("large", "8")] {
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}});
        kubectl.apply(&node.to_string()).await.unwrap();
        let status = json!({"status": {"allocatable": {"cpu": cpu, "memory": "8Gi", "pods": "9"}}});
        let patch = ["patch", "node", name, "--subresource=status", "-p", &status.to_string()];
        kubectl.run(&patch).await.unwrap();
    }
}

fn write_manifest(cluster: &LocalCluster, object: &Value) -> PathBuf {
    let path = cluster.scratch().join("app.json");
    std::fs::write(&path, object.to_string()).unwrap();
    path
}

fn deployment(replicas: u32, cpu: &str) -> Value {
    let resources = json!({"requests": {"cpu": cpu}});
    let containers = json!([{"name": "c", "image": "i", "resources": resources}]);
    json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": {
        "replicas": replicas, "selector": {"matchLabels": {"app": "web"}},
        "template": {"metadata": {"labels": {"app": "web"}},
            "spec": {"schedulerName": "nobody", "tolerations": [{"operator": "Exists"}],
                "containers": containers}},
    }})
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_predicts_changes_and_placement() {
    let cluster = LocalCluster::up(1, 0);
    let kubectl = cluster.kubectl();
    create_nodes(&kubectl).await;

    let path = write_manifest(&cluster, &deployment(2, "3"));
    let path = path.to_str().unwrap();
    let plan = || {
        let output = cluster.kontiki(&["plan", "-f", path, "--json"]);
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        let plan: Value = serde_json::from_slice(&output.stdout).expect(&error);
        (output.status.code(), plan)
    };
    let (code, first) = plan();
    assert_eq!(code, Some(1), "{first:#}");
    assert_eq!(first["changes"][0]["action"], "create");
    assert_eq!(first["pods"][0]["nodes"], json!({"large": 2}), "{first:#}");

    let index = first["index"].as_str().unwrap();
    let apply = |index: &str| cluster.kontiki(&["apply", "-f", path, "--check", index]);
    let applied = apply(index);
    assert!(applied.status.success(), "{applied:?}");
    let again = apply(index);
    assert!(!again.status.success(), "--check must reject a stale index");
    let (code, second) = plan();
    assert_eq!((code, &second["changes"][0]["action"]), (Some(0), &json!("none")), "{second:#}");

    write_manifest(&cluster, &deployment(3, "3"));
    let (_, third) = plan();
    let difference = json!([{"path": "spec.replicas", "old": 2, "new": 3}]);
    assert_eq!(third["changes"][0]["differences"], difference);

    eventually("the deployment is explained by its pods", || async {
        let output = cluster.run_ok(&["explain", "deployment/web"]);
        (output.contains("0 of 2 pods ready") && output.contains("nobody")).then_some(())
    })
    .await;

    // In a new namespace, the server cannot apply the default class, the LimitRange or the quota.
    let in_shop = |kind: &str, spec: Value| json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "data", "namespace": "shop"}, "spec": spec});
    let mut store = deployment(2, "0");
    store["metadata"]["namespace"] = json!("shop");
    let spec = &mut store["spec"]["template"]["spec"];
    spec["containers"][0]["resources"] = json!({});
    spec["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    let default = json!({"storageclass.kubernetes.io/is-default-class": "true"});
    let items = [
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}),
        json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "a.io/b",
            "metadata": {"name": "a", "annotations": default}}),
        in_shop(
            "LimitRange",
            json!({"limits": [{"type": "Container", "defaultRequest": {"cpu": "2"}}]}),
        ),
        in_shop("ResourceQuota", json!({"hard": {"pods": "1"}})),
        in_shop(
            "PersistentVolumeClaim",
            json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}),
        ),
        store,
    ];
    write_manifest(&cluster, &json!({"apiVersion": "v1", "kind": "List", "items": items}));
    let (_, shop) = plan();
    assert_eq!(shop["pods"][0]["nodes"], json!({"large": 1}), "{shop:#}");
    assert!(shop["quota"][0].as_str().unwrap().starts_with("1 of 2 pods"), "{shop:#}");

    let output = cluster.kontiki(&["plan", "-f", "/nonexistent"]);
    assert_eq!(output.status.code(), Some(255));
}

#[tokio::test(flavor = "multi_thread")]
async fn explain_reports_why_each_node_rejects_a_pending_pod() {
    let cluster = LocalCluster::up(1, 0);
    let kubectl = cluster.kubectl();
    create_nodes(&kubectl).await;
    let mut pod = deployment(1, "3")["spec"]["template"].clone();
    pod["apiVersion"] = json!("v1");
    pod["kind"] = json!("Pod");
    pod["metadata"]["name"] = json!("big");
    kubectl.apply(&pod.to_string()).await.unwrap();
    let output = cluster.kontiki(&["explain", "pod", "big", "--json"]);
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    let output: Value = serde_json::from_slice(&output.stdout).expect(&error);
    let node = |name: &str| {
        let create_nodes = output["nodes"].as_array().unwrap();
        create_nodes.iter().find(|node| node["node"] == name).unwrap().clone()
    };
    assert_eq!(node("large")["fits"], true, "{output:#}");
    let rejection = &node("small")["refusals"][0];
    assert_eq!(rejection["reasons"], json!(["Insufficient cpu"]), "{output:#}");
    assert_eq!(rejection["remedy"], "3000m cpu free, has 1000m");
    let plain = cluster.run_ok(&["explain", "pod", "big"]);
    assert!(plain.contains("3000m cpu free") && !plain.contains("SCORE"), "{plain}");
    let scored = cluster.run_ok(&["explain", "pod", "big", "--scores"]);
    assert!(scored.contains("SCORE") && scored.contains("large"), "{scored}");
    let output = cluster.kontiki(&["explain", "pod", "nobody"]);
    assert!(String::from_utf8_lossy(&output.stderr).contains("there is no pod nobody"));
}
