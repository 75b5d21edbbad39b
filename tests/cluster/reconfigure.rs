//! Helpers for tests of settings that `kontiki up` has no flags for.

use kontiki_client::config::ClientConfig;
use kontiki_client::https::Client;
use kontiki_config::ServerConfig;
use kontiki_tests::{LocalCluster, eventually, wait_for_readyz};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

/// Restarts a replica with a changed config, and waits until it is ready.
pub async fn restart_with(cluster: &LocalCluster, server: u32, change: impl Fn(&mut ServerConfig)) {
    let name = format!("server-{server}");
    let path = cluster.layout.config(&name);
    let mut settings = kontiki_config::load(&path).unwrap();
    change(&mut settings);
    kontiki_config::save(&path, &settings).unwrap();
    cluster.signal(&name, Signal::SIGKILL).await;
    cluster.start_server(&name);
    wait_for_readyz(&cluster.client_for(server)).await;
}

/// Waits until the first replica's log contains a text.
pub async fn wait_for_log(cluster: &LocalCluster, text: &str) {
    eventually(text, || async { log(cluster).contains(text).then_some(()) }).await;
}

/// The first replica's log.
pub fn log(cluster: &LocalCluster) -> String {
    std::fs::read_to_string(cluster.layout.logs().join("server-1.log")).unwrap()
}

/// The value of a metric, named without its prefix.
pub async fn metric(client: &Client, name: &str) -> u64 {
    let body = client.get("/metrics").await.unwrap().body;
    let text = String::from_utf8_lossy(&body);
    let (_, rest) = text.split_once(&format!("\nkontiki_{name} ")).unwrap();
    rest.lines().next().unwrap().parse().unwrap()
}

/// The user of a bearer token at a replica or gateway, or `None` if the token is refused.
pub async fn user_of(token: &str, client: &Client) -> Option<Value> {
    let access =
        ClientConfig { identity: None, token: Some(token.to_owned()), ..client.config().clone() };
    let mut connection = Client::new(access).unwrap().connect().await.unwrap();
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let response = connection.send("POST", path, review.to_string().into());
    let response = response.await.unwrap();
    (response.code != 401).then(|| response.json().unwrap()["status"]["userInfo"].take())
}
