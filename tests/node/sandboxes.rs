//! What the runtime is told about a pod: the labels that a kubelet sets, and its user namespace.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use kontiki_tests::runtime::is_docker;
use kontiki_tests::{Kubectl, LocalCluster, eventually};
use serde_json::{Value, json};

use crate::busybox::{IMAGE, load_busybox, run_in};
use crate::workload::{pid, pod};

async fn create(kubectl: &Kubectl, name: &str, host_users: bool, proc_mount: &str) {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {
        "hostUsers": host_users,
        "terminationGracePeriodSeconds": 0,
        "containers": [{
            "name": "main", "image": IMAGE, "command": ["/bin/busybox", "sleep", "9999"],
            "securityContext": {"procMount": proc_mount},
            "volumeMounts": [
                {"name": "scratch", "mountPath": "/scratch"},
                {"name": "about", "mountPath": "/name", "subPath": "name"},
            ],
        }],
        "volumes": [
            {"name": "scratch", "emptyDir": {}},
            {"name": "about", "downwardAPI": {"defaultMode": 0o400, "items": [
                {"path": "name", "fieldRef": {"fieldPath": "metadata.name"}},
            ]}},
        ],
    }});
    kubectl.apply(&pod.to_string()).await.unwrap();
}

async fn running(kubectl: &Kubectl, name: &str) -> Value {
    eventually(&format!("{name} runs"), || async {
        pod(kubectl, name).await.filter(|found| found["status"]["phase"] == "Running")
    })
    .await
}

/// The runtime's name and its id for the container of a pod.
fn container_id(pod: &Value) -> (&str, &str) {
    let id = pod["status"]["containerStatuses"][0]["containerID"].as_str().unwrap();
    id.split_once("://").unwrap()
}

/// The directory in `/proc` of the only process of a pod's container.
fn process(pod: &Value) -> PathBuf {
    let (_, id) = container_id(pod);
    Path::new("/proc").join(pid(id))
}

#[tokio::test(flavor = "multi_thread")]
async fn runtime_knows_the_pod_of_each_container_and_its_users() {
    load_busybox();
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    create(&kubectl, "plain", true, "Default").await;
    create(&kubectl, "masked", false, "Default").await;
    create(&kubectl, "unmasked", false, "Unmasked").await;
    check_labels(&cluster, &running(&kubectl, "plain").await).await;

    let node = kubectl.api_get("/api/v1/nodes/node-1").await.unwrap();
    let mut handlers = node["status"]["runtimeHandlers"].as_array().unwrap().iter();
    let default = handlers.find(|it| it["name"].as_str().is_none_or(str::is_empty)).unwrap();
    // runc 1.1, which tests may fall back to, has no idmapped mounts.
    let is_refused = is_docker() || cluster.run_ok(&["version"]).contains("runc 1.1.");
    assert_eq!(default["features"]["userNamespaces"] == true, !is_refused);
    if is_refused {
        check_refusal(&kubectl).await;
    } else {
        check_user_namespaces(&kubectl).await;
    }
}

async fn check_labels(cluster: &LocalCluster, pod: &Value) {
    let runtime = cluster.runtime("node-1");
    let (scheme, id) = container_id(pod);
    assert_eq!(scheme, runtime.capabilities().name);
    let uid = pod["metadata"]["uid"].as_str().unwrap();
    let find = async |container: &str| {
        let listed = runtime.list(vec![
            ("io.kubernetes.pod.uid", uid.to_owned()),
            ("io.kubernetes.pod.name", "plain".to_owned()),
            ("io.kubernetes.pod.namespace", "default".to_owned()),
            ("io.kubernetes.container.name", container.to_owned()),
        ]);
        listed.await.unwrap().pop().unwrap()
    };
    let sandbox = find("POD").await;
    let main = find("main").await;
    assert_eq!(main.id, id);
    assert_eq!(main.labels["io.kubernetes.sandbox.id"], sandbox.id);
    assert_eq!(main.labels["io.kubernetes.docker.type"], "container");
    assert_eq!(sandbox.labels["io.kubernetes.docker.type"], "podsandbox");
}

async fn check_refusal(kubectl: &Kubectl) {
    let path = "/api/v1/namespaces/default/events?fieldSelector=involvedObject.name=masked";
    eventually("the pod is refused with the reason", || async {
        let events = kubectl.api_get(path).await.ok()?.to_string();
        events.contains("does not support user namespaces").then_some(())
    })
    .await;
    assert_eq!(pod(kubectl, "masked").await.unwrap()["status"]["phase"], "Pending");
}

async fn check_user_namespaces(kubectl: &Kubectl) {
    let mut roots = Vec::new();
    for name in ["masked", "unmasked"] {
        let process = process(&running(kubectl, name).await);
        let root = fs::metadata(&process).unwrap().uid();
        assert!(root >= 65_536, "{root}");
        for file in ["uid_map", "gid_map"] {
            let map = fs::read_to_string(process.join(file)).unwrap();
            let numbers: Vec<u32> = map.split_whitespace().map(|it| it.parse().unwrap()).collect();
            assert_eq!(numbers, [0, root, 65_536]);
        }
        roots.push(root);

        // Only an idmapped mount lets the pod's root read a file that only the machine's root may.
        let run = async |applet: &[&str]| run_in(kubectl, name, applet).await.unwrap();
        assert_eq!(run(&["cat", "/name"]).await.trim(), name);
        run(&["touch", "/scratch/file"]).await;
        assert_eq!(run(&["stat", "-c", "%u", "/scratch/file"]).await.trim(), "0");
        let mounts = run(&["cat", "/proc/mounts"]).await;
        assert_eq!(mounts.contains(" /proc/sys "), name == "masked", "{mounts}");
    }
    assert_ne!(roots[0], roots[1]);
}
