//! What backup and monitoring tools find in `/var/lib/kubelet`, and how the files of volumes count
//! for storage limits.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use kontiki_tests::{Kubectl, LocalCluster, eventually, kontiki_binary, previous_binary};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::busybox::{IMAGE, load_busybox, run_in};
use crate::workload::pod;

const PODS: &str = "/var/lib/kubelet/pods";

fn container(name: &str, script: &str, volumes: &[&str]) -> Value {
    let mount = |name: &&str| json!({"name": name, "mountPath": format!("/{name}")});
    let mounts: Vec<Value> = volumes.iter().map(mount).collect();
    json!({"name": name, "image": IMAGE, "command": ["/bin/busybox", "sh", "-c", script],
        "volumeMounts": mounts})
}

async fn create(kubectl: &Kubectl, name: &str, mut spec: Value) {
    spec["terminationGracePeriodSeconds"] = 1.into();
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    kubectl.apply(&pod.to_string()).await.unwrap();
}

async fn wait_for_file(kubectl: &Kubectl, pod: &str, path: &str) {
    let what = format!("{pod} sees {path}");
    eventually(&what, || async { run_in(kubectl, pod, &["test", "-s", path]).await }).await;
}

/// A pod with a file in each of its volumes.
struct App {
    uid: String,
    /// The directory of its claim, relative to `PODS`.
    claim: String,
}

impl App {
    async fn start(kubectl: &Kubectl, name: &str) -> Self {
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}});
        kubectl.apply(&claim.to_string()).await.unwrap();
        let script =
            "for dir in disk memory data; do echo rows >/$dir/file; done; /bin/busybox sleep 900";
        let item = json!({"path": "file", "fieldRef": {"fieldPath": "metadata.name"}});
        let volumes = json!([
            {"name": "disk", "emptyDir": {}},
            {"name": "memory", "emptyDir": {"medium": "Memory"}},
            {"name": "info", "downwardAPI": {"items": [item]}},
            {"name": "data", "persistentVolumeClaim": {"claimName": name}},
        ]);
        let main = container("main", script, &["disk", "memory", "info", "data"]);
        create(kubectl, name, json!({"containers": [main], "volumes": volumes})).await;
        wait_for_file(kubectl, name, "/data/file").await;
        let found = pod(kubectl, name).await.unwrap();
        let uid = found["metadata"]["uid"].as_str().unwrap().to_owned();
        let claim = kubectl.json(&["get", "pvc", name]).await.unwrap();
        let volume = claim["spec"]["volumeName"].as_str().unwrap();
        Self { claim: format!("{uid}/volumes/kubernetes.io~csi/{volume}/mount"), uid }
    }

    fn files(&self) -> Vec<String> {
        ["empty-dir/disk", "empty-dir/memory", "downward-api/info"]
            .map(|volume| format!("{}/volumes/kubernetes.io~{volume}/file", self.uid))
            .into_iter()
            .chain([format!("{}/file", self.claim)])
            .collect()
    }

    async fn wait_until_removed(&self) {
        let dir = Path::new(PODS).join(&self.uid);
        eventually("the pod's directory is gone", || async { (!dir.exists()).then_some(()) }).await;
    }
}

/// Starts a pod that mounts the directory of all pods for writing, without propagation.
async fn start_backup_tool(kubectl: &Kubectl) {
    let volume = json!({"name": "pods", "hostPath": {"path": PODS}});
    let main = container("main", "/bin/busybox sleep 900", &["pods"]);
    create(kubectl, "backup", json!({"containers": [main], "volumes": [volume]})).await;
}

fn local_volumes(cluster: &LocalCluster) -> Vec<PathBuf> {
    let entries = fs::read_dir(cluster.layout.data("node-1").join("local-volumes")).unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_tool_reads_and_restores_the_volumes_of_earlier_and_later_pods() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    let earlier = App::start(&kubectl, "earlier").await;
    let removed = fs::remove_file(Path::new(PODS).join(&earlier.claim).join("file"));
    assert_eq!(removed.unwrap_err().kind(), ErrorKind::ReadOnlyFilesystem);

    start_backup_tool(&kubectl).await;
    wait_for_file(&kubectl, "backup", &format!("/pods/{}/file", earlier.claim)).await;
    let later = App::start(&kubectl, "later").await;
    for (name, app) in [("earlier", &earlier), ("later", &later)] {
        for file in app.files() {
            wait_for_file(&kubectl, "backup", &format!("/pods/{file}")).await;
        }
        let restore = format!("echo rows >/pods/{}/restored", app.claim);
        run_in(&kubectl, "backup", &["sh", "-c", &restore]).await.unwrap();
        wait_for_file(&kubectl, name, "/data/restored").await;
    }

    kubectl.run(&["delete", "pod", "earlier"]).await.unwrap();
    earlier.wait_until_removed().await;
    cluster.signal("node-1", Signal::SIGKILL).await;
    kubectl.run(&["delete", "pod", "later", "--force", "--grace-period=0"]).await.unwrap();
    cluster.start_node("node-1");
    later.wait_until_removed().await;
    let kept = local_volumes(&cluster).into_iter().filter(|dir| dir.join("file").exists());
    assert_eq!(kept.count(), 2);
    let mounts = run_in(&kubectl, "backup", &["cat", "/proc/mounts"]).await.unwrap();
    assert!(!mounts.contains(&earlier.uid) && !mounts.contains(&later.uid), "{mounts}");
}

/// The earlier release is `KONTIKI_PREVIOUS`. If that is unset, the build under test plays both
/// parts.
#[tokio::test(flavor = "multi_thread")]
async fn volumes_of_running_pods_appear_after_an_upgrade_and_survive_a_rollback() {
    load_busybox();
    let old = previous_binary().unwrap_or_else(kontiki_binary);
    let mut cluster = LocalCluster::up_with_binary(old.clone(), 1, 1);
    let kubectl = cluster.kubectl();
    let app = App::start(&kubectl, "app").await;

    cluster.binary = kontiki_binary();
    cluster.process("node-1").stop().await.unwrap();
    cluster.start_node("node-1");
    for file in app.files() {
        let path = Path::new(PODS).join(&file);
        eventually(&file, || async { path.exists().then_some(()) }).await;
    }

    cluster.binary = old;
    cluster.process("node-1").stop().await.unwrap();
    cluster.start_node("node-1");
    wait_for_file(&kubectl, "app", "/disk/file").await;
    kubectl.run(&["delete", "pod", "app"]).await.unwrap();
    assert!(local_volumes(&cluster)[0].join("file").exists());

    cluster.binary = kontiki_binary();
    cluster.process("node-1").stop().await.unwrap();
    cluster.start_node("node-1");
    app.wait_until_removed().await;
    assert!(local_volumes(&cluster)[0].join("file").exists());
}

/// Datadog's init container installs a profile in this way.
#[tokio::test(flavor = "multi_thread")]
async fn seccomp_profile_is_found_in_the_kubelets_directory() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    let dir = "/var/lib/kubelet/seccomp";
    let name = cluster.settings().cluster_id;
    let profile = json!({"defaultAction": "SCMP_ACT_ALLOW",
        "syscalls": [{"names": ["acct"], "action": "SCMP_ACT_ERRNO"}]});
    let install = format!("echo '{profile}' >/profiles/{name}");
    let mut main = container("main", "/bin/busybox sleep 900", &[]);
    main["securityContext"] =
        json!({"seccompProfile": {"type": "Localhost", "localhostProfile": name}});
    let spec = json!({"initContainers": [container("install", &install, &["profiles"])],
        "containers": [main], "volumes": [{"name": "profiles", "hostPath": {"path": dir}}]});
    create(&kubectl, "probe", spec).await;
    let filtered = ["grep", "^Seccomp:.2", "/proc/1/status"];
    eventually("the profile applies", || run_in(&kubectl, "probe", &filtered)).await;
    fs::remove_file(Path::new(dir).join(name)).unwrap();
    // The machine may have other profiles.
    let _ = fs::remove_dir(dir);
}

#[tokio::test(flavor = "multi_thread")]
async fn storage_limits_count_init_containers_and_sidecars_but_not_earlier_attempts() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    let limited = |name: &str, limit: &str, script: &str| {
        let mut container = container(name, script, &["shared"]);
        container["resources"] = json!({"limits": {"ephemeral-storage": limit}});
        container
    };
    let write =
        |path: &str, mib: u32| format!("/bin/busybox dd if=/dev/zero of={path} bs=1M count={mib}");
    let idle = "echo done >/shared/done; /bin/busybox sleep 900";
    let sidecar = |limit: &str| {
        let mut sidecar =
            limited("cache", limit, &format!("{}; /bin/busybox sleep 900", write("/file", 30)));
        sidecar["restartPolicy"] = "Always".into();
        sidecar
    };
    let start = async |name: &str, main: Value, init: Vec<Value>| {
        let volumes = json!([{"name": "shared", "emptyDir": {}}]);
        let spec = json!({"containers": [main], "initContainers": init, "volumes": volumes});
        create(&kubectl, name, spec).await;
    };
    let fetch = limited("fetch", "50Mi", &write("/shared/file", 30));
    start("init", limited("main", "10Mi", idle), vec![fetch]).await;
    start("sidecar", limited("main", "10Mi", idle), vec![sidecar("100Mi")]).await;
    let twice =
        format!("{}; /bin/busybox mkdir /shared/once && exit 1; {idle}", write("/file", 12));
    start("again", limited("main", "20Mi", &twice), Vec::new()).await;
    let within_limits = ["init", "sidecar", "again"];
    for name in within_limits {
        wait_for_file(&kubectl, name, "/shared/done").await;
    }

    // The check that evicts this pod also measures the others.
    start("over", limited("main", "100Mi", idle), vec![sidecar("10Mi")]).await;
    let evicted = eventually("the pod is evicted", || async {
        pod(&kubectl, "over").await.filter(|pod| pod["status"]["reason"] == "Evicted")
    })
    .await;
    let message = evicted["status"]["message"].as_str().unwrap();
    assert!(message.starts_with("Container cache exceeded"), "{message}");
    for name in within_limits {
        let status = &pod(&kubectl, name).await.unwrap()["status"];
        assert_eq!(status["phase"], "Running", "{name}: {status}");
    }
}
