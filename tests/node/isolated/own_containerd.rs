//! A node on a containerd that the machine's administrator runs, set up as the manual says.

use std::path::Path;
use std::process::{Command, Stdio};

use kontiki_config::AgentConfig;
use kontiki_tests::{KillOnDrop, LocalCluster, eventually, run_checked};

use super::engine::wait_for_pod;
use crate::workload::pod;

const OBJECTS: &str = "
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata: {name: light}
handler: second
---
apiVersion: v1
kind: Pod
metadata: {name: plain}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - {name: main, image: 'kontiki-sample:v1', readinessProbe: {httpGet: {port: 8080}, periodSeconds: 1}}
---
apiVersion: v1
kind: Pod
metadata: {name: light}
spec:
  runtimeClassName: light
  terminationGracePeriodSeconds: 0
  containers: [{name: main, image: 'kontiki-sample:v1'}]
";

fn start_containerd(dir: &Path, agent: &AgentConfig) -> KillOnDrop {
    let (lists, plugins) =
        kontiki_network::plugin::directories(&agent.data_dir, None, &agent.cni_bin_dir);
    let config = format!(
        r#"version = 3
root = "{dir}/root"
state = "{dir}/state"
disabled_plugins = ["io.containerd.nri.v1.nri", "io.containerd.internal.v1.opt"]
grpc.address = "{dir}/socket"
[plugins."io.containerd.cri.v1.runtime"]
restrict_oom_score_adj = true
disable_apparmor = true
cni = {{conf_dir = {lists:?}, bin_dirs = [{plugins:?}], use_internal_loopback = true}}
[plugins."io.containerd.cri.v1.runtime".containerd.runtimes]
runc = {{runtime_type = "io.containerd.runc.v2", options = {{Root = "{dir}/runc"}}}}
second = {{runtime_type = "io.containerd.runc.v2", options = {{Root = "{dir}/second"}}}}
"#,
        dir = dir.display(),
    );
    std::fs::write(dir.join("config.toml"), config).unwrap();
    let programs = std::env::var("KONTIKI_CONTAINERD").expect("see need_runtime_bundle");
    let log = std::fs::File::options().append(true).create(true).open(dir.join("log"));
    let process = Command::new(Path::new(&programs).join("containerd"))
        .arg("--config")
        .arg(dir.join("config.toml"))
        .env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap()))
        .stdin(Stdio::null())
        .stderr(log.unwrap())
        .spawn();
    KillOnDrop(process.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn node_runs_pods_on_an_existing_containerd_and_its_handlers() {
    // The cluster is dropped first, because its cleanup needs containerd.
    let dir = tempfile::tempdir().unwrap();
    let _containerd;
    let cluster = LocalCluster::up(1, 1);
    let config = cluster.layout.config("node-1");
    cluster.process("node-1").stop().await.unwrap();
    let cleanup = ["agent", "--cleanup", "--purge", "--config"];
    run_checked(Command::new(&cluster.binary).args(cleanup).arg(&config));

    _containerd = start_containerd(dir.path(), &kontiki_config::load(&config).unwrap());
    let socket = dir.path().join("socket");
    eventually("containerd listens", || async { socket.exists().then_some(()) }).await;
    let runtime = socket.to_str().unwrap().to_owned();
    cluster.reconfigure_node("node-1", |config| config.runtime = Some(runtime)).await;
    let kubectl = cluster.kubectl();
    eventually("the node reports containerd", || async {
        let node = kubectl.api_get("/api/v1/nodes/node-1").await.ok()?;
        let version = node["status"]["nodeInfo"]["containerRuntimeVersion"].as_str()?;
        let is_loaded = version.starts_with("containerd://")
            && cluster.kontiki(&["image", "load", "kontiki-sample:v1"]).status.success();
        is_loaded.then_some(())
    })
    .await;

    kubectl.apply(OBJECTS).await.unwrap();
    for (name, state_dir) in [("plain", "runc"), ("light", "second")] {
        wait_for_pod(&kubectl, name, &["Running"], 0).await;
        let found = pod(&kubectl, name).await.unwrap();
        let id = found["status"]["containerStatuses"][0]["containerID"].as_str().unwrap();
        let id = id.strip_prefix("containerd://").unwrap();
        assert!(dir.path().join(state_dir).join("k8s.io").join(id).is_dir(), "{name}");
    }
}
