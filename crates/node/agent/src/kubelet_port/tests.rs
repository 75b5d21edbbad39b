//! Tests the access checks of the kubelet port, with a fake control plane.

use std::sync::atomic::{AtomicUsize, Ordering};

use k8s_openapi::api::authentication::v1::UserInfo;
use kontiki_agent_core::api_client::Error;
use kontiki_pki::{Authority, Subject, TlsConfig};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::TlsConnector;

use super::access::{ALLOWED_TTL, MAX_DECISIONS};
use super::*;

/// The token `may-SUBRESOURCE` belongs to a user who may access that subresource of `n1`.
#[derive(Default)]
struct FakeReviewer {
    n_authentications: AtomicUsize,
}

impl Reviewer for FakeReviewer {
    async fn user(&self, credential: &Credential) -> Result<Option<UserInfo>, Error> {
        self.n_authentications.fetch_add(1, Ordering::Relaxed);
        match credential {
            Credential::Token(token) if token == "outage" => Err(Error::Disconnected),
            Credential::Token(token) => Ok(token
                .strip_prefix("may-")
                .map(|name| UserInfo { username: Some(name.to_owned()), ..UserInfo::default() })),
            Credential::Certificate(_) => Ok(None),
        }
    }

    async fn is_allowed(&self, spec: Value) -> Result<bool, Error> {
        let attributes = &spec["resourceAttributes"];
        Ok(attributes["name"] == "n1" && attributes["subresource"] == spec["user"])
    }
}

fn trusting(authority: &Authority) -> TlsConfig {
    TlsConfig {
        ca_pem: authority.cert_pem().to_owned().into(),
        cert_pem: Default::default(),
        key_pem: Default::default(),
        server_name: String::new(),
    }
}

fn server() -> Arc<Server<FakeReviewer>> {
    Arc::new(Server {
        api: Arc::clone(&crate::testing::agent_in(None).streams.http_api),
        tls: Tls::new("n1".into(), trusting(&Authority::generate("ca").unwrap()).into()),
        access: AccessControl::new("n1".into(), Arc::new(FakeReviewer::default())),
        connections: Arc::default(),
    })
}

async fn connect(server: &Arc<Server<FakeReviewer>>) -> TcpStream {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (stream, peer) = listener.accept().await.unwrap();
    server.spawn_connection(stream, peer.ip());
    client
}

/// Sends one request, and returns the response.
async fn exchange(
    mut client: impl AsyncRead + AsyncWrite + Unpin,
    line: &str,
    token: &str,
) -> String {
    let request = format!(
        "{line} HTTP/1.1\r\nHost: n1\r\nAuthorization: Bearer {token}\r\nConnection: close\r\n\r\n"
    );
    client.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    client.read_to_string(&mut response).await.unwrap();
    response
}

/// Like `exchange`, over TLS.
async fn send(server: &Arc<Server<FakeReviewer>>, line: &str, token: &str) -> String {
    let connector =
        TlsConnector::from(Arc::new(kontiki_outbound::insecure_client_config().unwrap()));
    let client = connector.connect("n1".try_into().unwrap(), connect(server).await).await.unwrap();
    exchange(client, line, token).await
}

#[tokio::test]
async fn plain_http_only_tells_whether_the_node_serves_services() {
    let server = server();
    let samples = async || {
        let response = exchange(connect(&server).await, "GET /metrics", "may-metrics").await;
        let (_, page) = response.split_once("\r\n\r\n").unwrap();
        page.lines().filter(|line| !line.starts_with('#')).collect::<String>()
    };
    assert_eq!(samples().await, "kubernetes_healthcheck{name=\"services\",type=\"healthz\"} 0");
    server.api.traffic.set_has_rules();
    assert_eq!(samples().await, "kubernetes_healthcheck{name=\"services\",type=\"healthz\"} 1");
    for line in ["GET /pods", "GET /metrics/cadvisor", "POST /metrics"] {
        let response = exchange(connect(&server).await, line, "may-proxy").await;
        assert!(response.starts_with("HTTP/1.1 400 "), "{line}: {response}");
    }
}

#[tokio::test]
async fn port_serves_only_reads_of_authorized_clients() {
    let server = server();
    for (line, token, code, content) in [
        ("GET /healthz", "", 401, "Unauthorized"),
        ("GET /metrics", "wrong", 401, "Unauthorized"),
        ("GET /metrics", "outage", 503, "no server is reachable"),
        ("GET /metrics", "may-metrics", 200, "kubelet_node_name{node=\"n1\"} 1"),
        ("GET /metrics/slis", "may-metrics", 200, "kubernetes_healthcheck{"),
        ("GET /metrics", "may-proxy", 403, "subresource(s)=[metrics]"),
        ("GET /stats/summary", "may-metrics", 403, "subresource(s)=[stats]"),
        ("GET /pods", "may-metrics", 403, "subresource(s)=[pods proxy]"),
        ("GET /metrics/../pods", "may-metrics", 404, "not found"),
        ("GET /pods", "may-pods", 200, "PodList"),
        ("GET /pods/", "may-proxy", 200, "PodList"),
        ("GET /healthz", "may-healthz", 200, "ok"),
        ("GET /containerLogs/a/b/c", "may-pods", 403, "subresource(s)=[proxy]"),
        ("GET /containerLogs/a/b/c", "may-proxy", 404, "pod \"b\" does not exist"),
        ("GET /exec/a/b/c", "may-proxy", 404, "Use the Kubernetes API"),
        ("GET /images", "may-proxy", 404, "Use the Kubernetes API"),
        ("POST /images", "may-proxy", 405, "Use the Kubernetes API"),
    ] {
        let response = send(&server, line, token).await;
        let has_code = response.starts_with(&format!("HTTP/1.1 {code} "));
        assert!(has_code && response.contains(content), "{line} with {token:?}: {response}");
    }
}

#[tokio::test(start_paused = true)]
async fn permission_outlasts_many_invalid_tokens_but_expires() {
    let reviewer = Arc::new(FakeReviewer::default());
    let access = AccessControl::new("n1".into(), Arc::clone(&reviewer));
    let is_reviewed = async |token: &str| {
        let before = reviewer.n_authentications.load(Ordering::Relaxed);
        let credential = Credential::Token(token.to_owned());
        access.decide(&credential, &Method::GET, "/metrics").await.unwrap();
        reviewer.n_authentications.load(Ordering::Relaxed) > before
    };
    assert!(is_reviewed("may-metrics").await);
    assert!(is_reviewed("first").await);
    assert!(!is_reviewed("first").await);
    tokio::time::advance(Duration::from_secs(1)).await;
    for idx in 0..MAX_DECISIONS {
        assert!(is_reviewed(&idx.to_string()).await);
    }
    assert!(is_reviewed("first").await, "the cache is bounded");
    assert!(!is_reviewed("may-metrics").await);
    tokio::time::advance(ALLOWED_TTL).await;
    assert!(is_reviewed("may-metrics").await);
}

#[test]
fn client_certificates_follow_the_clusters_authority() {
    let [old, new] = ["old", "new"].map(|name| Authority::generate(name).unwrap());
    let identity = kontiki_pki::Identity::from(trusting(&old));
    let tls = Tls::new("n1".into(), identity.clone());
    let trusts = |authority: &Authority| {
        let pem = authority.issue(&Subject::admin()).unwrap().cert_pem;
        let valid_ms = (kontiki_pki::expires_unix_s(&pem).unwrap() as u64 - 1) * 1000;
        tls.trusts(&kontiki_pki::first_der(&pem).unwrap().into(), &[], valid_ms)
    };
    assert!(trusts(&old) && !trusts(&new));
    identity.renew(trusting(&new));
    assert!(trusts(&new) && !trusts(&old));
}

#[test]
fn one_address_cannot_take_all_connections() {
    let connections = Arc::new(Connections::default());
    let fill = |host: u8| -> Vec<Slot> {
        std::iter::from_fn(|| connections.admit([192, 0, 2, host].into())).collect()
    };
    let first = fill(0);
    assert_eq!(first.len(), MAX_CONNECTIONS_PER_ADDRESS);
    let others: Vec<Slot> = (1..100).flat_map(fill).collect();
    assert_eq!(first.len() + others.len(), MAX_CONNECTIONS);
    drop((first, others));
    assert!(connections.0.lock().is_empty());
}
