//! `kontiki snapshot`: saving with the cluster's keys, inspecting, restoring, detecting corruption,
//! and retention.

use std::os::unix::fs::PermissionsExt as _;

use kontiki_pki::SERVER_FILES;
use kontiki_server::KEYRING_FILE;
use kontiki_tests::LocalCluster;

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_restores_unless_it_is_corrupt() {
    let cluster = LocalCluster::up(1, 0);
    let kubectl = cluster.kubectl();
    kubectl
        .apply("{\"apiVersion\":\"v1\",\"kind\":\"ConfigMap\",\"metadata\":{\"name\":\"kept\"}}")
        .await
        .unwrap();
    let file = cluster.scratch().join("cluster.snapshot");
    let path = file.to_str().unwrap();
    cluster.run_ok(&["snapshot", "save", path]);
    let output = cluster.kontiki(&["snapshot", "status", path, "--json"]);
    let status: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(status["revision"].as_u64().unwrap() > 0, "{status}");
    let mut keys = SERVER_FILES.to_vec();
    keys.push(KEYRING_FILE);
    keys.sort_unstable();
    assert_eq!(status["keys"], serde_json::json!(keys));
    let mode = std::fs::metadata(&file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "a snapshot holds keys and Secrets");

    let restored = cluster.scratch().join("restored");
    let dir = restored.to_str().unwrap();
    cluster.run_ok(&["snapshot", "restore", path, "--to", dir]);
    for name in keys {
        let key = std::fs::metadata(restored.join("pki").join(name)).unwrap();
        assert_eq!(key.permissions().mode() & 0o777, 0o600, "{name}");
    }
    let output = cluster.kontiki(&["snapshot", "restore", path, "--to", dir]);
    assert!(!output.status.success(), "restored into a non-empty directory");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(stderr.contains("is not empty"), "{stderr}");

    let mut bytes = std::fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    let damaged = cluster.scratch().join("damaged.snapshot");
    std::fs::write(&damaged, bytes).unwrap();
    let other = cluster.scratch().join("other");
    let args = ["snapshot", "restore", damaged.to_str().unwrap(), "--to", other.to_str().unwrap()];
    cluster.run_err(&args);
    assert!(!other.exists(), "the failed restore left files behind");
}

#[tokio::test(flavor = "multi_thread")]
async fn keep_only_removes_the_clusters_own_snapshots() {
    let cluster = LocalCluster::up(1, 0);
    let other_cluster = LocalCluster::up(1, 0);
    let dir = tempfile::tempdir().unwrap();
    let files = || {
        let entries = std::fs::read_dir(&dir).unwrap();
        entries.map(|it| it.unwrap().path()).collect::<Vec<_>>()
    };
    let save = ["snapshot", "save", dir.path().to_str().unwrap(), "--keep", "2"];
    other_cluster.run_ok(&save);
    std::fs::write(dir.path().join("kontiki-20200101T000000Z.snapshot"), "?").unwrap();
    let foreign = files();
    for _ in 0..4 {
        cluster.run_ok(&save);
    }
    assert!(foreign.iter().all(|file| file.exists()));
    assert_eq!(files().len(), foreign.len() + 2, "{:?}", files());
}
