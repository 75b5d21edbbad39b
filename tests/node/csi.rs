//! The lifecycle of a CSI volume without sidecars: provision, attach, mount, expand, and the
//! reverse.

mod driver;

use driver::Driver;
use kontiki_tests::{Kubectl, LocalCluster, eventually};
use serde_json::{Value, json};

use crate::workload::{container_id, pid};

fn manifest(driver: &str, access_mode: &str) -> String {
    format!(
        "apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {{name: {driver}, annotations: {{storage.kontiki.io/controller: 'true'}}}}
spec: {{attachRequired: true, fsGroupPolicy: File}}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {{name: disks}}
provisioner: {driver}
allowVolumeExpansion: true
parameters: {{speed: fast, csi.storage.k8s.io/fstype: ext4}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: data}}
spec:
  storageClassName: disks
  accessModes: [{access_mode}]
  resources: {{requests: {{storage: 1Gi}}}}
---
apiVersion: v1
kind: Pod
metadata: {{name: user}}
spec:
  terminationGracePeriodSeconds: 0
  securityContext: {{fsGroup: 4321}}
  containers: [{{name: main, image: 'kontiki-sample:v1', volumeMounts: [{{name: v, mountPath: /data}}]}}]
  volumes: [{{name: v, persistentVolumeClaim: {{claimName: data}}}}]
"
    )
}

/// A claim and a pod that try to use a volume that is bound to another claim.
fn foreign_claim(volume: &str) -> String {
    format!(
        "apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: thief}}
spec:
  storageClassName: disks
  volumeName: {volume}
  accessModes: [ReadWriteOnce]
  resources: {{requests: {{storage: 1Gi}}}}
---
apiVersion: v1
kind: Pod
metadata: {{name: thief}}
spec:
  nodeName: node-1
  terminationGracePeriodSeconds: 0
  containers: [{{name: main, image: 'kontiki-sample:v1', volumeMounts: [{{name: v, mountPath: /data}}]}}]
  volumes: [{{name: v, persistentVolumeClaim: {{claimName: thief}}}}]
"
    )
}

async fn get(kubectl: &Kubectl, kind: &str, name: &str) -> Option<Value> {
    kubectl.json(&["get", kind, name]).await.ok()
}

async fn start_driver_and_pod(cluster: &LocalCluster) -> (Driver, Value) {
    start_with_access_mode(cluster, "ReadWriteOnce").await
}

async fn start_with_access_mode(cluster: &LocalCluster, mode: &str) -> (Driver, Value) {
    let kubectl = cluster.kubectl();
    let driver = Driver::start(cluster.scratch()).await;
    eventually("the CSINode lists the driver", || async {
        let node = get(&kubectl, "csinode", "node-1").await?;
        let drivers = node["spec"]["drivers"].as_array()?.clone();
        let mut registered = drivers.iter().filter(|it| it["name"] == *driver.name);
        (registered.next()?["nodeID"] == driver::NODE_ID).then_some(())
    })
    .await;
    kubectl.apply(&manifest(&driver.name, mode)).await.unwrap();
    let pod = eventually("the pod runs with its volume", || async {
        let pod = get(&kubectl, "pod", "user").await?;
        (pod["status"]["phase"] == "Running").then_some(pod)
    })
    .await;
    (driver, pod)
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_the_cluster_lets_the_driver_unmount_its_volumes() {
    let cluster = LocalCluster::up(1, 1);
    let (driver, pod) = start_driver_and_pod(&cluster).await;
    cluster.run_ok(&["down"]);
    let calls = driver.calls();
    assert_eq!(calls[calls.len() - 2..], ["NodeUnpublishVolume", "NodeUnstageVolume"]);
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(!mounts.contains(pod["metadata"]["uid"].as_str().unwrap()), "{mounts}");
}

#[tokio::test(flavor = "multi_thread")]
async fn csi_volume_is_provisioned_mounted_expanded_and_deleted() {
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    let (driver, pod) = start_driver_and_pod(&cluster).await;
    let container = container_id(&pod, 0);
    let file = format!("/proc/{}/root/data/file", pid(&container));
    std::fs::write(&file, "kept").unwrap();
    let claim = get(&kubectl, "pvc", "data").await.unwrap();
    let volume = claim["spec"]["volumeName"].as_str().unwrap();
    let kept = driver.dir(volume).join("file");
    assert_eq!(std::fs::read_to_string(&kept).unwrap(), "kept");
    let group = std::os::unix::fs::MetadataExt::gid(&std::fs::metadata(&kept).unwrap());
    assert_eq!(group, 4321, "new files must belong to the fsGroup");
    check_expansion(&kubectl).await;
    check_foreign_claim_is_rejected(&kubectl, volume).await;
    check_inline_volume_is_rejected(&kubectl, &driver.name).await;

    kubectl.run(&["delete", "pod", "user"]).await.unwrap();
    kubectl.run(&["delete", "pvc", "data"]).await.unwrap();
    eventually("the volume is gone", || async {
        get(&kubectl, "pv", volume).await.is_none().then_some(())
    })
    .await;
    assert!(!driver.dir(volume).exists());
    let pods = std::path::Path::new("/var/lib/kubelet/pods");
    assert!(pods.exists(), "drivers mount this directory, so it must stay");
    let all = kubectl.json(&["get", "volumeattachments"]).await.unwrap();
    assert_eq!(all["items"].as_array().unwrap().len(), 0, "{all}");
    let calls = [
        "CreateVolume",
        "ControllerPublishVolume",
        "NodeStageVolume",
        "NodePublishVolume",
        "NodeStageVolume",
        "NodePublishVolume",
        "ControllerExpandVolume",
        "NodeExpandVolume",
        "NodeUnpublishVolume",
        "NodeUnstageVolume",
        "ControllerUnpublishVolume",
        "DeleteVolume",
    ];
    assert_eq!(driver.calls(), calls);
}

#[tokio::test(flavor = "multi_thread")]
async fn pod_ends_although_its_volume_cannot_be_unstaged_or_staged() {
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    let (driver, _) = start_driver_and_pod(&cluster).await;
    let last_call = || driver.calls().pop().unwrap();
    let is_attached = async || {
        let all = kubectl.json(&["get", "volumeattachments"]).await.unwrap();
        !all["items"].as_array().unwrap().is_empty()
    };

    driver.refuse(Some("NodeUnstageVolume"));
    kubectl.run(&["delete", "pod", "user"]).await.unwrap();
    eventually("the driver is asked to unstage", || async {
        (last_call() == "NodeUnstageVolume").then_some(())
    })
    .await;
    let n_attempts = driver.count("NodeUnstageVolume");
    eventually("the call is repeated", || async {
        (driver.count("NodeUnstageVolume") > n_attempts).then_some(())
    })
    .await;
    assert!(is_attached().await, "a staged volume must not be detached");
    driver.refuse(Some("NodeStageVolume"));
    eventually("the volume is detached", || async { (!is_attached().await).then_some(()) }).await;

    kubectl.apply(&manifest(&driver.name, "ReadWriteOnce")).await.unwrap();
    eventually("the driver is asked to stage", || async {
        (last_call() == "NodeStageVolume").then_some(())
    })
    .await;
    kubectl.run(&["delete", "pod", "user"]).await.unwrap();
    eventually("the volume is detached", || async { (!is_attached().await).then_some(()) }).await;
    let calls = driver.calls();
    assert_eq!(calls[calls.len() - 2..], ["NodeStageVolume", "ControllerUnpublishVolume"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn exclusive_volume_is_published_for_one_pod_at_a_time() {
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    let (driver, first) = start_with_access_mode(&cluster, "ReadWriteOncePod").await;
    let n_calls = driver.count("NodePublishVolume");
    // The copied spec already names a node, so the second pod bypasses the scheduler.
    let second = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "second"}, "spec": first["spec"]});
    kubectl.apply(&second.to_string()).await.unwrap();
    let selector = "involvedObject.name=second,reason=FailedMount";
    eventually("the second pod is told why it waits", || async {
        let events = kubectl.run(&["get", "events", "--field-selector", selector]).await.ok()?;
        events.contains("already in use by another pod").then_some(())
    })
    .await;
    assert_eq!(driver.count("NodePublishVolume"), n_calls);

    kubectl.run(&["delete", "pod", "user"]).await.unwrap();
    eventually("the driver is asked to publish the volume for the second pod", || async {
        (driver.count("NodePublishVolume") > n_calls).then_some(())
    })
    .await;
}

async fn check_foreign_claim_is_rejected(kubectl: &Kubectl, volume: &str) {
    kubectl.apply(&foreign_claim(volume)).await.unwrap();
    let selector = "involvedObject.name=thief,reason=FailedMount";
    eventually("the other claim fails to mount", || async {
        let events = ["get", "events", "--field-selector", selector];
        let events = kubectl.json(&events).await.ok()?;
        let mut events = events["items"].as_array()?.iter();
        let expected = "is not bound to persistentvolumeclaim \"thief\"";
        let reported =
            events.any(|it| it["message"].as_str().is_some_and(|it| it.contains(expected)));
        reported.then_some(())
    })
    .await;
    let both = ["delete", "pod/thief", "pvc/thief"];
    kubectl.run(&both).await.unwrap();
}

async fn check_inline_volume_is_rejected(kubectl: &Kubectl, driver: &str) {
    let container = json!({"name": "main", "image": "kontiki-sample:v1",
        "volumeMounts": [{"name": "v", "mountPath": "/data"}]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "inline"},
        "spec": {"containers": [container], "volumes": [{"name": "v", "csi": {"driver": driver}}]}});
    kubectl.apply(&pod.to_string()).await.unwrap();
    eventually("the inline volume fails to mount", || async {
        let events = kubectl.run(&["get", "events"]).await.ok()?;
        events.contains("volume mode \"Ephemeral\" not supported").then_some(())
    })
    .await;
    kubectl.run(&["delete", "pod", "inline"]).await.unwrap();
}

async fn check_expansion(kubectl: &Kubectl) {
    let request = r#"{"spec":{"resources":{"requests":{"storage":"2Gi"}}}}"#;
    let patch = ["patch", "pvc", "data", "-p", request];
    kubectl.run(&patch).await.unwrap();
    eventually("the claim has the new capacity", || async {
        let claim = get(kubectl, "pvc", "data").await?;
        (claim["status"]["capacity"]["storage"] == "2Gi").then_some(())
    })
    .await;
}
