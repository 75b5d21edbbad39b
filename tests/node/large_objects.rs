//! One team's largest valid objects, on the whole way from admission to a node, beside another
//! team.

use kontiki_tests::{Kubectl, LocalCluster, eventually};
use serde_json::{Value, json};

use crate::workload::{get, manifest, node_port, wait_ready};

const NAMESPACE: &str = "large";

fn many(n_items: u32, item: impl Fn(u32) -> Value) -> Value {
    (0..n_items).map(item).collect()
}

fn object(api_version: &str, kind: &str, name: &str, spec: &Value) -> String {
    let metadata = json!({"name": name, "namespace": NAMESPACE, "labels": {"app": "large"}});
    json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec}).to_string()
}

fn ingress(name: &str, n_paths: u32) -> String {
    let backend = json!({"service": {"name": "ports", "port": {"number": 1}}});
    let path = |idx| json!({"path": format!("/{idx}"), "pathType": "Exact", "backend": backend});
    let rule = json!({"host": "large.test", "http": {"paths": many(n_paths, path)}});
    let spec = json!({"rules": [rule]});
    object("networking.k8s.io/v1", "Ingress", name, &spec)
}

fn policy() -> String {
    let block = |idx: u32| {
        let ip = std::net::Ipv4Addr::from(0x6440_0000 + 2 * idx);
        json!({"ipBlock": {"cidr": format!("{ip}/32")}})
    };
    let ports = many(20_000, |idx| json!({"port": 2 * idx + 1}));
    let spec =
        json!({"podSelector": {}, "ingress": [{"from": many(20_000, block), "ports": ports}]});
    object("networking.k8s.io/v1", "NetworkPolicy", "partners", &spec)
}

fn service() -> String {
    let port = |idx| json!({"name": format!("p{idx}"), "port": idx + 1});
    let spec = json!({"selector": {"app": "large"}, "ports": many(5_000, port)});
    object("v1", "Service", "ports", &spec)
}

fn sample_pod(name: &str, env: &Value) -> String {
    let container = json!({"name": "web", "image": "kontiki-sample:v1", "env": env});
    let spec = json!({"containers": [container], "enableServiceLinks": false});
    object("v1", "Pod", name, &spec)
}

async fn create(kubectl: &Kubectl, object: &str) -> anyhow::Result<String> {
    kubectl.run_with(&["create", "-f", "-"], object).await
}

#[tokio::test(flavor = "multi_thread")]
async fn largest_objects_of_one_team_leave_another_team_working() {
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    let namespace = ["create", "namespace", NAMESPACE];
    kubectl.run(&namespace).await.unwrap();
    let refusal = create(&kubectl, &ingress("beyond", 10_000)).await;
    let refusal = format!("{:#}", refusal.unwrap_err());
    assert!(refusal.contains("Split it"), "{refusal}");
    // Each variable is twice as long as the one before it.
    let doubling = many(64, |idx| {
        let value = format!("x$(V{idx})$(V{idx})");
        json!({"name": format!("V{}", idx + 1), "value": value})
    });
    for object in [
        ingress("paths", 9_999),
        policy(),
        service(),
        sample_pod("selected", &json!([])),
        sample_pod("doubling", &doubling),
    ] {
        create(&kubectl, &object).await.unwrap();
    }
    let ready = ["wait", "--for=condition=Ready", "pod/selected", "--timeout=120s"];
    kubectl.run(&[&ready[..], &["-n", NAMESPACE]].concat()).await.unwrap();
    eventually("the pod with too large variables says so", || async {
        let pod = kubectl.json(&["get", "pod", "doubling", "-n", NAMESPACE]).await.ok()?;
        let reason = pod.pointer("/status/containerStatuses/0/state/waiting/reason")?;
        (reason == "CreateContainerConfigError").then_some(())
    })
    .await;

    kubectl.apply(&manifest("web", 1, 31_120)).await.unwrap();
    let route = ["create", "ingress", "web", "--rule=sample/*=web:80"];
    kubectl.run(&route).await.unwrap();
    wait_ready(&kubectl, "web", 1).await;
    for port in [31_120, cluster.settings().ingress_ports.0] {
        let address = node_port(port);
        eventually("the other team's pod answers", || get(&address)).await;
    }
}
