//! Containers that must run once do, whatever happens to the engine's containers.

use kontiki_tests::{Kubectl, LocalCluster, eventually};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::workload::{container_id, docker, get, pid, pod};

/// Waits until a pod satisfies a condition, and returns it.
async fn pod_where(kubectl: &Kubectl, name: &str, what: &str, holds: fn(&Value) -> bool) -> Value {
    eventually(what, || async {
        let found = pod(kubectl, name).await;
        found.filter(|found| holds(&found["status"]))
    })
    .await
}

async fn create(kubectl: &Kubectl, name: &str, policy: &str, containers: Value) {
    let spec = json!({
        "restartPolicy": policy, "terminationGracePeriodSeconds": 1, "nodeName": "node-1", "containers": containers,
    });
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec});
    kubectl.apply(&pod.to_string()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn results_stay_when_containers_are_removed_and_the_cluster_restarts() {
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    let containers = json!([
        {"name": "a", "image": "kontiki-sample:v1", "args": ["--exit", "3"]},
        {"name": "b", "image": "kontiki-sample:v1"},
    ]);
    create(&kubectl, "once", "Never", containers).await;
    let before = pod_where(&kubectl, "once", "the pod is half done", |status| {
        let state = |idx: usize| &status["containerStatuses"][idx]["state"];
        state(0)["terminated"]["exitCode"] == 3 && state(1)["running"].is_object()
    })
    .await;
    let finished = container_id(&before, 0);
    cluster.runtime("node-1").remove(&finished).await.unwrap();
    cluster.run_ok(&["down", "--now"]);
    cluster.restart_stopped();
    let after =
        pod_where(&kubectl, "once", "the pod has failed", |status| status["phase"] == "Failed")
            .await;
    let status = |pod: &Value, idx: usize| pod["status"]["containerStatuses"][idx].clone();
    assert_eq!(status(&after, 0), status(&before, 0));
    assert_eq!(container_id(&after, 1), container_id(&before, 1));
    let lost = &status(&after, 1)["state"]["terminated"];
    assert_eq!(lost["reason"], "ContainerStatusUnknown");
    assert_eq!(lost["exitCode"], 137);
}

#[tokio::test(flavor = "multi_thread")]
async fn pod_is_reachable_again_after_a_restart_of_its_pause_container() {
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    let containers = json!([{"name": "web", "image": "kontiki-sample:v1"}]);
    create(&kubectl, "web", "Always", containers).await;
    let before = pod_where(&kubectl, "web", "the pod runs", |status| {
        status["containerStatuses"][0]["ready"] == true
    })
    .await;
    let web = cluster.runtime("node-1").inspect(&container_id(&before, 0)).await.unwrap();
    let sandbox = &web.labels[kontiki_runtime::labels::SANDBOX];
    if kontiki_tests::runtime::is_docker() {
        assert_eq!(&docker(&["restart", "-t", "0", sandbox]), sandbox);
    } else {
        // containerd cannot restart a sandbox.
        kill(Pid::from_raw(pid(sandbox).parse().unwrap()), Signal::SIGKILL).unwrap();
    }
    eventually("the pod answers from a new container", || async {
        let status = pod(&kubectl, "web").await?["status"].take();
        let address = format!("{}:8080", status["podIP"].as_str()?);
        (status["containerStatuses"][0]["restartCount"] == 1).then_some(())?;
        get(&address).await
    })
    .await;
}
