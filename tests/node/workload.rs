//! Helpers for the sample workload, whose images `scripts/images` builds, and for inspecting its
//! containers.

use std::collections::BTreeMap;
use std::process::Command;

use kontiki_runtime::ContainerState;
use kontiki_tests::runtime::processes;
use kontiki_tests::{Kubectl, LocalCluster, eventually};
use serde_json::Value;

/// A Deployment of the sample with a NodePort Service.
pub fn manifest(name: &str, replicas: u32, node_port: u16) -> String {
    format!(
        "apiVersion: apps/v1
kind: Deployment
metadata: {{name: {name}}}
spec:
  replicas: {replicas}
  selector: {{matchLabels: {{app: {name}}}}}
  strategy: {{rollingUpdate: {{maxUnavailable: 0, maxSurge: 2}}}}
  template:
    metadata: {{labels: {{app: {name}}}}}
    spec:
      terminationGracePeriodSeconds: 10
      containers:
      - name: web
        image: kontiki-sample:v1
        ports: [{{name: http, containerPort: 8080}}]
        env: [{{name: POD_NAME, valueFrom: {{fieldRef: {{fieldPath: metadata.name}}}}}}]
        readinessProbe: {{httpGet: {{path: /healthz, port: http}}, periodSeconds: 1}}
---
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec:
  type: NodePort
  selector: {{app: {name}}}
  ports: [{{port: 80, targetPort: http, nodePort: {node_port}}}]
"
    )
}

/// Waits until a Deployment has `replicas` ready, up-to-date pods.
pub async fn wait_ready(kubectl: &Kubectl, name: &str, replicas: u64) {
    let path = format!("/apis/apps/v1/namespaces/default/deployments/{name}");
    eventually("the deployment is ready", || async {
        let deployment = kubectl.api_get(&path).await.ok()?;
        let status = &deployment["status"];
        (status["readyReplicas"] == replicas && status["updatedReplicas"] == replicas).then_some(())
    })
    .await;
}

/// The state, with the start time, and the PID by container id.
pub type Containers = BTreeMap<String, (ContainerState, u32)>;

/// The running containers of this cluster, including sandboxes.
pub async fn containers(cluster: &LocalCluster) -> Containers {
    let running = cluster.containers().await.into_iter().filter(|it| it.state.is_running());
    running.map(|it| (it.id, (it.state, it.pid))).collect()
}

/// The host PID of a running container's main process.
pub fn pid(container: &str) -> String {
    processes(container).first().expect("the container has no process").to_string()
}

/// The pods with the label `app`.
pub async fn pods(kubectl: &Kubectl, app: &str) -> Vec<Value> {
    let list = kubectl.json(&["get", "pods", "-l", &format!("app={app}")]).await.unwrap();
    list["items"].as_array().unwrap().clone()
}

/// The address at which other machines reach a NodePort.
pub fn node_port(port: u16) -> String {
    format!("{}:{port}", kontiki_config::primary_address())
}

/// Sends one GET on a new connection, and returns the body of a 200 response.
pub async fn get(address: &str) -> Option<String> {
    get_within(std::time::Duration::from_secs(5), address).await
}

/// Like `get`, with another time limit.
pub async fn get_within(limit: std::time::Duration, address: &str) -> Option<String> {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let request = async {
        let mut stream = tokio::net::TcpStream::connect(address).await?;
        stream.write_all(b"GET / HTTP/1.1\r\nHost: sample\r\nConnection: close\r\n\r\n").await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        std::io::Result::Ok(response)
    };
    let response = tokio::time::timeout(limit, request).await.ok()?.ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    head.starts_with("HTTP/1.1 200").then(|| body.to_owned())
}

/// Runs `docker` and returns its trimmed stdout, whether or not it succeeds.
pub fn docker(args: &[&str]) -> String {
    let output = Command::new("docker").args(args).output().unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

pub async fn pod(kubectl: &Kubectl, name: &str) -> Option<Value> {
    kubectl.api_get(&format!("/api/v1/namespaces/default/pods/{name}")).await.ok()
}

/// The runtime's id of the pod's container at index `idx` of its spec.
pub fn container_id(pod: &Value, idx: usize) -> String {
    let mut statuses = pod["status"]["containerStatuses"].as_array().unwrap().iter();
    let status = statuses.find(|it| it["name"] == pod["spec"]["containers"][idx]["name"]);
    let id = status.unwrap()["containerID"].as_str();
    id.unwrap().split_once("://").unwrap().1.to_owned()
}
