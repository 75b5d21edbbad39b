//! A local cluster of a user who is not root, whose nodes run in containers.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Output};

use kontiki_local::settings::Settings;
use kontiki_tests::{Kubectl, eventually, kontiki_binary};
use tempfile::TempDir;

use crate::busybox::{IMAGE, load_busybox};
use crate::workload::{docker, get, manifest, wait_ready};

const UID: u32 = 54_321;
const NODE_PORT: u16 = 31093;
/// Only root can open this port.
const HOST_PORT: u16 = 893;

/// A user in the group of the engine's socket, whose cluster is deleted on drop.
struct User {
    home: TempDir,
    group: u32,
}

impl User {
    fn new() -> Self {
        let socket = kontiki_local_engine::docker::host().replace("unix://", "");
        let group = fs::metadata(socket).unwrap().gid();
        let home = tempfile::tempdir().unwrap();
        chown(&home, Some(UID), Some(group)).unwrap();
        // The build directory may be closed to other users.
        let binary = home.path().join("kontiki");
        if fs::hard_link(kontiki_binary(), &binary).is_err() {
            fs::copy(kontiki_binary(), &binary).unwrap();
        }
        Self { home, group }
    }

    fn output(&self, line: &str) -> Output {
        let home = self.home.path();
        let mut command = Command::new(home.join("kontiki"));
        command.args(line.split(' ')).uid(UID).gid(self.group);
        command.current_dir(home).env("HOME", home).env_remove("KUBECONFIG");
        command.env("DOCKER_HOST", kontiki_local_engine::docker::host());
        command.output().unwrap()
    }

    fn run(&self, line: &str) {
        let output = self.output(line);
        assert!(output.status.success(), "{line}: {output:?}\n{:?}", self.output("logs --tail 15"));
    }
}

impl Drop for User {
    fn drop(&mut self) {
        self.output("delete");
    }
}

/// A pod that serves a host path at a host port, after it has counted its starts in a volume and
/// reached the API.
fn files_pod() -> String {
    format!(
        "apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: data}}
spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Mi}}}}}}
---
apiVersion: v1
kind: Pod
metadata: {{name: files}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: files
    image: {IMAGE}
    command:
    - /bin/busybox
    - sh
    - -c
    - |
      until busybox nc kubernetes.default.svc.cluster.local 443 </dev/null; do busybox sleep 0.1; done
      echo -n '+start' >>/data/starts
      busybox cat /src/greeting /data/starts >/src/index.html
      exec busybox httpd -f -p 8080 -h /src
    ports: [{{containerPort: 8080, hostPort: {HOST_PORT}}}]
    volumeMounts: [{{name: src, mountPath: /src}}, {{name: data, mountPath: /data}}]
  volumes:
  - {{name: src, hostPath: {{path: /project, type: Directory}}}}
  - {{name: data, persistentVolumeClaim: {{claimName: data}}}}
"
    )
}

async fn wait_for_answer(port: u16, expected: &str) {
    let address = format!("127.0.0.1:{port}");
    eventually(&format!("{address} answers {expected}"), || async {
        get(&address).await.filter(|answer| answer.contains(expected))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn user_runs_a_cluster_in_containers_and_purge_leaves_no_trace() {
    let user = User::new();
    let home = user.home.path();
    fs::create_dir(home.join("src")).unwrap();
    fs::write(home.join("src/greeting"), "hello").unwrap();
    load_busybox();
    user.run("image sample");
    user.run("start --port 0 --servers 1 --mount src:/project");
    let settings: Settings = kontiki_config::load(&home.join(".kontiki/cluster.toml")).unwrap();
    let kubectl = Kubectl::new(home.join(".kube/config"));
    kubectl.apply(&manifest("web", 1, NODE_PORT)).await.unwrap();
    kubectl.apply(&files_pod()).await.unwrap();
    let ingress = ["create", "ingress", "web", "--rule=/*=web:80"];
    kubectl.run(&ingress).await.unwrap();
    wait_ready(&kubectl, "web", 1).await;
    wait_for_answer(NODE_PORT, "web-").await;
    wait_for_answer(settings.ingress_ports.0, "web-").await;
    wait_for_answer(HOST_PORT, "hello+start").await;

    user.run("certificates revoke node node-1");
    user.run("stop");
    user.run("start");
    wait_for_answer(HOST_PORT, "hello+start+start").await;

    user.run("delete");
    let id = &settings.cluster_id;
    for listing in [
        &["ps", "-a", "--format", "{{.Labels}}"][..],
        &["network", "ls"],
        &["volume", "ls"],
        &["images"],
    ] {
        let listed = docker(listing);
        assert!(!listed.contains(id), "{listed}");
    }
    assert!(!fs::read_to_string("/proc/self/mounts").unwrap().contains(id));
    assert!(!home.join(".kontiki").exists() && !home.join(".kube/config").exists());
    assert!(home.join("src/greeting").exists());
}
