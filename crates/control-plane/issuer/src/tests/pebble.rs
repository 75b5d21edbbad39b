//! Pebble, Let's Encrypt's test server, with a name server and a stand-in for the proxies, all on
//! loopback.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Stdio;
use std::sync::Arc;

use axum::Router;
use http::header::HOST;
use http::{HeaderMap, StatusCode, Uri};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_routes::challenges::{CONFIG_MAP, Challenge};
use serde_json::json;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Packet, PacketFlag, QTYPE, ResourceRecord, TYPE};
use tokio::net::{TcpListener, UdpSocket};
use tokio::process::{Child, Command};

use super::fixture::Fixture;
use crate::cluster::config_map_data;

pub struct Pebble {
    /// The port on which challenges are answered, except for hosts that have moved.
    pub http_port: u16,
    pub directory: String,
    _process: Child,
    _folder: tempfile::TempDir,
}

impl Pebble {
    /// Starts Pebble, and configures it as the fixture's issuer.
    pub async fn start(fixture: &Arc<Fixture>) -> Self {
        let http_port = serve_challenges(Arc::clone(fixture)).await;
        // The loopback address is derived from the process ID, so no other test can take the port
        // before Pebble binds it.
        let ip = Ipv4Addr::from(0x7f40_0000 | std::process::id());
        let address = std::net::TcpListener::bind((ip, 0)).unwrap().local_addr().unwrap();
        let own = rcgen::generate_simple_self_signed([ip.to_string()]).unwrap();
        let config = json!({"pebble": {
            "listenAddress": address, "certificate": "crt", "privateKey": "key", "httpPort": http_port,
        }});
        let folder = tempfile::tempdir().unwrap();
        let files = [
            ("crt", own.cert.pem()),
            ("key", own.signing_key.serialize_pem()),
            ("config", config.to_string()),
        ];
        for (name, text) in files {
            std::fs::write(folder.path().join(name), text).unwrap();
        }
        let process = Command::new("pebble")
            .args(["-config", "config", "-dnsserver", &serve_names().await.to_string()])
            .env_clear()
            .envs(std::env::vars().filter(|(name, _)| name == "PATH"))
            .envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0")])
            .env("PEBBLE_AUTHZREUSE", "0")
            .current_dir(&folder)
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .expect("failed to start pebble; install the package pebble");
        fixture.until(|| std::net::TcpStream::connect(address).ok()).await;
        let directory = format!("https://{address}/dir");
        fixture.configure(json!({
            "certificate-issuer": directory,
            "acme-ca-bundle": own.cert.pem(),
            "acme-email": "admin@example.com",
        }));
        Self { http_port, directory, _process: process, _folder: folder }
    }
}

async fn serve_challenges(fixture: Arc<Fixture>) -> u16 {
    let answer = move |uri: Uri, headers: HeaderMap| async move {
        let host = headers[HOST].to_str().unwrap().split(':').next().unwrap();
        let data = config_map_data(&fixture.store.snapshot(), CONFIG_MAP);
        let mut challenges = data.values().filter_map(|value| Challenge::from_entry(value));
        let found = challenges.find(|it| it.host == host && it.path() == uri.path());
        if host.starts_with("bad") || fixture.moved.lock().contains(host) {
            return Err(StatusCode::NOT_FOUND);
        }
        found.map(|it| it.response).ok_or(StatusCode::NOT_FOUND)
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    spawn(TaskKind::Listener, axum::serve(listener, Router::new().fallback(answer)).into_future());
    port
}

/// Resolves every name to 127.0.0.1.
async fn serve_names() -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    spawn(TaskKind::Listener, async move {
        let mut buffer = [0; 1500];
        while let Ok((n_bytes, client)) = socket.recv_from(&mut buffer).await {
            let query = Packet::parse(&buffer[..n_bytes]).unwrap();
            let mut reply = Packet::new_reply(query.id());
            reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER | PacketFlag::RECURSION_AVAILABLE);
            for question in query.questions.iter().filter(|it| it.qtype == QTYPE::TYPE(TYPE::A)) {
                let data = RData::A(Ipv4Addr::LOCALHOST.into());
                reply.answers.push(ResourceRecord::new(question.qname.clone(), CLASS::IN, 1, data));
            }
            reply.questions = query.questions;
            socket.send_to(&reply.build_bytes_vec().unwrap(), client).await.unwrap();
        }
    });
    address
}
