//! Authentication with a real OpenID Connect provider. `scripts/test` installs it and sets
//! `KONTIKI_OIDC_PROVIDER`.

use std::path::{Path, PathBuf};
use std::process::Command;

use kontiki_client::https::Client;
use kontiki_tests::{Gateway, KillOnDrop, LocalCluster, eventually, free_address, run_checked};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::reconfigure::{log, restart_with, user_of, wait_for_log};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/cluster/oidc_provider.mjs");

struct Provider {
    address: String,
    cert: PathBuf,
    key: PathBuf,
}

impl Provider {
    fn new(dir: &Path) -> Self {
        let signed = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let cert = dir.join("provider.crt");
        let key = dir.join("provider.key");
        std::fs::write(&cert, signed.cert.pem()).unwrap();
        std::fs::write(&key, signed.signing_key.serialize_pem()).unwrap();
        let address = free_address();
        Self { address, cert, key }
    }

    fn command(&self, action: &str) -> Command {
        let mut command = Command::new("node");
        command.args([SCRIPT, action, &format!("https://{}", self.address)]);
        command.env("NODE_EXTRA_CA_CERTS", &self.cert);
        command
    }

    async fn start(&self, algorithm: &str) -> KillOnDrop {
        let mut serve = self.command("serve");
        serve.arg(algorithm).args([&self.cert, &self.key]);
        let process = KillOnDrop(serve.spawn().unwrap());
        let connect = || async { TcpStream::connect(&self.address).await.ok() };
        eventually("the provider listens", connect).await;
        process
    }

    fn login(&self, client: &str, user: &str) -> String {
        run_checked(self.command("login").args([client, user]))
    }

    fn configuration(&self) -> Value {
        let issuer = json!({"url": format!("https://{}", self.address), "audiences": ["kontiki"],
            "certificateAuthority": std::fs::read_to_string(&self.cert).unwrap()});
        let mappings = json!({"username": {"claim": "email", "prefix": ""},
            "groups": {"expression": "claims.groups.map(group, 'oidc:' + group)"}});
        json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration",
            "jwt": [{"issuer": issuer, "claimMappings": mappings}]})
    }
}

/// Writes YAML as an editor on Windows would.
fn write(file: &Path, configuration: &Value) {
    let text = serde_saphyr::to_string(configuration).unwrap();
    std::fs::write(file, format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
}

async fn review(client: &Client, token: &str) -> Value {
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview",
        "spec": {"token": token}});
    let mut connection = client.connect().await.unwrap();
    let path = "/apis/authentication.k8s.io/v1/tokenreviews";
    let response = connection.send("POST", path, review.to_string().into());
    response.await.unwrap().json().unwrap()["status"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn oidc_login_survives_provider_outage_key_rotation_and_reload() {
    let cluster = LocalCluster::up(1, 0);
    let client = cluster.client();
    let provider = Provider::new(cluster.scratch());
    let file = cluster.scratch().join("authentication.yaml");
    let mut configuration = provider.configuration();
    write(&file, &configuration);

    // The replica starts and serves while the provider is down.
    restart_with(&cluster, 1, |it| it.authentication_config = Some(file.clone())).await;
    wait_for_log(&cluster, "cannot fetch the OIDC provider's keys").await;
    let running = provider.start("RS256").await;
    let first = provider.login("kontiki", "anna");
    let anna = eventually("the token is accepted", || user_of(&first, &client)).await;
    assert_eq!(anna["username"], "anna@example.com");
    assert_eq!(anna["groups"], json!(["oidc:dev", "system:authenticated"]));
    assert_eq!(review(&client, &first).await["user"], anna);
    let gateway = Gateway::join(&cluster).await;
    assert_eq!(user_of(&first, &gateway.client()).await, Some(anna));
    for (token, reason) in [
        (provider.login("other", "anna"), "audience"),
        (provider.login("kontiki", "unverified"), "email_verified"),
        (format!("{}AAAA", &first[..first.len() - 4]), "signature"),
    ] {
        assert_eq!(user_of(&token, &client).await, None, "{reason}");
        let status = review(&client, &token).await;
        assert!(status["error"].as_str().unwrap().contains(reason), "{status}");
    }

    // A new key is fetched, and the old one is dropped.
    drop(running);
    let running = provider.start("ES256").await;
    let anna = provider.login("kontiki", "anna");
    let ben = provider.login("kontiki", "ben");
    eventually("the new key is accepted", || user_of(&anna, &client)).await;
    assert_eq!(user_of(&first, &client).await, None);

    // The keys stay cached while the provider is down, also across reloads.
    drop(running);
    configuration["jwt"][0]["userValidationRules"] =
        json!([{"expression": "!user.username.startsWith('anna@')"}]);
    write(&file, &configuration);
    wait_for_log(&cluster, "reloaded authentication-config").await;
    assert_eq!(user_of(&anna, &client).await, None);
    configuration["jwt"][0]["issuer"]["egressSelectorType"] = "cluster".into();
    write(&file, &configuration);
    wait_for_log(&cluster, "jwt[0].issuer.egressSelectorType: not supported").await;
    assert!(user_of(&ben, &client).await.is_some());
    assert!(!log(&cluster).contains("eyJ"), "the log holds a token");
}

#[tokio::test(flavor = "multi_thread")]
async fn oidc_is_switched_on_changed_and_switched_off_without_a_restart() {
    let cluster = LocalCluster::up(3, 0);
    let provider = Provider::new(cluster.scratch());
    let _running = provider.start("RS256").await;
    let token = provider.login("kontiki", "anna");
    let file = cluster.scratch().join("oidc.yaml");
    let mut configuration = provider.configuration();
    let set =
        ["config", "set", "--from-file", &format!("authentication-config={}", file.display())];
    let expect_on_all_replicas = async |name: Option<&str>| {
        for client in [1, 2, 3].map(|server| cluster.client_for(server)) {
            eventually("the replica has applied the setting", || async {
                let user = user_of(&token, &client).await;
                (user.as_ref().and_then(|it| it["username"].as_str()) == name).then_some(())
            })
            .await;
        }
    };
    expect_on_all_replicas(None).await;

    write(&file, &configuration);
    cluster.run_ok(&set);
    expect_on_all_replicas(Some("anna@example.com")).await;

    configuration["jwt"][0]["claimMappings"]["username"]["prefix"] = "oidc:".into();
    write(&file, &configuration);
    cluster.run_ok(&set);
    expect_on_all_replicas(Some("oidc:anna@example.com")).await;

    configuration["jwt"][0]["issuer"]["audiences"] = json!([]);
    write(&file, &configuration);
    assert!(cluster.run_err(&set).contains("jwt[0].issuer.audiences"));
    expect_on_all_replicas(Some("oidc:anna@example.com")).await;

    cluster.run_ok(&["config", "unset", "authentication-config"]);
    expect_on_all_replicas(None).await;
}
