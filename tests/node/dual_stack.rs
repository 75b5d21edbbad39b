//! Dual-stack pods and Services on two nodes.

use std::process::Command;

use kontiki_tests::{LocalCluster, eventually};
use serde_json::Value;

use crate::busybox::{IMAGE, load_busybox, page_at, run_in};

fn manifest() -> String {
    let pod = |name: &str| {
        format!(
            "apiVersion: v1
kind: Pod
metadata: {{name: {name}, labels: {{app: {name}}}}}
spec:
  terminationGracePeriodSeconds: 0
  affinity: {{podAntiAffinity: {{requiredDuringSchedulingIgnoredDuringExecution:
    [{{topologyKey: kubernetes.io/hostname, labelSelector: {{matchLabels: {{app: web}}}}}}]}}}}
  containers:
  - name: main
    image: {IMAGE}
    command: [/bin/busybox, sh, -c, 'echo {name} > /index.html; exec /bin/busybox httpd -f -p 8080']
---
"
        )
    };
    let service = "apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ipFamilyPolicy: RequireDualStack, ports: [{port: 80, targetPort: 8080}]}
";
    [&pod("web"), &pod("client"), &pod("stranger"), service].concat()
}

const POLICY: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress:
  - from: [{podSelector: {matchLabels: {app: client}}}]
  egress:
  - to: [{podSelector: {matchLabels: {app: client}}}]
";

/// Flushes the IPv6 neighbour cache, whose entries would hide a policy that blocks neighbour
/// discovery.
fn flush_neighbours() {
    let mut flush = Command::new("ip");
    let flushed = flush.args(["-6", "neigh", "flush", "all"]).status();
    assert!(flushed.unwrap().success());
}

fn addresses(list: &Value) -> Vec<String> {
    let list = list.as_array().unwrap().iter();
    let text = |it: &Value| it.as_str().or(it["ip"].as_str()).unwrap().to_owned();
    list.map(text).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_and_services_are_reachable_over_ipv4_and_ipv6() {
    load_busybox();
    let cluster = LocalCluster::up_with(1, 2, Vec::new(), &["--ipv6"]);
    let kubectl = cluster.kubectl();
    kubectl.apply(&manifest()).await.unwrap();
    for pod in ["pod/web", "pod/client", "pod/stranger"] {
        let wait = ["wait", "--for=condition=Ready", pod, "--timeout=60s"];
        kubectl.run(&wait).await.unwrap();
    }
    let web = kubectl.json(&["get", "pod", "web"]).await.unwrap();
    let service = kubectl.json(&["get", "service", "web"]).await.unwrap();
    let pod_ips = addresses(&web["status"]["podIPs"]);
    let service_ips = addresses(&service["spec"]["clusterIPs"]);
    assert!(pod_ips[1].contains(':') && service_ips[1].contains(':'));
    for (ips, port) in [(&pod_ips, 8080), (&service_ips, 80)] {
        for ip in ips {
            eventually(&format!("the page at {ip} is served"), || async {
                let page = page_at(&kubectl, "client", ip, port).await?;
                (page == "web").then_some(())
            })
            .await;
        }
    }
    let name = "web.default.svc.cluster.local";
    let lookup = run_in(&kubectl, "client", &["nslookup", "-type=aaaa", name]).await;
    assert!(lookup.unwrap().contains(&service_ips[1]));

    kubectl.apply(POLICY).await.unwrap();
    eventually("the policy blocks other pods", || async {
        let page = page_at(&kubectl, "stranger", &service_ips[1], 80).await;
        page?.is_empty().then_some(())
    })
    .await;
    flush_neighbours();
    let seen = page_at(&kubectl, "client", &service_ips[1], 80).await;
    assert_eq!(seen.as_deref(), Some("web"));
}
