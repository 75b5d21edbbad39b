//! Pods behave as under a kubelet where Docker alone would refuse them or treat them differently.

use kontiki_tests::runtime::processes;
use kontiki_tests::{Kubectl, LocalCluster, eventually};

use crate::busybox::{IMAGE, load_busybox, run_in};
use crate::workload::{container_id, pod};

const PODS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: odd}
spec:
  terminationGracePeriodSeconds: 0
  securityContext:
    seLinuxOptions: {level: "s0:c1,c2"}
    sysctls: [{name: net/ipv4/conf/eth0/arp_ignore, value: "2"}]
  containers:
  - name: main
    image: IMAGE
    command: [/bin/busybox, sleep, "9000"]
    env: [{name: FILE, value: /data/file}]
    readinessProbe: {exec: {command: [/bin/busybox, touch, $(FILE)]}, periodSeconds: 1, timeoutSeconds: 60}
    securityContext: {capabilities: {add: [ALL, kill, NET_RAW, NO_SUCH], drop: [all, CAP_NET_RAW]}}
    volumeMounts: [{name: hidden, mountPath: /data/}, {name: shown, mountPath: ./data}]
  volumes: [{name: hidden, downwardAPI: {}}, {name: shown, emptyDir: {}}]
---
apiVersion: v1
kind: Pod
metadata: {name: hanging}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: IMAGE
    command: [/bin/busybox, sleep, "9000"]
    readinessProbe:
      periodSeconds: 1
      timeoutSeconds: 5
      exec:
        command:
        - /bin/busybox
        - sh
        - -c
        - '[ -e /hung ] || /bin/busybox sh -c "/bin/busybox touch /hung; /bin/busybox sleep `/bin/busybox expr 9000 + 1`; true"; true'
---
apiVersion: v1
kind: Pod
metadata: {name: long-line}
spec:
  restartPolicy: Never
  containers:
  - name: main
    image: IMAGE
    command: [/bin/busybox, sh, -c, "echo first; /bin/busybox printf '%040000d\\n' 7"]
---
apiVersion: v1
kind: Pod
metadata: {name: nested, labels: {version: old}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: IMAGE
    command: [/bin/busybox, sleep, "9000"]
    volumeMounts:
    - {name: info, mountPath: /app}
    - {name: cache, mountPath: /app/labels/cache}
    - {name: info, mountPath: /app/file, subPath: labels/version}
    - {name: info, mountPath: /part, subPath: labels}
    - {name: cache, mountPath: /part/cache}
    - {name: info, mountPath: /var/run/secrets}
  volumes:
  - {name: cache, emptyDir: {}}
  - name: info
    downwardAPI: {items: [{path: labels/version, fieldRef: {fieldPath: "metadata.labels['version']"}}]}
"#;

#[tokio::test(flavor = "multi_thread")]
async fn docker_does_not_show_through() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    cluster
        .reconfigure_node("node-1", |node| {
            node.container_open_files = Some(2345);
            node.allowed_unsafe_sysctls = vec!["net.ipv4.conf.*".into()];
        })
        .await;
    let kubectl = cluster.kubectl();
    kubectl.apply(&PODS.replace("IMAGE", IMAGE)).await.unwrap();
    tokio::join!(
        check_normalized_settings(&kubectl),
        check_probe_leaves_no_process(&kubectl),
        check_long_line(&kubectl),
        check_nested_mounts(&kubectl),
    );
}

/// Waits until the container of a pod is ready, and returns its id.
async fn ready(kubectl: &Kubectl, name: &str) -> String {
    eventually(&format!("{name} is ready"), || async {
        let found = pod(kubectl, name).await?;
        let is_ready = found["status"]["containerStatuses"][0]["ready"] == true;
        is_ready.then(|| container_id(&found, 0))
    })
    .await
}

async fn check_normalized_settings(kubectl: &Kubectl) {
    // The probe succeeds only if its variable is expanded, and the writable volume is the one that
    // shows.
    ready(kubectl, "odd").await;
    let script = "ulimit -n; /bin/busybox grep CapBnd /proc/1/status; \
        /bin/busybox cat /proc/sys/net/ipv4/conf/eth0/arp_ignore; /bin/busybox ls /data";
    let output = run_in(kubectl, "odd", &["sh", "-c", script]).await.unwrap();
    assert_eq!(output, "2345\nCapBnd:\t0000000000000020\n2\nfile\n");
}

async fn check_probe_leaves_no_process(kubectl: &Kubectl) {
    // The probe hangs once, and succeeds from then on.
    let id = ready(kubectl, "hanging").await;
    eventually("the hanging probe's processes are gone", || async {
        let command = |pid: &u32| std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok();
        let is_left = processes(&id).iter().filter_map(command).any(|it| it.contains("9001"));
        (!is_left).then_some(())
    })
    .await;
}

async fn check_nested_mounts(kubectl: &Kubectl) {
    ready(kubectl, "nested").await;
    let script = "echo -n cached >/app/labels/cache/entry";
    run_in(kubectl, "nested", &["sh", "-c", script]).await.unwrap();
    let label = ["label", "pod", "nested", "version=new", "--overwrite"];
    kubectl.run(&label).await.unwrap();
    eventually("the outer volume is updated", || async {
        let version = run_in(kubectl, "nested", &["cat", "/app/labels/version"]).await?;
        (version == "new").then_some(())
    })
    .await;
    for (path, expected) in [
        ("/app/labels/cache/entry", "cached"),
        ("/part/cache/entry", "cached"),
        ("/app/file", "old"),
        ("/part/version", "old"),
        ("/var/run/secrets/kubernetes.io/serviceaccount/namespace", "default"),
    ] {
        let content = run_in(kubectl, "nested", &["cat", path]).await;
        assert_eq!(content.as_deref(), Some(expected), "{path}");
    }
}

async fn check_long_line(kubectl: &Kubectl) {
    eventually("long-line has succeeded", || async {
        let found = pod(kubectl, "long-line").await?;
        (found["status"]["phase"] == "Succeeded").then_some(())
    })
    .await;
    let args = ["logs", "long-line", "--follow", "--tail=1", "--timestamps"];
    let log = kubectl.run(&args).await.unwrap();
    let (time, line) = log.split_once(' ').unwrap();
    assert_eq!(time.len(), "2026-01-01T00:00:00.000000000Z".len());
    assert!(line == format!("{:040000}\n", 7), "{} bytes", line.len());
}
