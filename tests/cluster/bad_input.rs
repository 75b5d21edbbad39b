//! Invalid requests, credentials, flags and files get a clear error and have no other effect.

use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use kontiki_base::clock::SystemClock;
use kontiki_client::https::Client;
use kontiki_client::{config, kubeconfig};
use kontiki_pki::{API_CA_NAME, Authority, Subject};
use kontiki_proto::cluster::GetStatusRequest;
use kontiki_tests::{CONFIG_MAPS, LocalCluster, eventually};
use nix::sys::signal::Signal;

use crate::membership::machine::Machine;

/// Method, path and body, then upstream's status code and reason, and a fragment of the message.
type Case = (&'static str, &'static str, String, u16, &'static str, &'static str);

fn cases() -> Vec<Case> {
    let config_map = |metadata: &str, rest: &str| {
        format!(r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{metadata}{rest}}}"#)
    };
    let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
    vec![
        ("POST", CONFIG_MAPS, "{".into(), 400, "BadRequest", ""),
        ("POST", CONFIG_MAPS, deep, 400, "BadRequest", ""),
        ("POST", CONFIG_MAPS, "x".repeat(3 * 1024 * 1024 + 1), 413, "RequestEntityTooLarge", ""),
        (
            "POST",
            "/api/v1/namespaces/default/configmaps?fieldValidation=Strict",
            config_map(r#"{"name":"a"}"#, r#","dta":{}"#),
            400,
            "BadRequest",
            r#"unknown field "dta""#,
        ),
        ("POST", CONFIG_MAPS, config_map(r#"{"name":"Not A Label"}"#, ""), 422, "Invalid", "metadata.name"),
        ("POST", CONFIG_MAPS, config_map(r#"{"name":"../.."}"#, ""), 422, "Invalid", "metadata.name"),
        ("POST", CONFIG_MAPS, config_map(r#"{"name":"a"}"#, r#","data":{"k":1}"#), 400, "BadRequest", ""),
        (
            "POST",
            "/api/v1/namespaces/absent/configmaps",
            config_map(r#"{"name":"a"}"#, ""),
            404,
            "NotFound",
            "absent",
        ),
        (
            "POST",
            "/apis/apps/v1/namespaces/default/deployments",
            r#"{"apiVersion":"apps/v1","kind":"Deployment","metadata":{"name":"d"},"spec":{"replicas":-1,
               "selector":{"matchLabels":{"a":"b"}},"template":{"metadata":{"labels":{"a":"b"}},
               "spec":{"containers":[{"name":"c","image":"i"}]}}}}"#
                .into(),
            422,
            "Invalid",
            "spec.replicas",
        ),
        ("GET", "/api/v1/namespaces/default/configmaps/absent", String::new(), 404, "NotFound", "absent"),
        ("GET", "/api/v1/configmaps?resourceVersion=x", String::new(), 400, "BadRequest", ""),
        ("GET", "/api/v1/pods?fieldSelector=spec.nothing%3Dx", String::new(), 400, "BadRequest", "spec.nothing"),
        ("GET", "/api/v1/pods?limit=1&continue=forged", String::new(), 400, "BadRequest", ""),
        ("PUT", "/api/v1/namespaces", String::new(), 405, "MethodNotAllowed", ""),
        ("GET", "/apis/nothing/v1/things", String::new(), 404, "", ""),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_get_upstream_status_codes() {
    let cluster = LocalCluster::up(1, 0);
    let client = cluster.client();
    for (method, path, body, code, reason, fragment) in cases() {
        let excerpt = &body[..body.len().min(60)];
        let mut connection = client.connect().await.unwrap();
        let response = connection.send(method, path, Bytes::from(body.clone())).await;
        let response =
            response.unwrap_or_else(|error| panic!("{method} {path} {excerpt}: {error:#}"));
        let text = String::from_utf8_lossy(&response.body).into_owned();
        assert_eq!(response.code, code, "{method} {path} {excerpt}: {text}");
        if !reason.is_empty() {
            let status: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
            assert_eq!(status["reason"], reason, "{method} {path} {excerpt}: {text}");
            assert!(status["message"].as_str().unwrap().contains(fragment), "{fragment}: {text}");
        }
        assert_eq!(
            client.get("/readyz").await.unwrap().code,
            200,
            "after {method} {path} {excerpt}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_resource_version_conflicts_and_changes_nothing() {
    let cluster = LocalCluster::up(1, 0);
    let mut connection = cluster.client().connect().await.unwrap();
    let body = r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"a"},"data":{"k":"1"}}"#;
    let created = connection.send("POST", CONFIG_MAPS, Bytes::from(body)).await.unwrap();
    let first = created.json().unwrap();
    let path = format!("{CONFIG_MAPS}/a");
    let mut second = first.clone();
    second["data"]["k"] = "2".into();
    connection.send("PUT", &path, second.to_string().into()).await.unwrap().json().unwrap();
    let mut stale = first;
    stale["data"]["k"] = "3".into();
    let response = connection.send("PUT", &path, stale.to_string().into()).await.unwrap();
    assert_eq!(response.code, 409);
    let now = connection.send("GET", &path, Bytes::new()).await.unwrap().json().unwrap();
    assert_eq!(now["data"]["k"], "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_credentials_are_rejected() {
    let cluster = LocalCluster::up(1, 0);
    let mut access = kubeconfig::read(&cluster.kubeconfig()).unwrap();
    let admin = access.identity.take().unwrap();
    let list_pods = async |access: &config::ClientConfig| {
        let client = Client::new(access.clone()).unwrap();
        client.get("/api/v1/pods").await
    };
    let anonymous = Client::new(access.clone()).unwrap();
    assert_eq!(anonymous.get("/api/v1/pods").await.unwrap().code, 401);
    assert_eq!(anonymous.get("/livez").await.unwrap().code, 200);
    access.token = Some("wrong".into());
    assert_eq!(list_pods(&access).await.unwrap().code, 401);
    let token = std::fs::read_to_string(cluster.layout.admin_token()).unwrap();
    access.token = Some(token);
    assert_eq!(list_pods(&access).await.unwrap().code, 200);
    let mut service = kontiki_client::grpc::cluster(&access).await.unwrap();
    service.get_status(GetStatusRequest {}).await.unwrap();
    access.token = None;

    // An admin certificate from another CA fails the handshake.
    let foreign = Authority::generate("kontiki").unwrap();
    access.identity = Some(foreign.issue(&Subject::admin()).unwrap());
    let rejected = list_pods(&access).await;
    assert!(rejected.is_err(), "{rejected:?}");

    // So do an expired certificate and one that is not valid yet.
    let pki = cluster.layout.pki();
    let own = Authority::load_or_generate(&pki, "api-ca", API_CA_NAME).unwrap();
    let now = UNIX_EPOCH + Duration::from_millis(SystemClock::shared().unix_ms());
    let day = Duration::from_secs(86_400);
    for (from, until) in [(now - 30 * day, now - day), (now + day, now + 30 * day)] {
        let identity = own.issue_between(&Subject::admin(), from, until).unwrap();
        access.identity = Some(identity);
        let rejected = list_pods(&access).await;
        assert!(rejected.is_err(), "{rejected:?}");
    }

    // A valid certificate for a user without permissions.
    let unprivileged = Subject { name: "nobody".into(), client: true, ..Subject::default() };
    access.identity = Some(own.issue(&unprivileged).unwrap());
    let response = list_pods(&access).await.unwrap();
    assert_eq!(response.code, 403, "{response:?}");

    // Neither a node nor an administrator may connect to the Raft port.
    let (_, peer_port) = cluster.settings().server_ports[0];
    for identity in [own.issue(&Subject::node("node-1")).unwrap(), admin] {
        access.identity = Some(identity);
        access.server = format!("https://127.0.0.1:{peer_port}");
        let rejected = Client::new(access.clone()).unwrap().get("/").await;
        assert!(rejected.is_err(), "{rejected:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_reports_invalid_join_tokens() {
    let cluster = LocalCluster::up(1, 0);
    let endpoint = kubeconfig::read(&cluster.kubeconfig()).unwrap().endpoint().to_owned();
    let dir = cluster.scratch().join("agent");
    let foreign = format!("K1.{}.abcdef.{}", "0".repeat(64), "0".repeat(32));
    let digest = kontiki_pki::digest_of_pem(
        &std::fs::read_to_string(cluster.layout.pki().join("api-ca.crt")).unwrap(),
    );
    let unknown = format!("K1.{}.abcdef.{}", digest.unwrap(), "0".repeat(32));
    for token in ["nonsense", &foreign, &unknown] {
        let data_dir = dir.to_str().unwrap();
        let args = ["agent", "--data-dir", data_dir, "--join", &endpoint, "--token", token];
        let output = cluster.kontiki(&args);
        assert!(!output.status.success(), "{token}");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(stderr.lines().any(|line| line.starts_with("kontiki: ")), "{stderr}");
        assert!(!dir.join("pki/node.crt").exists());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_config_key_is_named_in_the_error() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("server.toml");
    std::fs::write(&path, "name = \"a\"\npeer-lisen = \"127.0.0.1:0\"\n").unwrap();
    let output = std::process::Command::new(kontiki_tests::kontiki_binary())
        .args(["server", "--config", path.to_str().unwrap()])
        .output()
        .unwrap();
    assert!(!output.status.success());
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(stderr.contains("peer-lisen") && stderr.trim().lines().count() == 1, "{stderr}");
}

#[test]
fn invalid_addresses_and_log_filters_are_named_in_the_error() {
    for (command, key, value) in [
        ("server", "advertise-peer", "'127.0.0.1'"),
        ("server", "cluster-cidr", "'10.96.0.0/16'"),
        ("server", "log", "'verbose'"),
        ("agent", "servers", "['https://127.0.0.1:1']"),
        ("agent", "log", "'warning'"),
        ("gateway", "hosts", "['127.0.0.1:1']"),
        ("gateway", "log", "'kontiki=loud'"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config");
        let data = dir.path().join("data");
        let mut text = format!("\u{feff}data-dir = {data:?}\r\n{key} = {value}\r\n");
        if command == "server" {
            text.push_str("listen = '127.0.0.1:0'\r\npeer-listen = '127.0.0.1:0'\r\n");
        }
        std::fs::write(&path, text).unwrap();
        let output = std::process::Command::new(kontiki_tests::kontiki_binary())
            .args([command, "--config", path.to_str().unwrap()])
            .output()
            .unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.starts_with(&format!("kontiki: invalid {key} ")), "{command}: {error}");
        assert!(!output.status.success() && !data.exists(), "{command} {key}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_config_only_warns_on_data_from_before_validation() {
    let mut machine = Machine::first().await;
    machine.config.cluster_cidr = "10.244.1.0/16".into();
    machine.config.log = "verbose".into();
    let error = machine.refuses_to_start().await;
    assert!(error.contains("invalid cluster-cidr"), "{error}");
    // Data written before the config was validated lacks this marker.
    std::fs::remove_file(machine.config.data_dir.join("config-checked")).unwrap();
    machine.start();
    machine.wait_for_log("invalid cluster-cidr").await;
    machine.wait_for_log("invalid log").await;
    machine.write("tolerated").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replica_with_truncated_log_refuses_to_start() {
    let cluster = LocalCluster::up(3, 0);
    let leader = cluster.leader().await;
    let victim = leader % 3 + 1;
    let name = format!("server-{victim}");
    let mut connection = cluster.client_for(leader).connect().await.unwrap();
    for idx in 0..50 {
        let body =
            format!(r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"w-{idx}"}}}}"#);
        connection.send("POST", CONFIG_MAPS, body.into()).await.unwrap().json().unwrap();
    }
    eventually("the writes are applied", || async {
        let status = cluster.status()?;
        (status["appliedIndex"].as_u64()? > 40).then_some(())
    })
    .await;
    // A graceful shutdown advances the watermark to the end of the log.
    cluster.signal(&name, Signal::SIGTERM).await;
    eventually("the replica has exited", || async {
        cluster.process(&name).pid().is_none().then_some(())
    })
    .await;
    // Empty the log's files, but keep the watermark.
    let log = cluster.layout.data(&name).join("store/log");
    for entry in std::fs::read_dir(&log).unwrap().flatten() {
        if entry.path().extension().is_some_and(|extension| extension == "log") {
            std::fs::write(entry.path(), b"").unwrap();
        }
    }
    let output = cluster.kontiki(&["up", "--detach"]);
    assert!(!output.status.success(), "a replica that lost acknowledged entries must not vote");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(stderr.contains(&name), "{stderr}");
    let mut connection = cluster.client_for(leader).connect().await.unwrap();
    let body = r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"after"}}"#;
    let created = connection.send("POST", CONFIG_MAPS, body.into()).await;
    assert_eq!(created.unwrap().code, 201, "the other replicas must accept writes");
}
