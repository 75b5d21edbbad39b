//! PID and IPC namespace sharing, and mount propagation.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_tests::runtime::is_docker;
use kontiki_tests::{Kubectl, LocalCluster, run_checked};
use serde_json::Value;

use super::wait_for_phase;
use crate::workload::{container_id, pid};

const PODS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: together}
spec:
  shareProcessNamespace: true
  containers:
  - {name: one, image: "kontiki-sample:v1"}
  - {name: two, image: "kontiki-sample:v1", env: [{name: PORT, value: "8081"}]}
---
apiVersion: v1
kind: Pod
metadata: {name: on-machine}
spec:
  hostPID: true
  hostIPC: true
  containers: [{name: main, image: "kontiki-sample:v1"}]
---
apiVersion: v1
kind: Pod
metadata: {name: mounting}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: from-machine
    image: kontiki-sample:v1
    volumeMounts: [{name: shared, mountPath: /shared, mountPropagation: HostToContainer}]
  - name: apart
    image: kontiki-sample:v1
    env: [{name: PORT, value: "8081"}]
    volumeMounts: [{name: shared, mountPath: /shared}]
  volumes: [{name: shared, hostPath: {path: FOLDER, type: Directory}}]
"#;

/// Mounts a file system in its volume.
const PRIVILEGED_POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: privileged}
spec:
  restartPolicy: Never
  containers:
  - name: main
    image: kontiki-test-busybox:v1
    command: [/bin/busybox, mount, -t, tmpfs, tmpfs, /shared/inner]
    securityContext: {privileged: true}
    volumeMounts: [{name: shared, mountPath: /shared, mountPropagation: Bidirectional}]
  volumes: [{name: shared, hostPath: {path: FOLDER, type: Directory}}]
"#;

fn namespace(process: &str, kind: &str) -> PathBuf {
    std::fs::read_link(format!("/proc/{process}/ns/{kind}")).unwrap()
}

pub async fn check_sharing(cluster: &LocalCluster, kubectl: &Kubectl, main: &Value) {
    let dir = SharedMount::new(cluster.scratch().join("shared"));
    let manifest = PODS.replace("FOLDER", dir.0.to_str().unwrap());
    kubectl.apply(&manifest).await.unwrap();

    let pod_ns =
        |pod: &Value, idx: usize, kind: &str| namespace(&pid(&container_id(pod, idx)), kind);
    let host_ns = |kind: &str| namespace("self", kind);
    let together = wait_for_phase(kubectl, "together", "Running").await;
    for kind in ["pid", "ipc"] {
        assert_eq!(pod_ns(&together, 0, kind), pod_ns(&together, 1, kind));
        assert_ne!(pod_ns(&together, 0, kind), host_ns(kind));
        assert_ne!(pod_ns(&together, 0, kind), pod_ns(main, 0, kind));
    }
    let on_machine = wait_for_phase(kubectl, "on-machine", "Running").await;
    for kind in ["pid", "ipc"] {
        assert_eq!(pod_ns(&on_machine, 0, kind), host_ns(kind));
    }
    let mounting = wait_for_phase(kubectl, "mounting", "Running").await;
    mounts(&dir.0, &mounting);
    let delete = ["delete", "pod", "mounting"];
    kubectl.run(&delete).await.unwrap();
    // Docker cannot start privileged containers on test machines that lack a capability.
    if !is_docker() {
        check_bidirectional_mount(kubectl, &dir.0).await;
    }
}

async fn check_bidirectional_mount(kubectl: &Kubectl, dir: &Path) {
    let inner = dir.join("inner");
    std::fs::create_dir(&inner).unwrap();
    kubectl.apply(&PRIVILEGED_POD.replace("FOLDER", dir.to_str().unwrap())).await.unwrap();
    wait_for_phase(kubectl, "privileged", "Succeeded").await;
    let device = |path: &Path| std::fs::metadata(path).unwrap().dev();
    assert_ne!(device(&inner), device(dir), "the container's mount has not reached the host");
    kubectl.run(&["delete", "pod", "privileged"]).await.unwrap();
}

/// A later mount on the host appears only in the container with `HostToContainer`.
fn mounts(dir: &Path, mounting: &Value) {
    let outer = dir.join("outer");
    std::fs::create_dir(&outer).unwrap();
    run("mount", &["-t", "tmpfs", "tmpfs", outer.to_str().unwrap()]);
    std::fs::write(outer.join("file"), "").unwrap();
    let sees = |idx: usize, file: &str| {
        let root = format!("/proc/{}/root/shared", pid(&container_id(mounting, idx)));
        Path::new(&root).join(file).exists()
    };
    for (idx, sees_outer) in [(0, true), (1, false)] {
        assert_eq!(sees(idx, "outer/file"), sees_outer, "container {idx}");
    }
}

fn run(program: &str, args: &[&str]) {
    run_checked(Command::new(program).args(args));
}

/// A directory with shared mount propagation, regardless of the host's default. It is unmounted on
/// drop.
struct SharedMount(PathBuf);

impl SharedMount {
    fn new(dir: PathBuf) -> Self {
        std::fs::create_dir(&dir).unwrap();
        let path = dir.to_str().unwrap();
        run("mount", &["--bind", path, path]);
        let mounts = Self(dir.clone());
        run("mount", &["--make-rshared", path]);
        mounts
    }
}

impl Drop for SharedMount {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").args(["-R", "-l"]).arg(&self.0).output();
        drop(unmounted);
    }
}
