//! A registry on loopback that serves one image under any name, and records its requests.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_runtime::Credentials;
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::archive::{MANIFEST_TYPE, TestImage, digest};

/// The path of a request, and the user that it named.
type Request = (String, Option<String>);

#[derive(Clone, Default)]
pub struct Behavior {
    pub image: Option<TestImage>,
    /// The only user who may pull, if there is one.
    pub user: Option<&'static str>,
    /// Whether requests for blobs are never answered.
    pub stalls: bool,
    pub tls: Option<TlsAcceptor>,
}

#[derive(Clone)]
pub struct Registry {
    pub host: String,
    pub requests: Arc<Mutex<Vec<Request>>>,
    behavior: Behavior,
}

pub fn login(user: &str) -> Credentials {
    Credentials { username: user.into(), password: "secret".into(), ..Credentials::default() }
}

impl Registry {
    pub async fn start(behavior: Behavior) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("the registry listens");
        let host = listener.local_addr().expect("the registry listens").to_string();
        let registry = Self { host, requests: Arc::default(), behavior };
        let server = registry.clone();
        spawn(TaskKind::Listener, async move {
            while let Ok((connection, _)) = listener.accept().await {
                let server = server.clone();
                spawn(TaskKind::Connection, async move {
                    match &server.behavior.tls {
                        Some(tls) => server.serve(tls.accept(connection).await?).await,
                        None => server.serve(connection).await,
                    }
                });
            }
        });
        registry
    }

    /// The users that requests have named, each once.
    pub fn users(&self) -> Vec<String> {
        let mut users: Vec<String> =
            self.requests.lock().iter().filter_map(|it| it.1.clone()).collect();
        users.sort();
        users.dedup();
        users
    }

    async fn serve(&self, connection: impl AsyncRead + AsyncWrite + Unpin) -> std::io::Result<()> {
        let mut connection = BufReader::new(connection);
        // The first byte of a TLS handshake, which Go's servers answer in plain text.
        if connection.fill_buf().await?.first() == Some(&0x16) {
            return connection.write_all(b"HTTP/1.0 400 Bad Request\r\n\r\n").await;
        }
        let mut head = String::new();
        while connection.read_line(&mut head).await? > "\r\n".len() {}
        let path = head.split(' ').nth(1).unwrap_or_default();
        let basic = head.lines().find_map(|line| line.strip_prefix("Authorization: Basic "));
        let login = basic.map(|it| {
            String::from_utf8(BASE64_STANDARD.decode(it).expect("the login is text"))
                .expect("the login is text")
        });
        let user = login.and_then(|it| Some(it.strip_suffix(":secret")?.to_owned()));
        self.requests.lock().push((path.to_owned(), user.clone()));
        if self.behavior.stalls && path.contains("/blobs/") {
            std::future::pending::<()>().await;
        }
        let (status, body) = match self.find(path) {
            _ if self.behavior.user.is_some_and(|it| Some(it) != user.as_deref()) => (401, vec![]),
            Some(content) => (200, content),
            None => (404, vec![]),
        };
        let response = format!(
            "HTTP/1.1 {status} Status\r\nConnection: close\r\nContent-Type: {MANIFEST_TYPE}\r\n\
             WWW-Authenticate: Basic realm=\"test\"\r\nDocker-Content-Digest: {}\r\n\
             Content-Length: {}\r\n\r\n",
            digest(&body),
            body.len()
        );
        connection.write_all(response.as_bytes()).await?;
        if !head.starts_with("HEAD") {
            connection.write_all(&body).await?;
        }
        connection.shutdown().await
    }

    fn find(&self, path: &str) -> Option<Vec<u8>> {
        let image = self.behavior.image.as_ref()?;
        let blob = image.blobs().into_iter().find(|blob| path.contains(&digest(blob)));
        blob.or_else(|| path.contains("/manifests/").then(|| image.manifest()))
    }
}
