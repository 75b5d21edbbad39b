//! The support bundle that `kontiki debug` collects.

use std::collections::BTreeMap;
use std::path::Path;

use kontiki_tests::LocalCluster;
use serde_json::json;

/// A secret value that the bundle must not contain.
const CANARY: &str = "canary-7f3a9c";

#[tokio::test(flavor = "multi_thread")]
async fn debug_bundle_contains_no_secrets() {
    let cluster = LocalCluster::up(1, 0);
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"},
        "stringData": {"password": CANARY},
    });
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "annotations": {"a": CANARY}},
        "spec": {"containers": [{"name": "c", "image": "none:1", "env": [{"name": "E", "value": CANARY}]}]},
    });
    for object in [secret, pod] {
        cluster.kubectl().apply(&object.to_string()).await.unwrap();
    }
    let file = cluster.scratch().join("debug.tar.gz");
    let dir = cluster.layout.dir();
    let path = file.to_str().unwrap();
    cluster.run_ok(&[
        "debug",
        "--data-dir",
        dir.to_str().unwrap(),
        "--file",
        cluster.kubeconfig().to_str().unwrap(),
        "--file",
        cluster.layout.admin_token().to_str().unwrap(),
        "--file",
        cluster.layout.pki().join("tokens.csv").to_str().unwrap(),
        "--output",
        path,
    ]);
    let file = std::fs::File::open(&file).unwrap();
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(file));
    archive.unpack(cluster.scratch()).unwrap();
    let bundle = cluster.scratch().join("kontiki-debug");
    let mut texts = BTreeMap::new();
    read_all(&bundle, &bundle, &mut texts);
    let admin_token = std::fs::read_to_string(cluster.layout.admin_token()).unwrap();
    let kubeconfig = std::fs::read_to_string(cluster.kubeconfig()).unwrap();
    let (_, admin_key) = kubeconfig.split_once("client-key-data: ").unwrap();
    for secret in [CANARY, "PRIVATE KEY", admin_token.trim(), &admin_key[..100]] {
        let leak = texts.iter().find(|(_, text)| text.contains(secret));
        assert_eq!(leak.map(|(name, _)| name), None, "leaks {secret}");
    }
    for name in [
        "cluster/status.txt",
        "replicas/1/metrics.txt",
        "objects/pods.json",
        "files/logs/server-1.log",
        "files/cluster/kubeconfig",
    ] {
        let text = texts.get(name);
        let names = texts.keys();
        assert!(text.is_some_and(|text| text.len() > 50), "{name} of {names:?}");
    }
}

fn read_all(root: &Path, dir: &Path, texts: &mut BTreeMap<String, String>) {
    for entry in std::fs::read_dir(dir).unwrap().flatten() {
        let path = entry.path();
        if path.is_dir() {
            read_all(root, &path, texts);
        } else {
            let name = path.strip_prefix(root).unwrap().to_str().unwrap();
            texts.insert(name.to_owned(), std::fs::read_to_string(&path).unwrap());
        }
    }
}
