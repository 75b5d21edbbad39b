//! `kontiki dashboard` and the dashboard's endpoints, with real replicas and a gateway, but without
//! a browser.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_client::https::Client;
use kontiki_client::kubeconfig;
use kontiki_tests::{Gateway, KillOnDrop, LocalCluster, eventually, kontiki_binary};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

const HEALTH: &str = "/dashboard/api/health";
const NAMESPACES: &str = "/api/v1/namespaces";

/// A running `kontiki dashboard`.
struct Dashboard {
    _process: KillOnDrop,
    address: String,
    code: String,
    token: String,
}

impl Dashboard {
    fn start(kubeconfig: &Path) -> Self {
        let mut command = Command::new(kontiki_binary());
        command.args(["dashboard", "--no-browser", "--kubeconfig"]).arg(kubeconfig);
        let mut process = KillOnDrop(command.stdout(Stdio::piped()).spawn().unwrap());
        let mut lines = BufReader::new(process.0.stdout.as_mut().unwrap()).lines();
        let link = lines.next().unwrap().unwrap();
        let link = link.strip_prefix("http://").unwrap();
        let (address, code) = link.split_once("/dashboard/#login=").unwrap();
        Self {
            address: address.to_owned(),
            code: code.to_owned(),
            token: String::new(),
            _process: process,
        }
    }

    async fn send(&self, request: http::request::Builder, body: String) -> Response<Incoming> {
        let stream = TokioIo::new(TcpStream::connect(&self.address).await.unwrap());
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
        spawn(TaskKind::Connection, connection.with_upgrades());
        let request = request
            .header("host", &self.address)
            .header("authorization", format!("Bearer {}", self.token))
            .body(Full::new(Bytes::from(body)));
        sender.send_request(request.unwrap()).await.unwrap()
    }

    async fn get(&self, path: &str) -> Value {
        json_of(self.send(Request::get(path), String::new()).await).await
    }

    async fn log_in(&mut self) -> Value {
        let request =
            Request::post("/dashboard/api/login").header("content-type", "application/json");
        let answer =
            json_of(self.send(request, json!({"code": self.code}).to_string()).await).await;
        if let Some(token) = answer["token"].as_str() {
            token.clone_into(&mut self.token);
        }
        answer
    }
}

async fn json_of(response: Response<Incoming>) -> Value {
    let body = response.into_body().collect().await.unwrap_or_default();
    serde_json::from_slice(&body.to_bytes()).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn dashboard_needs_its_link_and_leaves_a_replica_that_hangs() {
    let cluster = LocalCluster::up(3, 0);
    let leader = cluster.leader().await;
    let access = cluster.client_for(leader).config().clone();
    let path = cluster.scratch().join("leader");
    kubeconfig::write(&path, &access.server, &access.ca_pem, &access.identity.unwrap()).unwrap();
    let mut dashboard = Dashboard::start(&path);
    for path in [NAMESPACES, HEALTH, "/dashboard/api/history?kind=ns&name=default"] {
        assert_eq!(dashboard.get(path).await["code"], 401, "{path}");
    }
    assert!(dashboard.log_in().await["token"].is_string());
    assert_eq!(dashboard.log_in().await["code"], 401);
    let foreign = Request::get(NAMESPACES).header("origin", "http://example.com");
    assert_eq!(dashboard.send(foreign, String::new()).await.status(), 403);
    let may_fail = |expected: u64| {
        let dashboard = &dashboard;
        async move { (dashboard.get(HEALTH).await["quorum"]["mayFail"] == expected).then_some(()) }
    };
    eventually("all replicas are up", || may_fail(1)).await;

    let watch = Request::get(format!("{NAMESPACES}?watch=1"))
        .header("connection", "Upgrade")
        .header("upgrade", "websocket")
        .header("sec-websocket-version", "13")
        .header("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA==");
    let upgraded = hyper::upgrade::on(dashboard.send(watch, String::new()).await);
    let mut socket = TokioIo::new(upgraded.await.unwrap());
    socket.read_u8().await.unwrap();

    let name = format!("server-{leader}");
    cluster.signal(&name, Signal::SIGSTOP).await;
    let closing = spawn(TaskKind::Request, async move {
        tokio::io::copy(&mut socket, &mut tokio::io::sink()).await
    });
    eventually("the socket is closed", || async { closing.is_finished().then_some(()) }).await;
    eventually("another replica reports the failure", || may_fail(0)).await;
    eventually("lists work again", || async {
        dashboard.get(NAMESPACES).await["items"].is_array().then_some(())
    })
    .await;
    cluster.signal(&name, Signal::SIGKILL).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn health_is_for_administrators_at_replicas_and_gateways() {
    let cluster = LocalCluster::up(1, 0);
    let gateway = Gateway::join(&cluster).await;
    std::fs::write(cluster.layout.pki().join("tokens.csv"), "token-a,anna,1\n").unwrap();
    for admin in [cluster.client(), gateway.client()] {
        let health = admin.get(HEALTH).await.unwrap().json().unwrap();
        assert_eq!(health["quorum"], json!({"voters": 1, "up": 1, "needed": 1, "mayFail": 0}));
        assert!(health["certificates"][0]["daysLeft"].as_i64().unwrap() > 0);
        assert_eq!(health["notes"], json!([]));

        let with_token = |token| Client::new(admin.config().with_token(token)).unwrap();
        let anna = with_token("token-a");
        let stranger = with_token("wrong");
        assert_eq!(stranger.get("/dashboard/").await.unwrap().code, 200);
        assert_eq!(stranger.get(HEALTH).await.unwrap().code, 401);
        eventually("the user is known, and refused", || async {
            (anna.get(HEALTH).await.ok()?.code == 403).then_some(())
        })
        .await;
    }
    let mut dashboard = Dashboard::start(&gateway.kubeconfig());
    dashboard.log_in().await;
    assert_eq!(dashboard.get(HEALTH).await["leaderId"], 1);
}
