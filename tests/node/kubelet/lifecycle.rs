//! Lifecycle hooks, readiness gates and graceful node shutdown.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use kontiki_base::clock::SystemClock;
use kontiki_tests::{Kubectl, LocalCluster, eventually};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::{event, pod, wait_for_phase};
use crate::busybox::IMAGE;

const PODS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: hooked}
spec:
  terminationGracePeriodSeconds: 10
  containers:
  - name: first
    image: IMAGE
    command: [/bin/busybox, sh, -c, 'trap "exit 0" TERM; while :; do /bin/busybox sleep 1; done']
    volumeMounts: [{name: log, mountPath: /log}]
    lifecycle:
      postStart: {httpGet: {host: 127.0.0.1, port: PORT, path: /started}}
      preStop: {exec: {command: [/bin/busybox, sh, -c, '/bin/busybox date +%s > /log/stopping']}}
  - name: second
    image: IMAGE
    command: [/bin/busybox, sh, -c, 'trap "/bin/busybox date +%s > /log/signalled; exit 0" TERM; while :; do /bin/busybox sleep 1; done']
    volumeMounts: [{name: log, mountPath: /log}]
    lifecycle:
      postStart: {exec: {command: [/bin/busybox, touch, /log/started]}}
      preStop: {sleep: {seconds: 3}}
  - name: third
    image: kontiki-sample:v1
    lifecycle:
      preStop: {httpGet: {host: 127.0.0.1, port: PORT, path: /stopping}}
  volumes: [{name: log, hostPath: {path: FOLDER}}]
---
apiVersion: v1
kind: Pod
metadata: {name: badly-hooked}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: kontiki-sample:v1
    lifecycle: {postStart: {exec: {command: [/kontiki-sample, --exit, "1"]}}}
---
apiVersion: v1
kind: Pod
metadata: {name: gated}
spec:
  readinessGates: [{conditionType: example.com/gate}]
  containers: [{name: main, image: "kontiki-sample:v1"}]
"#;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits for an HTTP hook's request. The hook blocks until the returned stream gets a response.
async fn accept_hook(listener: &TcpListener) -> (String, TcpStream) {
    let accepted = tokio::time::timeout(TIMEOUT, listener.accept()).await;
    let (mut stream, _) = accepted.expect("the hook was not called").unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        assert_ne!(stream.read_buf(&mut head).await.unwrap(), 0);
    }
    let head = String::from_utf8(head).unwrap();
    (head.lines().next().unwrap().to_owned(), stream)
}

async fn respond(mut stream: TcpStream) {
    let response = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
    stream.write_all(response).await.unwrap();
}

pub async fn check_hooks(cluster: &LocalCluster, kubectl: &Kubectl) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port().to_string();
    let dir = cluster.scratch().join("hooks");
    std::fs::create_dir(&dir).unwrap();
    let manifest = PODS.replace("IMAGE", IMAGE).replace("PORT", &port);
    let manifest = manifest.replace("FOLDER", dir.to_str().unwrap());
    kubectl.apply(&manifest).await.unwrap();

    let (request, stream) = accept_hook(&listener).await;
    assert_eq!(request, "GET /started HTTP/1.1");
    let early = pod(kubectl, "hooked").await.unwrap();
    assert_eq!(early["status"]["phase"], "Pending", "{early}");
    respond(stream).await;
    wait_for_phase(kubectl, "hooked", "Running").await;
    assert!(dir.join("started").exists(), "the second container's hook did not run");
    event(kubectl, "badly-hooked", "FailedPostStartHook", "PostStartHook failed").await;

    let deleted_at = SystemClock::shared().unix_ms() / 1000;
    let delete = ["delete", "pod", "hooked", "--wait=false"];
    kubectl.run(&delete).await.unwrap();
    let (request, stream) = accept_hook(&listener).await;
    assert_eq!(request, "GET /stopping HTTP/1.1");
    respond(stream).await;
    eventually("the pod is gone", || async {
        pod(kubectl, "hooked").await.is_none().then_some(())
    })
    .await;
    let timestamp = |file: &str| -> u64 {
        let text = std::fs::read_to_string(dir.join(file)).unwrap();
        text.trim().parse().unwrap()
    };
    assert!(timestamp("stopping") >= deleted_at, "the exec hook ran before the deletion");
    assert!(
        timestamp("signalled") >= deleted_at + 3,
        "the signal came before the sleep hook ended"
    );
}

/// A pod is ready only when its containers are ready and its readiness gates are true.
pub async fn check_readiness_gates(cluster: &LocalCluster, kubectl: &Kubectl) {
    let condition = |pod: &Value, kind: &str| {
        let all = pod["status"]["conditions"].as_array()?;
        all.iter().find(|it| it["type"] == kind).cloned()
    };
    eventually("only the readiness gate is missing", || async {
        let pod = pod(kubectl, "gated").await?;
        let containers = condition(&pod, "ContainersReady")?;
        let ready = condition(&pod, "Ready")?;
        let is_gated = ready["reason"] == "ReadinessGatesNotReady" && ready["status"] == "False";
        (is_gated && containers["status"] == "True").then_some(())
    })
    .await;
    let path = "/api/v1/namespaces/default/pods/gated/status";
    let mut api = cluster.client().connect().await.unwrap();
    for status in ["True", "False"] {
        let mut all = pod(kubectl, "gated").await.unwrap()["status"]["conditions"].take();
        let all = all.as_array_mut().unwrap();
        all.retain(|it| it["type"] != "example.com/gate");
        all.push(json!({"type": "example.com/gate", "status": status}));
        let patch = json!({"status": {"conditions": all}}).to_string();
        let response = api.send("PATCH", path, patch.into()).await.unwrap();
        response.json().unwrap();
        eventually("the Ready condition follows the gate", || async {
            let pod = pod(kubectl, "gated").await?;
            (condition(&pod, "Ready")?["status"] == status).then_some(())
        })
        .await;
    }
}

/// A fake `systemctl` that reports the system state that the test sets.
pub struct FakeSystemd(TempDir);

impl FakeSystemd {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("systemctl");
        let state = dir.path().join("state");
        let script = format!("#!/bin/sh\nexec cat {}\n", state.display());
        std::fs::write(&program, script).unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        std::fs::write(&state, "running\n").unwrap();
        Self(dir)
    }

    /// The environment that puts it first on `PATH`.
    pub fn environment(&self) -> Vec<(&'static str, String)> {
        let path = std::env::var("PATH").unwrap();
        vec![("PATH", format!("{}:{path}", self.path().display()))]
    }

    fn path(&self) -> &Path {
        self.0.path()
    }
}

const SHUTDOWN_PODS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: ordinary}
spec:
  containers: [{name: main, image: "kontiki-sample:v1"}]
---
apiVersion: v1
kind: Pod
metadata: {name: vital}
spec:
  priorityClassName: system-node-critical
  # The hook uses up the grace period, so the container only ends after it.
  containers: [{name: main, image: "kontiki-sample:v1", lifecycle: {preStop: {sleep: {seconds: 30}}}}]
"#;

/// On system shutdown the agent terminates its pods in order of priority, reports the reason, and
/// exits.
pub async fn check_node_shutdown(systemd: &FakeSystemd, cluster: &LocalCluster, kubectl: &Kubectl) {
    kubectl.apply(SHUTDOWN_PODS).await.unwrap();
    for name in ["ordinary", "vital"] {
        wait_for_phase(kubectl, name, "Running").await;
    }
    std::fs::write(systemd.path().join("state"), "stopping\n").unwrap();
    cluster.signal("node-1", Signal::SIGTERM).await;
    let mut finished = Vec::new();
    for name in ["ordinary", "vital"] {
        let ended = wait_for_phase(kubectl, name, "Failed").await;
        let status = &ended["status"];
        assert_eq!(status["reason"], "Terminated", "{ended}");
        let expected = "Pod was terminated in response to imminent node shutdown.";
        assert_eq!(status["message"], expected);
        let ended = &status["containerStatuses"][0]["state"]["terminated"];
        finished.push(ended["finishedAt"].as_str().unwrap().to_owned());
    }
    assert!(finished[0] < finished[1], "the critical pod must stop last: {finished:?}");
    eventually("the agent has exited", || async {
        cluster.process("node-1").pid().is_none().then_some(())
    })
    .await;
}
