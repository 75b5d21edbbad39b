//! Tests `kontiki import --copy-data` between two clusters. `scripts/checks/import` tests the
//! import of objects.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use kontiki_tests::{Kubectl, LocalCluster, eventually, run_checked, runtime};
use serde_json::json;

/// BusyBox with its tools on the `PATH`, as in the default image of helper pods.
const IMAGE: &str = "kontiki-test-import:v1";
const FILL: &str = "mkdir -p tables; head -c 3000000 /dev/urandom >tables/rows; echo x >.hidden
    chown -R 999:998 . ; ln -s tables/rows link; chmod 640 tables/rows; chmod 2750 tables; chmod 700 .";
const DESCRIBE: &str =
    "find . | sort | xargs stat -c '%N %u:%g %a'; md5sum .hidden tables/rows | sort";

fn build_image() {
    let folder = tempfile::tempdir().unwrap();
    let bin = folder.path().join("bin");
    let archive = folder.path().join("image.tar");
    fs::create_dir(&bin).unwrap();
    fs::copy("/bin/busybox", bin.join("busybox")).unwrap();
    let tools = run_checked(Command::new("/bin/busybox").arg("--list"));
    for tool in tools.lines().filter(|it| *it != "busybox") {
        symlink("busybox", bin.join(tool)).unwrap();
    }
    run_checked(
        Command::new("tar").arg("-cf").arg(&archive).arg("-C").arg(folder.path()).arg("bin"),
    );
    run_checked(Command::new("docker").arg("import").arg(&archive).arg(IMAGE));
}

/// A cluster whose node has the image.
fn cluster() -> LocalCluster {
    let cluster = LocalCluster::up(1, 1);
    if !runtime::is_docker() {
        cluster.run_ok(&["image", "load", IMAGE]);
    }
    cluster
}

/// Creates a claim, and a pod of the same name that mounts it.
async fn deploy(kubectl: &Kubectl, name: &str) {
    let container = json!({"name": "main", "image": IMAGE, "command": ["sleep", "3600"],
        "workingDir": "/data", "volumeMounts": [{"name": "data", "mountPath": "/data"}]});
    let objects = json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}},
        {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
            "spec": {"terminationGracePeriodSeconds": 1, "containers": [container],
                "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": name}}]}}]});
    kubectl.apply(&objects.to_string()).await.unwrap();
}

async fn in_pod(kubectl: &Kubectl, pod: &str, script: &str) -> String {
    let path = format!("/api/v1/namespaces/default/pods/{pod}");
    eventually("the pod runs", || async {
        (kubectl.api_get(&path).await.ok()?["status"]["phase"] == "Running").then_some(())
    })
    .await;
    kubectl.run(&["exec", pod, "--", "sh", "-ec", script]).await.unwrap()
}

#[tokio::test]
async fn import_copies_files_with_their_owners_and_never_over_others() {
    build_image();
    let source = cluster();
    let target = cluster();
    let old = source.kubectl();
    let new = target.kubectl();
    deploy(&old, "used").await;
    deploy(&old, "idle").await;
    let script = format!("{FILL}; {DESCRIBE}");
    let used = in_pod(&old, "used", &script).await;
    let idle = in_pod(&old, "idle", &script).await;
    old.run(&["delete", "pod", "idle"]).await.unwrap();

    let from = source.kubeconfig().display().to_string();
    let import = |flags: &[&str]| {
        let args =
            ["import", "--from-kubeconfig", &from, "--yes", "--copy-data", "--helper-image", IMAGE];
        let output = target.kontiki(&[&args[..], flags].concat());
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    };
    let refusal = import(&[]).unwrap_err();
    assert!(
        refusal.contains("no running pod mounts the PersistentVolumeClaim default/idle"),
        "{refusal}"
    );
    assert_eq!(new.run(&["get", "pvc", "-o", "name"]).await.unwrap().trim(), "");

    import(&["--skip-data", "default/idle"]).unwrap();
    assert_eq!(in_pod(&new, "used", DESCRIBE).await, used);
    import(&["--source-helper-pods"]).unwrap();
    assert_eq!(old.run(&["get", "pods", "-o", "name"]).await.unwrap().trim(), "pod/used");
    assert!(import(&[]).unwrap().contains("Nothing to import."));

    // Without the record of its copy, the claim is like any other that has data.
    new.run(&["annotate", "pvc/idle", "import.kontiki.io/data-copied-"]).await.unwrap();
    let refusal = import(&["--source-helper-pods", "--overwrite"]).unwrap_err();
    assert!(refusal.contains("the claim already has data in this cluster"), "{refusal}");
    deploy(&new, "idle").await;
    assert_eq!(in_pod(&new, "idle", DESCRIBE).await, idle);
}
