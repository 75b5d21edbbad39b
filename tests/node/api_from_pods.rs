//! A pod reaches the API through the `kubernetes` Service, even if the replicas otherwise listen on
//! loopback, and authenticates with its ServiceAccount token.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use kontiki_tests::{Kubectl, LocalCluster, eventually};
use serde_json::Value;

use crate::workload::{containers, manifest, pid, wait_ready};

const NODE_PORT: u16 = 31085;

/// Waits for the cluster IP of the `kubernetes` Service.
async fn service_ip(kubectl: &Kubectl) -> String {
    eventually("the Service exists", || async {
        let service = kubectl.json(&["get", "service", "kubernetes"]).await.ok()?;
        service["spec"]["clusterIP"].as_str().map(str::to_owned)
    })
    .await
}

/// Fetches `/livez` from a container's network namespace, and verifies the server's certificate.
fn livez(cluster: &LocalCluster, container: &str, ip: &str) -> Option<String> {
    let pid = pid(container);
    let output = Command::new("nsenter")
        .args(["--target", &pid, "--net", "curl", "-sS", "-m", "5"])
        .arg("--cacert")
        .arg(cluster.layout.pki().join("api-ca.crt"))
        .arg(format!("https://{ip}/livez"))
        .output()
        .unwrap();
    let response = String::from_utf8_lossy(&output.stdout).into_owned();
    output.status.success().then_some(response)
}

#[tokio::test(flavor = "multi_thread")]
async fn pod_reaches_the_api_after_leader_failover() {
    let cluster = LocalCluster::up(3, 1);
    let kubectl = cluster.kubectl();
    kubectl.apply(&manifest("web", 1, NODE_PORT)).await.unwrap();
    wait_ready(&kubectl, "web", 1).await;
    let ip = service_ip(&kubectl).await;
    let container = containers(&cluster).await.into_keys().next().unwrap();
    let probe = || async { livez(&cluster, &container, &ip) };
    assert_eq!(eventually("the API responds", probe).await, "ok");

    let leader = cluster.leader().await;
    cluster.kill_server(leader).await;
    assert_eq!(eventually("another replica responds", probe).await, "ok");
}

/// A pod with its own ServiceAccount that runs as a non-root user.
const ROBOT: &str = "
apiVersion: v1
kind: ServiceAccount
metadata: {name: robot}
---
apiVersion: v1
kind: Pod
metadata: {name: robot}
spec:
  serviceAccountName: robot
  terminationGracePeriodSeconds: 1
  containers:
  - name: web
    image: kontiki-sample:v1
    securityContext: {runAsUser: 1234}
";

/// Sends a SelfSubjectReview from the pod's network namespace, with the token and CA certificate
/// mounted in the pod.
fn who_am_i(pid: &str, ip: &str) -> Option<Value> {
    let dir = format!("/proc/{pid}/root/var/run/secrets/kubernetes.io/serviceaccount");
    let token = std::fs::read_to_string(format!("{dir}/token")).ok()?;
    let review = r#"{"kind": "SelfSubjectReview", "apiVersion": "authentication.k8s.io/v1"}"#;
    let output = Command::new("nsenter")
        .args(["--target", pid, "--net", "curl", "-sS", "-m", "5"])
        .args(["--cacert", &format!("{dir}/ca.crt"), "-d", review])
        .args(["-H", "Content-Type: application/json", "-H"])
        .arg(format!("Authorization: Bearer {token}"))
        .arg(format!("https://{ip}/apis/authentication.k8s.io/v1/selfsubjectreviews"))
        .output()
        .unwrap();
    let response: Value = serde_json::from_slice(&output.stdout).ok()?;
    response["status"].get("userInfo").cloned()
}

#[tokio::test(flavor = "multi_thread")]
async fn pod_authenticates_with_its_mounted_token() {
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    kubectl.apply(ROBOT).await.unwrap();
    let container = eventually("the pod runs", || async {
        let pod = kubectl.json(&["get", "pod", "robot"]).await.ok()?;
        let status = &pod["status"]["containerStatuses"][0];
        status["state"].get("running")?;
        let id = status["containerID"].as_str()?;
        Some(id.split_once("://")?.1.to_owned())
    })
    .await;
    let pid = pid(&container);
    let ip = service_ip(&kubectl).await;
    let user = eventually("the token is accepted", || async { who_am_i(&pid, &ip) }).await;
    assert_eq!(user["username"], "system:serviceaccount:default:robot");
    assert_eq!(
        user["extra"]["authentication.kubernetes.io/pod-name"],
        serde_json::json!(["robot"])
    );
    let dir = format!("/proc/{pid}/root/var/run/secrets/kubernetes.io/serviceaccount");
    let dir = Path::new(&dir);
    let namespace = std::fs::read_to_string(dir.join("namespace")).unwrap();
    assert_eq!(namespace, "default");
    let token = std::fs::metadata(dir.join("token")).unwrap();
    assert_eq!((token.uid(), token.mode() & 0o777), (1234, 0o600));
    let mounts = std::fs::read_to_string(format!("/proc/{pid}/mounts")).unwrap();
    let is_token_mount = |line: &&str| line.contains("/secrets/kubernetes.io/serviceaccount ");
    let mount = mounts.lines().find(is_token_mount).unwrap();
    assert!(mount.starts_with("tmpfs "), "the token must not be on disk: {mount}");
}
