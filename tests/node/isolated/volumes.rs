//! Tests local volumes after a restore of an older snapshot, and on a full disk.

use std::fs;

use kontiki_tests::{Kubectl, LocalCluster, SmallDisk, eventually};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::workload::pods;

/// Creates a claim of 20 MiB and a Deployment that mounts it, both with this name.
async fn deploy(kubectl: &Kubectl, name: &str) {
    let container = json!({"name": "main", "image": "kontiki-sample:v1",
        "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    let objects = json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "20Mi"}}}},
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
            "spec": {"selector": {"matchLabels": {"app": name}}, "template": {
                "metadata": {"labels": {"app": name}},
                "spec": {"containers": [container], "terminationGracePeriodSeconds": 1,
                    "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]}}}}]});
    kubectl.apply(&objects.to_string()).await.unwrap();
}

async fn pod_in_phase(kubectl: &Kubectl, app: &str, phase: &str) -> Value {
    eventually(&format!("a pod of {app} is {phase}"), || async {
        let mut all = pods(kubectl, app).await.into_iter();
        all.find(|it| {
            it["status"]["phase"] == phase && it["metadata"]["deletionTimestamp"].is_null()
        })
    })
    .await
}

async fn wait_for_failed_mount(kubectl: &Kubectl, text: &str) {
    eventually(text, || async {
        let events =
            kubectl.run(&["get", "events", "--field-selector", "reason=FailedMount"]).await;
        events.ok()?.contains(text).then_some(())
    })
    .await;
}

/// The directory that the volume of the claim `db` refers to.
fn directory(cluster: &LocalCluster) -> Value {
    let listed: Value =
        serde_json::from_str(&cluster.run_ok(&["volume", "list", "--json"])).unwrap();
    let mut all = listed["directories"].as_array().unwrap().iter();
    all.find(|it| it["claim"] == "default/db" && it["volume"].is_string()).unwrap().clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn older_snapshot_does_not_revive_the_copy_of_a_node_that_was_down() {
    let cluster = LocalCluster::up(1, 2);
    let kubectl = cluster.kubectl();
    deploy(&kubectl, "db").await;
    pod_in_phase(&kubectl, "db", "Running").await;
    let old = directory(&cluster);
    let [old_node, old_name] = ["node", "name"].map(|key| old[key].as_str().unwrap());
    let new_node = if old_node == "node-1" { "node-2" } else { "node-1" };
    let snapshot = cluster.scratch().join("snapshot");
    let snapshot = snapshot.to_str().unwrap();
    cluster.run_ok(&["snapshot", "save", snapshot]);
    let choose = async |name: &str, node: &str| {
        let adopt = ["volume", "adopt", name, "--node", node, "--claim", "default/db", "--replace"];
        cluster.run_ok(&adopt);
        assert_eq!(pod_in_phase(&kubectl, "db", "Running").await["spec"]["nodeName"], node);
    };

    // Kill the old node's agent. The old pod keeps running, and the agent does not learn about the
    // new copy.
    cluster.signal(old_node, Signal::SIGKILL).await;
    fs::create_dir_all(cluster.layout.data(new_node).join("local-volumes/new")).unwrap();
    choose("new", new_node).await;
    cluster.kill_server(1).await;
    let data = cluster.layout.data("server-1");
    fs::remove_dir_all(&data).unwrap();
    cluster.run_ok(&["snapshot", "restore", snapshot, "--to", data.to_str().unwrap()]);
    cluster.restart_stopped();

    wait_for_failed_mount(&kubectl, &format!("adopt new --node {new_node}")).await;
    let running = ["get", "pods", "-o", "name", "--field-selector", "status.phase=Running"];
    assert_eq!(kubectl.run(&running).await.unwrap(), "");
    assert_eq!(directory(&cluster)["status"], "Superseded");
    let refusal = cluster.run_err(&["volume", "delete", "new", "--node", new_node]);
    assert!(refusal.contains("is the newest copy"), "{refusal}");

    cluster.signal(old_node, Signal::SIGKILL).await;
    let unknown = r#"{"status":{"conditions":[{"type":"Ready","status":"Unknown"}]}}"#;
    let plan = eventually("the node counts as dead", || async {
        kubectl
            .run(&["patch", "node", old_node, "--subresource=status", "-p", unknown])
            .await
            .ok()?;
        let output = cluster.kontiki(&["retire", old_node, "--dry-run"]);
        output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
    })
    .await;
    assert!(plan.contains(&format!("adopt new --node {new_node}")), "{plan}");
    cluster.start_node(old_node);
    kubectl
        .run(&["wait", "node", old_node, "--for=condition=Ready", "--timeout=120s"])
        .await
        .unwrap();
    choose(old_name, old_node).await;
    choose("new", new_node).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn claim_that_fills_the_disk_stops_only_its_pods_and_can_be_deleted() {
    let disk = SmallDisk::mount();
    let cluster = LocalCluster::up_in(disk.path(), 1, 1);
    let kubectl = cluster.kubectl();
    deploy(&kubectl, "db").await;
    deploy(&kubectl, "modest").await;
    pod_in_phase(&kubectl, "db", "Running").await;
    let modest = pod_in_phase(&kubectl, "modest", "Running").await;
    let volumes = cluster.layout.data("node-1").join("local-volumes");
    let file = volumes.join(directory(&cluster)["name"].as_str().unwrap()).join("file");

    fs::write(volumes.with_file_name("file"), vec![1; 30 << 20]).unwrap();
    fs::rename(volumes.with_file_name("file"), &file).unwrap();
    let evicted = pod_in_phase(&kubectl, "db", "Failed").await;
    let cause = "\"db\" of 20480Ki holds 30720Ki";
    assert!(evicted["status"]["message"].as_str().unwrap().contains(cause), "{evicted}");
    wait_for_failed_mount(&kubectl, cause).await;
    assert_eq!(directory(&cluster)["usedBytes"], 30 << 20);
    let metrics = ["get", "--raw", "/api/v1/nodes/node-1/proxy/metrics"];
    let unused = "_used_bytes{namespace=\"default\",persistentvolumeclaim=\"modest\"} 0 ";
    eventually("the metrics count only a claim's own files", || async {
        kubectl.run(&metrics).await.ok()?.contains(unused).then_some(())
    })
    .await;

    disk.exhaust(&file);
    let pressure = ["wait", "node/node-1", "--for=condition=DiskPressure", "--timeout=60s"];
    kubectl.run(&pressure).await.unwrap();
    disk.exhaust(&file);
    kubectl.run(&["delete", "deployment/db", "pvc/db", "--wait=false"]).await.unwrap();
    eventually("the files are deleted", || async { (!file.exists()).then_some(()) }).await;
    eventually("writes are accepted again", || async {
        kubectl.run(&["create", "configmap", "after"]).await.ok()
    })
    .await;
    let after = pod_in_phase(&kubectl, "modest", "Running").await;
    assert_eq!(after["metadata"]["uid"], modest["metadata"]["uid"]);
}
