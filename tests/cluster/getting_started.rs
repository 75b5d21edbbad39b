//! `kontiki version`, and the manifests directory that a replica applies automatically.

use kontiki_tests::{CONFIG_MAPS, LocalCluster, eventually};
use serde_json::Value;

#[tokio::test(flavor = "multi_thread")]
async fn version_reports_client_and_server() {
    let cluster = LocalCluster::up(1, 0);
    let versions: Value = serde_json::from_str(&cluster.run_ok(&["version", "--json"])).unwrap();
    let client = &versions["clientVersion"];
    let server = &versions["serverVersion"];
    assert_eq!(client["gitCommit"], server["gitCommit"], "{versions:#}");
    let short = cluster.run_ok(&["--version"]);
    let short = short.trim().strip_prefix("kontiki ").unwrap();
    let output = cluster.run_ok(&["version"]);
    assert!(output.starts_with(&format!("Client Version: v{short}\n")), "{output}");
    assert!(output.contains("Server Version: v1."), "{output}");

    cluster.run_ok(&["down"]);
    let output = cluster.run_ok(&["version"]);
    assert!(output.contains("no API server answers"), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_applies_manifests_and_reports_invalid_ones() {
    let cluster = LocalCluster::up(3, 0);
    let kubectl = cluster.kubectl();
    let follower = format!("server-{}", cluster.leader().await % 3 + 1);
    let file = cluster.layout.data(&follower).join("manifests/app.yaml");
    for color in ["red", "green"] {
        let app = format!(
            "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: app}}\ndata: {{color: {color}}}\n"
        );
        std::fs::write(&file, app).unwrap();
        eventually("the file is applied", || async {
            let found = kubectl.api_get(&format!("{CONFIG_MAPS}/app")).await.ok()?;
            (found["data"]["color"] == color).then_some(())
        })
        .await;
    }

    std::fs::write(&file, "kind: ConfigMap\n").unwrap();
    eventually("an event names the file", || async {
        let events = kubectl.run(&["get", "events"]).await.ok()?;
        events.contains("manifest/app.yaml").then_some(())
    })
    .await;
    std::fs::remove_file(&file).unwrap();
    kubectl.run(&["get", "configmap", "app"]).await.unwrap();
}
