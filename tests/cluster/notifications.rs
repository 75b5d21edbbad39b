//! Tests notifications with real replicas: the settings, `kontiki notify`, and a change of leader.

use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::extract::Path;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::any;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_tests::{
    Gateway, KillOnDrop, LocalCluster, eventually, eventually_within, free_address,
};
use serde_json::{Value, json};
use tokio::net::TcpListener;

/// A webhook that records the path, the `Authorization` header and the body of each request.
struct Receiver {
    address: String,
    requests: Arc<Mutex<Vec<(String, String, Value)>>>,
}

impl Receiver {
    /// Starts the webhook. It refuses requests for the path `/gone`.
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let receiver = Self { address, requests: Arc::default() };
        let requests = receiver.requests.clone();
        let receive = move |Path(path): Path<String>, headers: HeaderMap, body: String| async move {
            let code = if path == "gone" { StatusCode::GONE } else { StatusCode::OK };
            let login = headers.get("authorization").map_or("", |it| it.to_str().unwrap());
            let body = serde_json::from_str(&body).unwrap_or_default();
            requests.lock().unwrap().push((path, login.to_owned(), body));
            code
        };
        let router = Router::new().route("/{path}", any(receive));
        spawn(TaskKind::Listener, async move { axum::serve(listener, router).await.unwrap() });
        receiver
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}/{path}", self.address)
    }

    fn bodies(&self, path: &str) -> Vec<Value> {
        let requests = self.requests.lock().unwrap();
        requests.iter().filter(|it| it.0 == path).map(|it| it.2.clone()).collect()
    }
}

fn logs(cluster: &LocalCluster) -> String {
    cluster.run_ok(&["logs", "--tail=-1"])
}

#[tokio::test(flavor = "multi_thread")]
async fn urls_are_set_together_with_other_keys_or_not_at_all_and_are_never_shown() {
    let cluster = LocalCluster::up(1, 0);
    let receiver = Receiver::start().await;
    assert!(cluster.run_err(&["notify", "test"]).contains("notify.to=URL"));
    let to = format!("notify.to=http://bot:canary@{}/canary", receiver.address);
    let key = cluster.scratch().join("key");
    std::fs::write(&key, "aws_access_key_id = a\naws_secret_access_key = canary").unwrap();
    let key = format!("--from-file=backup.s3.credentials={}", key.display());
    let mut shown = String::new();
    for (args, expected) in [
        ([&*to, "event-ttl=soon"], "event-ttl: invalid duration"),
        ([&*key, "event-ttl=soon"], "event-ttl: invalid duration"),
        (["notify.to=canary", "event-ttl=5m"], "notify.to: destination 1"),
    ] {
        let error = cluster.run_err(&[&["config", "set"], &args[..]].concat());
        assert!(error.contains(expected), "{error}");
        shown += &error;
    }
    let secrets = cluster.kubectl().run(&["-n", "kube-system", "get", "secrets"]).await.unwrap();
    assert!(
        !secrets.contains("kontiki-notify") && !secrets.contains("kontiki-backup"),
        "{secrets}"
    );
    assert_eq!(cluster.run_ok(&["config", "get", "event-ttl"]), "1h\n");

    shown += &cluster.run_ok(&["config", "set", &to, "notify.cluster-name=prod"]);
    assert_eq!(cluster.run_ok(&["config", "get", "notify.to"]), "(hidden)\n");
    shown += &cluster.run_ok(&["notify", "test"]);
    let requests = receiver.requests.lock().unwrap().clone();
    let (_, login, body) = requests.iter().find(|it| it.2["status"] == "test").unwrap();
    assert_eq!((login.as_str(), &body["cluster"]), ("Basic Ym90OmNhbmFyeQ==", &json!("prod")));

    cluster.run_ok(&["config", "set", &format!("{to} {}?canary", receiver.url("gone"))]);
    let output = cluster.kontiki(&["notify", "test", "--json"]);
    let results: Value = serde_json::from_slice(&output.stdout).unwrap();
    let expected = json!([
        {"name": "webhook-1", "error": null},
        {"name": "webhook-2", "error": "the server refused the message: 410 Gone"},
    ]);
    assert_eq!((output.status.success(), &results["destinations"]), (false, &expected));
    shown += &cluster.run_ok(&["config", "list", "--replica", "server-1", "--json"]);
    shown += &logs(&cluster);
    assert!(!shown.contains("canary"), "{shown}");

    cluster.run_ok(&["config", "unset", "notify"]);
    assert!(cluster.run_err(&["notify", "test"]).contains("notify.to=URL"));
}

#[tokio::test(flavor = "multi_thread")]
async fn silence_needs_the_right_to_change_the_object() {
    let cluster = LocalCluster::up(1, 0);
    let kubectl = cluster.kubectl();
    let run = async |line: &str| kubectl.run(&line.split(' ').collect::<Vec<_>>()).await;
    run("create deployment web --image=web --replicas=0").await.unwrap();
    run("create role editor --verb=get,patch --resource=deployments").await.unwrap();
    run("create rolebinding ed --role=editor --user=ed").await.unwrap();
    let post = async |user: &str, path: &str, target: &str| {
        let args = ["--as", user, "create", "--raw", path, "-f", "-"];
        kubectl.run_with(&args, &json!({"target": target, "seconds": 3600}).to_string()).await
    };
    let silences = "/notifications/silences";
    for (user, path, target) in [
        ("eve", silences, "deployment/default/web"),
        ("ed", silences, "deployment/kube-system/web"),
        ("ed", silences, "cluster"),
        ("ed", "/notifications/test", ""),
    ] {
        let error = post(user, path, target).await.unwrap_err().to_string();
        assert!(error.contains("Forbidden"), "{user} {target}: {error}");
    }
    post("ed", silences, "deployment/default/web").await.unwrap();
    let list =
        async |user| run(&format!("--as={user} get --raw {silences}?namespace=default")).await;
    assert!(list("ed").await.unwrap().contains(r#""user":"ed""#));
    assert!(!list("eve").await.unwrap().contains("web"));
    assert!(run(&format!("--as=ed get --raw {silences}")).await.is_err());

    cluster.run_ok(&["notify", "silence", "notifications:replica/server-1", "--for", "1d"]);
    let relayed = Gateway::join(&cluster).await.client().get(silences).await.unwrap();
    assert_eq!(relayed.json().unwrap()["silences"].as_array().unwrap().len(), 2);
    for (args, expected) in [
        (&["silence", "deployment/default/wbe"][..], "does not exist"),
        (&["silence", "cluster", "--for", "31d"], "30 days"),
        (&["unsilence", "cluster"], "no such silence"),
    ] {
        let error = cluster.run_err(&[&["notify"], args].concat());
        assert!(error.contains(expected), "{error}");
    }
    cluster.run_ok(&["notify", "unsilence", "deployment/default/web"]);
    let listed = cluster.run_ok(&["notify", "list"]);
    assert!(listed.contains("replica/server-1") && !listed.contains("web"), "{listed}");
}

/// The test provokes a finding with a failing heartbeat URL, because that finding needs no node.
#[tokio::test(flavor = "multi_thread")]
async fn new_leader_does_not_repeat_a_message() {
    let cluster = LocalCluster::up(3, 0);
    let receiver = Receiver::start().await;
    let to = format!("notify.to={}", receiver.url("hook"));
    cluster.run_ok(&["config", "set", &to, &format!("notify.heartbeat={}", receiver.url("gone"))]);
    let received = |path: &str| {
        let bodies = receiver.bodies(path).into_iter();
        Vec::from_iter(bodies.filter(|it| it["id"] == "notifications:destination/heartbeat"))
    };
    eventually_within(Duration::from_secs(180), "the message is sent and recorded", || async {
        let is_recorded = |line: &str| line.contains("n_waiting=0") && !line.contains("n_open=0");
        (!received("hook").is_empty() && logs(&cluster).lines().any(is_recorded)).then_some(())
    })
    .await;
    let sent = received("hook");
    assert_eq!(sent[0]["status"], "firing");
    assert_eq!(sent[0]["finding"]["reason"], "HeartbeatFailed");

    cluster.kill_server(cluster.leader().await).await;
    // Add a destination. It is sent the open findings, which shows what the new leader knows about
    // them.
    let both = format!("{to} {}", receiver.url("added"));
    for command in [&["config", "set", &both][..], &["notify", "test"]] {
        eventually("the others serve", || async {
            cluster.kontiki(command).status.success().then_some(())
        })
        .await;
    }
    let known = eventually("the new leader sends", || async { received("added").pop() }).await;
    assert_eq!(Some(&known), sent.last());
    assert_eq!(received("hook"), sent);
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_copy_names_itself_and_leaves_the_heartbeat_alone() {
    let cluster = LocalCluster::up(1, 0);
    let receiver = Receiver::start().await;
    let to = format!("notify.to={}", receiver.url("hook"));
    let heartbeat = format!("notify.heartbeat={}", receiver.url("beat"));
    cluster.run_ok(&["config", "set", &to, &heartbeat, "notify.cluster-name=prod"]);
    let [file, dir] = ["snapshot", "restored"].map(|name| cluster.scratch().join(name));
    let [file_text, dir_text] = [&file, &dir].map(|path| path.to_str().unwrap());
    cluster.run_ok(&["snapshot", "save", file_text]);
    cluster.run_ok(&["config", "unset", "notify"]);
    let api = free_address();
    let peer = free_address();
    let addresses = ["--advertise", &api, "--advertise-peer", &peer];
    cluster
        .run_ok(&[&["snapshot", "restore", file_text, "--to", dir_text], &addresses[..]].concat());
    let serve = ["--data-dir", dir_text, "--listen", &api, "--peer-listen", &peer];
    let _restored = KillOnDrop::server(&serve, &cluster.scratch().join("restored.log"));
    let on_copy = |line: &str| {
        let mut command = Command::new(&cluster.binary);
        command.args(line.split(' ').skip(1)).arg("--kubeconfig").arg(dir.join("kubeconfig"));
        Some(command.output().unwrap()).filter(|it| it.status.success())
    };
    let name_in_test = async || {
        eventually("the copy sends a test", || async { on_copy("kontiki notify test") }).await;
        let test = receiver.bodies("hook").into_iter().rfind(|it| it["status"] == "test");
        test.unwrap()["cluster"].as_str().unwrap().to_owned()
    };
    assert!(name_in_test().await.starts_with("prod (restored, "));
    let output = on_copy("kontiki config get notify.heartbeat").unwrap();
    assert_eq!(output.stdout, b"");
    let warning = String::from_utf8(output.stderr).unwrap();
    let resume = warning.split('`').find(|it| it.starts_with("kontiki config set")).unwrap();

    let n_before = receiver.bodies("beat").len();
    on_copy(resume).unwrap();
    assert_eq!(name_in_test().await, "prod");
    eventually("the copy calls the heartbeat URL", || async {
        (receiver.bodies("beat").len() > n_before).then_some(())
    })
    .await;
}
