//! A volume of a CSI driver without sidecars, from its claim to its end: made, attached, mounted, grown, and all of it undone.

mod driver;

use driver::Driver;
use kontiki_tests::{Kubectl, LocalCluster, eventually};
use serde_json::Value;

use crate::workload::pid;

fn manifest(driver: &str) -> String {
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
  accessModes: [ReadWriteOnce]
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

/// Whoever may make claims and pods names the volume of somebody else.
fn thief(volume: &str) -> String {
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

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_of_a_driver_is_made_attached_mounted_grown_and_undone() {
    let cluster = LocalCluster::up(1, 1);
    let kubectl = cluster.kubectl();
    let driver = Driver::start(cluster.scratch()).await;
    eventually("the node tells of the driver", || async {
        let node = get(&kubectl, "csinode", "node-1").await?;
        let drivers = node["spec"]["drivers"].as_array()?.clone();
        let mut own = drivers.iter().filter(|it| it["name"] == *driver.name);
        (own.next()?["nodeID"] == driver::NODE_ID).then_some(())
    })
    .await;
    kubectl.apply(&manifest(&driver.name)).await.unwrap();
    let pod = eventually("the pod runs with its volume", || async {
        let pod = get(&kubectl, "pod", "user").await?;
        (pod["status"]["phase"] == "Running").then_some(pod)
    })
    .await;
    let id = pod["status"]["containerStatuses"][0]["containerID"].as_str();
    let container = id.unwrap().trim_start_matches("docker://");
    let file = format!("/proc/{}/root/data/file", pid(container));
    std::fs::write(&file, "kept").unwrap();
    let claim = get(&kubectl, "pvc", "data").await.unwrap();
    let volume = claim["spec"]["volumeName"].as_str().unwrap();
    let kept = driver.folder(volume).join("file");
    assert_eq!(std::fs::read_to_string(&kept).unwrap(), "kept");
    let group = std::os::unix::fs::MetadataExt::gid(&std::fs::metadata(&kept).unwrap());
    assert_eq!(group, 4321, "what is made within is the group's");
    grown(&kubectl).await;
    kept_from_others(&kubectl, volume).await;

    kubectl.run(&["delete", "pod", "user"]).await.unwrap();
    kubectl.run(&["delete", "pvc", "data"]).await.unwrap();
    eventually("the volume is gone", || async {
        get(&kubectl, "pv", volume).await.is_none().then_some(())
    })
    .await;
    assert!(!driver.folder(volume).exists());
    let pods = std::path::Path::new("/var/lib/kubelet/pods");
    assert!(pods.exists(), "drivers have it mounted");
    let all = kubectl.json(&["get", "volumeattachments"]).await.unwrap();
    assert_eq!(all["items"].as_array().unwrap().len(), 0, "{all}");
    let calls = [
        "CreateVolume",
        "ControllerPublishVolume",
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

async fn kept_from_others(kubectl: &Kubectl, volume: &str) {
    kubectl.apply(&thief(volume)).await.unwrap();
    let of_thief = "involvedObject.name=thief,reason=FailedMount";
    eventually("the volume is refused to another claim", || async {
        let events = ["get", "events", "--field-selector", of_thief];
        let events = kubectl.json(&events).await.ok()?;
        let mut events = events["items"].as_array()?.iter();
        let why = "is not bound to persistentvolumeclaim \"thief\"";
        let told = events.any(|it| it["message"].as_str().is_some_and(|it| it.contains(why)));
        told.then_some(())
    })
    .await;
    let both = ["delete", "pod/thief", "pvc/thief"];
    kubectl.run(&both).await.unwrap();
}

async fn grown(kubectl: &Kubectl) {
    let wish = r#"{"spec":{"resources":{"requests":{"storage":"2Gi"}}}}"#;
    let patch = ["patch", "pvc", "data", "-p", wish];
    kubectl.run(&patch).await.unwrap();
    eventually("the claim has what it asked for", || async {
        let claim = get(kubectl, "pvc", "data").await?;
        (claim["status"]["capacity"]["storage"] == "2Gi").then_some(())
    })
    .await;
}
