//! The effect of a CA rotation on ServiceAccount tokens, join tokens and open connections.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_client::config::ClientConfig;
use kontiki_client::https::Client;
use kontiki_tests::LocalCluster;
use serde_json::{Value, json};

use super::machines::{admin, get, is_accepted};

#[tokio::test(flavor = "multi_thread")]
async fn retiring_the_old_ca_invalidates_its_tokens_and_connections() {
    let cluster = LocalCluster::up(1, 0);
    let kubectl = cluster.kubectl();
    kubectl.run(&["create", "serviceaccount", "ci"]).await.unwrap();
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": "ci", "annotations": {"kubernetes.io/service-account.name": "ci"}},
    });
    kubectl.apply(&secret.to_string()).await.unwrap();
    let tokens = async || {
        let secret = kubectl.json(&["get", "secret", "ci"]).await.unwrap();
        let stored = STANDARD.decode(secret["data"]["token"].as_str().unwrap());
        let bound = kubectl.run(&["create", "token", "ci"]).await.unwrap();
        [bound.trim().to_owned(), String::from_utf8(stored.unwrap()).unwrap()]
    };
    let accepted = async |tokens: &[String; 2]| {
        let [bound, stored] = tokens.clone().map(|token| ClientConfig {
            identity: None,
            token: Some(token),
            ..admin(&cluster)
        });
        [is_accepted(&bound).await, is_accepted(&stored).await]
    };
    let key_count = async || {
        let (_, jwks) = get(&admin(&cluster), "/openid/v1/jwks").await.unwrap();
        let jwks: Value = serde_json::from_str(&jwks).unwrap();
        jwks["keys"].as_array().unwrap().len()
    };
    let old = tokens().await;
    let leaked = admin(&cluster);
    cluster.join_token("server");

    cluster.run_ok(&["certificates", "rotate"]);
    let new = tokens().await;
    cluster.kill_server(1).await;
    cluster.restart_stopped();
    assert_eq!(key_count().await, 2);
    assert_eq!(accepted(&old).await, [true; 2]);
    assert_eq!(accepted(&new).await, [true; 2]);
    let mut connection = Client::new(leaked).unwrap().connect().await.unwrap();
    let mut watch = connection.stream("/api/v1/namespaces?watch=1").await.unwrap();

    cluster.run_ok(&["certificates", "rotate", "--retire"]);
    assert_eq!(key_count().await, 1);
    assert_eq!(accepted(&old).await, [false; 2]);
    assert_eq!(accepted(&new).await, [true; 2]);
    assert_eq!(cluster.run_ok(&["token", "list", "--json"]).trim(), "[]");
    let end = async { while let Ok(Some(_)) = watch.next_line().await {} };
    tokio::time::timeout(Duration::from_secs(30), end).await.unwrap();
}
