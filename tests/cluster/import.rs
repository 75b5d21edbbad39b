//! Tests `kontiki import` between two control planes.

use kontiki_tests::{Kubectl, LocalCluster, eventually};
use serde_json::json;

/// Creates a volume that counts as provisioned, and that the claim `data` binds.
async fn create_volume(kubectl: &Kubectl, name: &str, policy: &str) {
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {"name": name, "annotations": {"pv.kubernetes.io/provisioned-by": "example.com/disks"}},
        "spec": {"storageClassName": "", "persistentVolumeReclaimPolicy": policy,
            "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/unused"}}});
    kubectl.apply(&volume.to_string()).await.unwrap();
    eventually("the claim is bound", || async {
        let claim = kubectl.api_get("/api/v1/namespaces/default/persistentvolumeclaims/data").await;
        (claim.ok()?["spec"]["volumeName"] == name).then_some(())
    })
    .await;
}

#[tokio::test]
async fn retained_volume_is_named_until_its_successor_is_retained() {
    let source = LocalCluster::up(1, 0);
    let target = LocalCluster::up(1, 0);
    let old = source.kubectl();
    let new = target.kubectl();
    let objects = json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
            "spec": {"storageClassName": "", "accessModes": ["ReadWriteOnce"],
                "resources": {"requests": {"storage": "1Gi"}}}},
        {"apiVersion": "v1", "kind": "ConfigMap", "data": {"corp.server": "corp:53 {}"},
            "metadata": {"name": "coredns-custom", "namespace": "kube-system"}}]});
    old.apply(&objects.to_string()).await.unwrap();
    create_volume(&old, "old", "Retain").await;
    let from = source.kubeconfig().display().to_string();
    let import =
        || target.run_ok(&["import", "--from-kubeconfig", &from, "-n", "default", "--yes"]);

    let report = import();
    assert!(report.contains("no volume yet") && report.contains("coredns-custom"), "{report}");
    create_volume(&new, "new", "Delete").await;
    import();
    let volume = new.api_get("/api/v1/persistentvolumes/new").await.unwrap();
    assert_eq!(volume["spec"]["persistentVolumeReclaimPolicy"], "Retain");
}
