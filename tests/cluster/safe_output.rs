//! Commands never print Secret values, and neither commands nor logs print control characters.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_tests::LocalCluster;
use serde_json::{Value, json};

use crate::reconfigure::{log, wait_for_log};

const VALUES: [&str; 3] = ["old-canary", "new-canary", "4711471147"];

/// The stdout and stderr of a command, whether or not it succeeds.
fn output(cluster: &LocalCluster, args: &[&str]) -> String {
    let output = cluster.kontiki(args);
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn secret(namespace: &str, field: &str, value: Value) -> String {
    let metadata = json!({"name": "db", "namespace": namespace});
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, field: {"password": value}})
        .to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_never_print_secret_values() {
    let cluster = LocalCluster::up(1, 0);
    let check = |args: &[&str], expected: &str| {
        let text = output(&cluster, args);
        assert!(text.contains(expected), "{args:?}: {text}");
        for value in VALUES {
            let leaks = text.contains(value) || text.contains(&STANDARD.encode(value));
            assert!(!leaks, "{args:?}: {text}");
        }
    };
    // kubectl copies the manifest into an annotation.
    let old = secret("default", "stringData", VALUES[0].into());
    cluster.kubectl().apply(&old).await.unwrap();
    let path = cluster.scratch().join("secret.yaml");
    let file = path.to_str().unwrap();
    for (manifest, expected) in [
        (secret("missing", "stringData", VALUES[1].into()), "db"),
        (secret("default", "data", VALUES[1].into()), "db"),
        (secret("default", "stringData", 4_711_471_147_u64.into()), "db"),
        (format!("a: {}\nb: c: d\n", VALUES[1]), "line 2"),
        (secret("default", "stringData", VALUES[1].into()), "db"),
    ] {
        std::fs::write(&path, manifest).unwrap();
        check(&["plan", "-f", file], expected);
        check(&["plan", "-f", file, "--json"], expected);
        check(&["apply", "-f", file], expected);
    }
    check(&["diff", "secret/db"], "data.password");
    check(&["history", "secret/db"], "data.password");
    check(&["history", "secret/db", "--json"], "password");
    check(&["undo", "secret/db"], "was restored");
    let revealed = cluster.run_ok(&["history", "secret/db", "--json", "--show-secrets"]);
    assert!(revealed.contains(&STANDARD.encode(VALUES[1])), "{revealed}");

    std::fs::write(&path, format!("token: {}\nb: c: d\n", VALUES[1])).unwrap();
    check(&["status", "--kubeconfig", file], "line 2");
    check(&["compose", "-f", file, "convert"], "line 2");
    let compose = format!("x-a:\n  KEY: {}${{", VALUES[1]);
    std::fs::write(&path, compose).unwrap();
    check(&["compose", "-f", file, "convert"], "KEY");
}

#[tokio::test(flavor = "multi_thread")]
async fn control_characters_are_escaped_in_output_and_logs() {
    let cluster = LocalCluster::up(1, 0);
    let is_plain = |text: &str| !text.contains(|c: char| c.is_control() && c != '\n');
    let hostile = "a\u{1b}]0;title\u{7}\r";
    let kubectl = cluster.kubectl();
    kubectl.run(&["create", "configmap", "m"]).await.unwrap();
    let path = cluster.scratch().join("map.json");
    let file = path.to_str().unwrap();
    let map = |data: Value| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": data});
    std::fs::write(&path, map(json!({"a": hostile})).to_string()).unwrap();
    cluster.run_ok(&["apply", "-f", file]);
    // The server's error quotes the invalid key.
    std::fs::write(&path, map(json!({hostile: ""})).to_string()).unwrap();
    for args in [
        &["history", "configmap/m", "--json"][..],
        &["diff", "configmap/m"],
        &["plan", "-f", file],
        &["apply", "-f", file],
    ] {
        let text = output(&cluster, args);
        assert!(text.contains("title") && is_plain(&text), "{args:?}: {text:?}");
    }

    // A replica applies the manifests in this directory, and logs its failures.
    let dir = cluster.layout.data("server-1").join("manifests");
    std::fs::create_dir_all(&dir).unwrap();
    let unknown = json!({"apiVersion": "v1", "kind": format!("{hostile}\nforged")});
    std::fs::write(dir.join("a.json"), unknown.to_string()).unwrap();
    wait_for_log(&cluster, "forged").await;
    let log = log(&cluster);
    assert!(is_plain(&log) && !log.contains("\nforged"), "{log:?}");
}
