//! A Docker Engine that hangs or runs out of disk: the node reports the problem, its agent stays
//! up, and unrelated pods keep running.

use std::io::Write as _;

use kontiki_tests::{Kubectl, LocalCluster, eventually_within};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::{Engine, TIMEOUT, wait_for_pod};
use crate::workload::{get, pod};

/// Creates a sample pod that is bound to the node, regardless of the node's conditions.
async fn create(kubectl: &Kubectl, name: &str) {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "nodeName": "node-1", "terminationGracePeriodSeconds": 0,
        "containers": [{"name": "main", "image": "kontiki-sample:v1"}]}});
    kubectl.apply(&pod.to_string()).await.unwrap();
}

/// Like `create`, and returns the status once the pod runs.
async fn run(kubectl: &Kubectl, name: &str) -> Value {
    create(kubectl, name).await;
    wait_for_pod(kubectl, name, &["Running"], 0).await;
    status(kubectl, name).await
}

async fn status(kubectl: &Kubectl, name: &str) -> Value {
    pod(kubectl, name).await.unwrap()["status"].take()
}

/// Asserts that a pod still has the same container, and that it responds.
async fn assert_untouched(kubectl: &Kubectl, name: &str, before: &Value) {
    let now = status(kubectl, name).await;
    assert_eq!(now["containerStatuses"], before["containerStatuses"]);
    let address = format!("{}:8080", now["podIP"].as_str().unwrap());
    eventually_within(TIMEOUT, "the pod responds", || get(&address)).await;
}

/// Waits until a condition of the node has a status, and returns its message.
async fn condition(kubectl: &Kubectl, type_: &str, status: &str) -> String {
    eventually_within(TIMEOUT, &format!("{type_} is {status}"), || async {
        let node = kubectl.api_get("/api/v1/nodes/node-1").await.ok()?;
        let mut conditions = node["status"]["conditions"].as_array()?.iter();
        let found = conditions.find(|it| it["type"] == type_ && it["status"] == status)?;
        found["message"].as_str().map(str::to_owned)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn hung_engine_makes_the_node_not_ready_and_keeps_its_pods() {
    let engine = Engine::start().await;
    let cluster = LocalCluster::up_with(1, 1, vec![("DOCKER_HOST", engine.host())], &[]);
    let kubectl = cluster.kubectl();
    let before = run(&kubectl, "before").await;

    engine.signal(Signal::SIGSTOP);
    create(&kubectl, "meanwhile").await;
    // `Unknown` would mean that the agent hangs as well.
    let message = condition(&kubectl, "Ready", "False").await;
    assert!(message.contains("container runtime is down"), "{message}");
    assert_untouched(&kubectl, "before", &before).await;

    engine.signal(Signal::SIGCONT);
    condition(&kubectl, "Ready", "True").await;
    wait_for_pod(&kubectl, "meanwhile", &["Running"], 0).await;
    assert_untouched(&kubectl, "before", &before).await;
    let containers = engine.pod_containers();
    assert_eq!(containers.lines().count(), 4, "expected two pods with their pause containers");
}

#[tokio::test(flavor = "multi_thread")]
async fn disk_pressure_evicts_only_the_pod_that_fills_the_disk() {
    let engine = Engine::start_with_disk(Some("64m")).await;
    // The whole disk is smaller than a local cluster's threshold.
    let config = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&config, "[agent.eviction-hard]\n'nodefs.available' = '5%'").unwrap();
    let flags = ["--config", config.path().to_str().unwrap()];
    let cluster = LocalCluster::up_with(1, 1, vec![("DOCKER_HOST", engine.host())], &flags);
    let kubectl = cluster.kubectl();
    let modest = run(&kubectl, "modest").await;
    let greedy = run(&kubectl, "greedy").await;

    let id = greedy["containerStatuses"][0]["containerID"].as_str();
    let id = id.unwrap().trim_start_matches("docker://");
    let pid = engine.docker(&["inspect", "-f", "{{.State.Pid}}", id]);
    let path = format!("/proc/{}/root/hoard", pid.unwrap().trim());
    let mut filler = std::fs::File::create(path).unwrap();
    let full = std::iter::repeat_with(|| filler.write_all(&[1; 4096])).find_map(Result::err);
    assert_eq!(full.unwrap().kind(), std::io::ErrorKind::StorageFull);
    drop(filler);

    condition(&kubectl, "DiskPressure", "True").await;
    let evicted = eventually_within(TIMEOUT, "the greedy pod has ended", || async {
        Some(status(&kubectl, "greedy").await).filter(|it| it["phase"] == "Failed")
    })
    .await;
    assert_eq!(evicted["reason"], "Evicted", "{evicted}");
    eventually_within(TIMEOUT, "its container is removed", || async {
        engine.docker(&["inspect", id]).is_none().then_some(())
    })
    .await;
    assert_untouched(&kubectl, "modest", &modest).await;
}
