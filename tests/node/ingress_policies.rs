//! Tests that NetworkPolicies apply to the connections that a node's proxy makes for another
//! namespace.

use std::net::SocketAddr;

use futures::future::join_all;
use kontiki_tests::{LocalCluster, eventually};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::workload::{manifest, node_port, pods, wait_ready};

const NODE_PORT: u16 = 31097;

/// An Ingress for the host `NAME.test` and the Service `web`.
fn ingress(namespace: &str, name: &str, auth_host: Option<&str>) -> Value {
    let annotations = auth_host
        .map(|it| json!({"nginx.ingress.kubernetes.io/auth-url": format!("http://{it}/")}));
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"namespace": namespace, "name": name, "annotations": annotations},
        "spec": {"rules": [{"host": format!("{name}.test"), "http": {"paths": paths}}]}})
}

fn policy(rules: &Value) -> String {
    let policy = json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": "web"}, "spec": {"podSelector": {}, "ingress": rules}});
    policy.to_string()
}

async fn status(proxy: SocketAddr, name: &str) -> Option<u16> {
    let mut stream = TcpStream::connect(proxy).await.ok()?;
    let mut start = [0; 12];
    let request = format!("GET / HTTP/1.1\r\nHost: {name}.test\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    stream.read_exact(&mut start).await.ok()?;
    str::from_utf8(&start[9..]).ok()?.parse().ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_namespace_sends_the_proxy_past_the_policy_of_another() {
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    let node_ip = kontiki_config::primary_address();
    let proxy = SocketAddr::from((node_ip, cluster.settings().ingress_ports.0));
    kubectl.apply(&policy(&json!([]))).await.unwrap();
    kubectl.apply(&manifest("web", 1, NODE_PORT)).await.unwrap();
    wait_ready(&kubectl, "web", 1).await;
    let pod = pods(&kubectl, "web").await.remove(0);
    let pod_ip = pod["status"]["podIP"].as_str().unwrap();
    let service = kubectl.json(&["get", "service", "web"]).await.unwrap();
    let metadata = json!({"namespace": "red", "name": "web",
        "labels": {"kubernetes.io/service-name": "web"}});
    let items = [
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "red"}}),
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata,
            "spec": {"ports": [{"port": 80}]}}),
        json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata,
            "addressType": "IPv4", "ports": [{"port": 8080}],
            "endpoints": [{"addresses": [pod_ip]}]}),
        ingress("red", "slice", None),
        ingress("red", "service", Some("web.default.svc")),
        ingress("red", "pod-ip", Some(&format!("{pod_ip}:8080"))),
        ingress("red", "cluster-ip", service["spec"]["clusterIP"].as_str()),
        ingress("red", "node-port", Some(&node_port(NODE_PORT))),
        ingress("default", "own", Some("web")),
    ];
    let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
    kubectl.apply(&list.to_string()).await.unwrap();
    // This request also leaves an idle connection to the pod, which the proxy must not reuse for
    // the other namespace.
    eventually("the pod's own namespace is served", || async {
        status(proxy, "own").await.filter(|code| *code == 200)
    })
    .await;
    let names = ["slice", "service", "pod-ip", "cluster-ip", "node-port"];
    let statuses = || join_all(names.map(|name| status(proxy, name)));
    let codes = eventually("the other namespace's routes have their endpoints", || async {
        Some(statuses().await).filter(|it| !it.contains(&Some(404)) && !it.contains(&Some(503)))
    })
    .await;
    assert_eq!(codes, [504, 500, 500, 500, 500].map(Some));

    let as_pod = json!({"namespaceSelector": {},
        "podSelector": {"matchLabels": {"app.kubernetes.io/name": "kontiki-proxy"}}});
    kubectl.apply(&policy(&json!([{"from": [as_pod]}]))).await.unwrap();
    eventually("a policy that names the proxy admits it", || async {
        (statuses().await == [Some(200); 5]).then_some(())
    })
    .await;
}
