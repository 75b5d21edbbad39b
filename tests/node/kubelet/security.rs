//! Security contexts (users, groups, capabilities, seccomp, AppArmor), and environment variables
//! from a `fileKeyRef`.

use kontiki_tests::{Kubectl, LocalCluster, eventually};
use serde_json::{Value, json};

use super::{event, pod, wait_for_phase};
use crate::workload::pid;

const PODS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: guarded}
spec:
  terminationGracePeriodSeconds: 0
  securityContext:
    runAsUser: 1234
    runAsGroup: 4321
    fsGroup: 77
    supplementalGroups: [88]
    seccompProfile: {type: RuntimeDefault}
  containers:
  - name: main
    image: kontiki-sample:v1
    securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
    volumeMounts: [{name: shared, mountPath: /shared}]
  - name: profiled
    image: kontiki-test-busybox:v1
    command: [/bin/busybox, sleep, "9999"]
    securityContext: {seccompProfile: {type: Localhost, localhostProfile: own/no-folders.json}}
  - name: told
    image: kontiki-sample:v1
    env: [{name: PORT, valueFrom: {fileKeyRef: {volumeName: shared, path: settings, key: PORT}}}]
  volumes: [{name: shared, emptyDir: {}}]
---
apiVersion: v1
kind: Pod
metadata: {name: unknown-profile}
spec:
  securityContext: {seccompProfile: {type: Localhost, localhostProfile: none.json}}
  containers: [{name: main, image: "kontiki-sample:v1"}]
"#;

/// A field of `/proc/PID/status` for a container's main process.
fn status(container: &str, field: &str) -> String {
    let text = std::fs::read_to_string(format!("/proc/{}/status", pid(container))).unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix(field));
    line.unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Waits until a container of the pod `guarded` runs, and returns its id.
async fn running(kubectl: &Kubectl, name: &str) -> String {
    eventually(&format!("{name} runs"), || async {
        let pod = pod(kubectl, "guarded").await?;
        let statuses = pod["status"]["containerStatuses"].as_array()?.clone();
        let container = statuses.iter().find(|it| it["name"] == name)?;
        container["state"]["running"].as_object()?;
        let id = container["containerID"].as_str()?;
        Some(id.split_once("://")?.1.to_owned())
    })
    .await
}

pub async fn check_security_context(cluster: &LocalCluster, kubectl: &Kubectl) {
    let profiles = cluster.layout.data("node-1").join("seccomp/own");
    std::fs::create_dir_all(&profiles).unwrap();
    let profile = json!({"defaultAction": "SCMP_ACT_ALLOW",
        "syscalls": [{"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}]});
    std::fs::write(profiles.join("no-folders.json"), profile.to_string()).unwrap();
    kubectl.apply(PODS).await.unwrap();

    let main = running(kubectl, "main").await;
    for (field, value) in [
        ("Uid:", "1234 1234 1234 1234"),
        ("Gid:", "4321 4321 4321 4321"),
        ("CapEff:", "0000000000000000"),
        ("NoNewPrivs:", "1"),
        ("Seccomp:", "2"),
    ] {
        assert_eq!(status(&main, field), value, "{field}");
    }
    let groups = status(&main, "Groups:");
    assert!(groups.contains("77") && groups.contains("88"), "{groups}");

    let profiled = running(kubectl, "profiled").await;
    assert_eq!(status(&profiled, "Seccomp:"), "2");
    let mkdir = ["exec", "guarded", "-c", "profiled", "--", "/bin/busybox", "mkdir", "/new"];
    let refusal = kubectl.run(&mkdir).await.unwrap_err().to_string();
    assert!(refusal.contains("not permitted"), "{refusal}");
    event(kubectl, "unknown-profile", "Failed", "cannot load seccomp profile").await;

    // The third container cannot start until its environment file exists in the shared volume.
    event(kubectl, "guarded", "Failed", "environment file \"settings\"").await;
    let shared = format!("/proc/{}/root/shared/settings", pid(&main));
    std::fs::write(shared, "# by the first\nPORT='8082'\n").unwrap();
    let from_file = running(kubectl, "told").await;
    let env = std::fs::read_to_string(format!("/proc/{}/environ", pid(&from_file))).unwrap();
    assert!(env.contains("PORT=8082"), "{env}");
    check_apparmor(kubectl).await;
}

/// On a host without AppArmor, a pod that requires it is rejected instead of running unprotected.
async fn check_apparmor(kubectl: &Kubectl) {
    let enabled = std::fs::read_to_string("/sys/module/apparmor/parameters/enabled");
    if enabled.is_ok_and(|text| text.starts_with('Y')) {
        return;
    }
    let profile = json!({"appArmorProfile": {"type": "RuntimeDefault"}});
    let pod: Value = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "armoured"},
        "spec": {"nodeName": "node-1", "securityContext": profile,
            "containers": [{"name": "main", "image": "kontiki-sample:v1"}]}});
    kubectl.apply(&pod.to_string()).await.unwrap();
    let rejected = wait_for_phase(kubectl, "armoured", "Failed").await;
    assert_eq!(rejected["status"]["reason"], "AppArmor", "{rejected}");
}
