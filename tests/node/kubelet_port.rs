//! The kubelet port as monitoring tools use it, and the settings with which a node registers.

use std::process::Command;

use kontiki_pki::{Authority, CertKeyPair, Subject};
use kontiki_tests::{Kubectl, LocalCluster, eventually};
use serde_json::{Value, json};

use crate::workload::{get, manifest, wait_ready};

const SCRAPER: &str = "
apiVersion: v1
kind: ServiceAccount
metadata: {name: scraper}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: scraper}
rules: [{apiGroups: [''], resources: [nodes/metrics], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: scraper}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: scraper}
subjects: [{kind: ServiceAccount, name: scraper, namespace: default}]
";

/// The metrics of `/metrics` that kube-prometheus-stack reads, with the range of their sums.
const AGENT_METRICS: &[(&str, f64, f64)] = &[
    ("go_goroutines", 1.0, 1e4),
    ("kubelet_certificate_manager_client_expiration_renew_errors", 0.0, 10.0),
    ("kubelet_certificate_manager_client_ttl_seconds", 1e6, 1e8),
    ("kubelet_certificate_manager_server_ttl_seconds", 1e6, 1e8),
    ("kubelet_cgroup_manager_duration_seconds_count", 1.0, 1e4),
    ("kubelet_evictions", 0.0, 0.0),
    ("kubelet_node_config_error", 0.0, 0.0),
    ("kubelet_node_name", 1.0, 1.0),
    ("kubelet_pleg_relist_duration_seconds_count", 1.0, 1e3),
    ("kubelet_pleg_relist_interval_seconds_count", 0.0, 1e3),
    ("kubelet_pod_start_duration_seconds_count", 1.0, 1.0),
    ("kubelet_pod_worker_duration_seconds_count", 1.0, 1e4),
    ("kubelet_running_containers", 1.0, 1.0),
    ("kubelet_running_pods", 1.0, 1.0),
    ("kubelet_runtime_operations_duration_seconds_count", 3.0, 1e6),
    ("kubelet_runtime_operations_errors_total", 0.0, 1e3),
    ("kubelet_runtime_operations_total", 3.0, 1e6),
    ("kubelet_server_expiration_renew_errors", 0.0, 0.0),
    ("kubernetes_build_info", 1.0, 1.0),
    ("process_cpu_seconds_total", 0.01, 1e4),
    ("process_resident_memory_bytes", 1e6, 1e10),
    ("rest_client_request_duration_seconds_count", 2.0, 1e4),
    ("rest_client_requests_total", 2.0, 1e4),
    ("storage_operation_duration_seconds_count", 1.0, 100.0),
    ("storage_operation_errors_total", 0.0, 100.0),
    // The token's volume, both desired and mounted.
    ("volume_manager_total_volumes", 2.0, 2.0),
];

/// The same for `/metrics/cadvisor`.
const CONTAINER_METRICS: &[(&str, f64, f64)] = &[
    ("container_cpu_usage_seconds_total", 1e-6, 1e3),
    ("container_memory_cache", 0.0, 1e9),
    ("container_memory_rss", 0.0, 1e9),
    ("container_memory_swap", 0.0, 1e9),
    ("container_memory_working_set_bytes", 1e3, 1e9),
    ("container_network_receive_bytes_total", 100.0, 1e9),
    ("container_network_receive_packets_dropped_total", 0.0, 1e3),
    ("container_network_receive_packets_total", 1.0, 1e6),
    ("container_network_transmit_bytes_total", 100.0, 1e9),
    ("container_network_transmit_packets_dropped_total", 0.0, 1e3),
    ("container_network_transmit_packets_total", 1.0, 1e6),
];

fn node_address(node: &Value, kind: &str) -> Option<String> {
    let mut addresses = node["status"]["addresses"].as_array()?.iter();
    Some(addresses.find(|it| it["type"] == kind)?["address"].as_str()?.to_owned())
}

/// The address and the port that a Node names.
async fn endpoint(kubectl: &Kubectl, name: &str) -> String {
    eventually("the Node names its kubelet port", || async {
        let node = kubectl.api_get(&format!("/api/v1/nodes/{name}")).await.ok()?;
        let port = node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_u64();
        Some(format!("{}:{}", node_address(&node, "InternalIP")?, port.filter(|it| *it != 0)?))
    })
    .await
}

/// The status code and the body of a response. The code is 0 if there is no response.
fn request(endpoint: &str, path: &str, args: &[&str]) -> (u16, String) {
    let output = Command::new("curl")
        .args(["-sk", "--noproxy", "*", "-m", "30", "-w", "\n%{http_code}"])
        .args(args)
        .arg(format!("https://{endpoint}{path}"))
        .output()
        .unwrap();
    let output = String::from_utf8(output.stdout).unwrap();
    let (body, code) = output.rsplit_once('\n').unwrap();
    (code.parse().unwrap(), body.to_owned())
}

/// The labels and values of a metric's samples.
fn samples<'a>(text: &'a str, name: &str) -> Vec<(&'a str, f64)> {
    let sample = |line: &'a str| {
        let rest = line.strip_prefix(name).filter(|rest| rest.starts_with(['{', ' ']))?;
        let (labels, rest) = rest.split_once("} ").unwrap_or(("", rest));
        Some((labels, rest.split_whitespace().next()?.parse::<f64>().ok()?))
    };
    text.lines().filter_map(sample).collect()
}

fn assert_plausible(text: &str, metrics: &[(&str, f64, f64)]) {
    for &(name, least, most) in metrics {
        let found = samples(text, name);
        let sum: f64 = found.iter().map(|(_, value)| value).sum();
        assert!(!found.is_empty() && (least..=most).contains(&sum), "{name} is {sum} in {text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn kubelet_port_serves_metrics_to_authorized_clients_only() {
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    kubectl.apply(SCRAPER).await.unwrap();
    kubectl.apply(&manifest("web", 1, 31961)).await.unwrap();
    wait_ready(&kubectl, "web", 1).await;
    let endpoint = endpoint(&kubectl, "node-1").await;
    let token = kubectl.run(&["create", "token", "scraper"]).await.unwrap();
    let header = format!("Authorization: Bearer {}", token.trim());
    let scrape = |path: &str| request(&endpoint, path, &["-H", &header]);

    assert_eq!(request(&endpoint, "/metrics/cadvisor", &[]).0, 401);
    assert_eq!(request(&endpoint, "/metrics", &["-H", "Authorization: Bearer wrong"]).0, 401);
    for path in ["/pods", "/stats/summary", "/configz", "/healthz", "/containerLogs/a/b/c"] {
        assert_eq!(scrape(path).0, 403, "{path}");
    }

    assert_plausible(&scrape("/metrics").1, AGENT_METRICS);
    let (_, cadvisor) = scrape("/metrics/cadvisor");
    assert_plausible(&cadvisor, CONTAINER_METRICS);
    for (name, _, _) in CONTAINER_METRICS {
        let (labels, _) = samples(&cadvisor, name)[0];
        for label in ["pod=\"web-", "namespace=\"default\"", "id=\"/", "/kubepods", "image=\""] {
            assert!(labels.contains(label), "{name}{labels} lacks {label}");
        }
    }
    // Whether these have samples depends on the machine's disks and on its kernel's I/O controller.
    for name in ["reads", "reads_bytes", "writes", "writes_bytes"] {
        assert!(
            cadvisor.contains(&format!("# TYPE container_fs_{name}_total counter\n")),
            "{name}"
        );
    }
    assert_plausible(&scrape("/metrics/probes").1, &[("prober_probe_total", 1.0, 1e4)]);
    assert_plausible(&scrape("/metrics/slis").1, &[("kubernetes_healthcheck", 1.0, 1.0)]);
    assert_plausible(&scrape("/metrics/resource").1, &[("pod_memory_working_set_bytes", 1e3, 1e9)]);

    let proxied = kubectl.api_get("/api/v1/nodes/node-1/proxy/configz").await.unwrap();
    assert!(endpoint.ends_with(&format!(":{}", proxied["kubeletconfig"]["port"])), "{proxied}");
    assert_eq!(proxied["kubeletconfig"]["imageMaximumGCAge"], "0s");
    check_client_certificate(&cluster, &endpoint);
}

/// An administrator's certificate gives access to pods and logs, until it is revoked.
fn check_client_certificate(cluster: &LocalCluster, endpoint: &str) {
    let authority = CertKeyPair::load(&cluster.layout.pki(), "api-ca").unwrap().unwrap();
    let subject = Subject { name: "jane".into(), ..Subject::admin() };
    let pair = Authority::from_pair(authority).unwrap().issue(&subject).unwrap();
    let dir = cluster.scratch().join("jane");
    pair.save(&dir, "jane").unwrap();
    let [cert, key] = ["jane.crt", "jane.key"].map(|name| dir.join(name).display().to_string());
    let read = |path: &str| request(endpoint, path, &["--cert", &cert, "--key", &key]);

    let pods: Value = serde_json::from_str(&read("/pods").1).unwrap();
    let pod = pods["items"][0]["metadata"]["name"].as_str().unwrap();
    assert_eq!(read(&format!("/containerLogs/default/{pod}/web?tailLines=1")).0, 200);
    assert!(read("/stats/summary").1.contains(pod));
    let (code, message) = read(&format!("/exec/default/{pod}/web"));
    assert!(code == 404 && message.contains("Use the Kubernetes API"), "{code} {message}");

    cluster.run_ok(&["certificates", "revoke", "user", "jane"]);
    // The node has not cached a decision for this path.
    assert_eq!(read("/healthz").0, 401);
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_of_one_machine_keep_their_own_kubelet_ports() {
    let cluster = LocalCluster::up(1, 2);
    let kubectl = cluster.kubectl();
    let first = endpoint(&kubectl, "node-1").await;
    let second = endpoint(&kubectl, "node-2").await;
    assert_ne!(first, second);
    let code = |endpoint: &str| request(endpoint, "/healthz", &[]).0;

    cluster.reconfigure_node("node-1", |config| config.kubelet_port = Some(0)).await;
    eventually("the Node names no port", || async {
        let node = kubectl.api_get("/api/v1/nodes/node-1").await.ok()?;
        let port = node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_u64();
        (port.unwrap_or(0) == 0).then_some(())
    })
    .await;
    cluster.reconfigure_node("node-2", |_| {}).await;
    eventually("the second node serves its old port", || async {
        (code(&second) == 401).then_some(())
    })
    .await;
    assert_eq!(code(&first), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_registers_with_taints_roles_and_an_external_address() {
    const EXTERNAL: &str = "203.0.113.7";
    const NODE: &str = "/api/v1/nodes/node-1";
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    cluster
        .reconfigure_node("node-1", |config| {
            config.taints = vec!["dedicated=db:NoSchedule".into()];
            config.roles = vec!["db".into()];
            config.node_external_addresses = vec![EXTERNAL.parse().unwrap()];
        })
        .await;
    let registered = async |external: &str| {
        eventually("the Node has the external address", || async {
            let node = kubectl.api_get(NODE).await.ok()?;
            (node_address(&node, "ExternalIP")? == external).then_some(node)
        })
        .await
    };
    let has_taint_and_role = |node: &Value| {
        let taint = json!({"key": "dedicated", "value": "db", "effect": "NoSchedule"});
        let has_taint = node["spec"]["taints"].as_array().is_some_and(|all| all.contains(&taint));
        (has_taint, node["metadata"]["labels"]["node-role.kubernetes.io/db"] == "")
    };
    let node = registered(EXTERNAL).await;
    assert_eq!(has_taint_and_role(&node), (false, false), "the Node existed before");

    // NAT would deliver the packets for the external address to the internal one.
    let balancer = manifest("web", 1, 31962)
        .replace("type: NodePort", "type: LoadBalancer")
        .replace("port: 80,", "port: 18962,");
    kubectl.apply(&balancer).await.unwrap();
    let internal = format!("{}:18962", node_address(&node, "InternalIP").unwrap());
    eventually("the Service has the external address and answers at the internal one", || async {
        let service = kubectl.api_get("/api/v1/namespaces/default/services/web").await.ok()?;
        (service["status"]["loadBalancer"]["ingress"][0]["ip"] == EXTERNAL).then_some(())?;
        get(&internal).await
    })
    .await;

    cluster.process("node-1").stop().await.unwrap();
    kubectl.run(&["delete", "node", "node-1"]).await.unwrap();
    cluster.start_node("node-1");
    assert_eq!(has_taint_and_role(&registered(EXTERNAL).await), (true, true));

    kubectl.run(&["taint", "node", "node-1", "dedicated-"]).await.unwrap();
    kubectl.run(&["label", "node", "node-1", "node-role.kubernetes.io/db-"]).await.unwrap();
    let other = "203.0.113.8";
    let addresses = vec![other.parse().unwrap()];
    cluster.reconfigure_node("node-1", |config| config.node_external_addresses = addresses).await;
    assert_eq!(has_taint_and_role(&registered(other).await), (false, false));
}
