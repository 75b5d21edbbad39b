//! A small HTTPS client for the API, used by `up` to wait for the server and by `bench` to create load.

use std::sync::Arc;

use anyhow::{Context, Result, bail};
use bytes::{Bytes, BytesMut};
use futures::TryStreamExt as _;
use http::header::{HeaderName, HeaderValue};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Body, Frame};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kontiki_base::limits::HANDSHAKE_TIMEOUT;
use kontiki_base::task::{TaskKind, spawn};
use kontiki_runtime::Archive;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde_json::Value;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::kubeconfig::Access;

/// Largest answer that this client takes, in bytes.
const ANSWER_BYTES: usize = 64 << 20;
/// Objects of a list that are asked for at once.
const PAGE_ITEMS: usize = 500;
/// Bytes that are read of a connection at once: rustls asks for 4 KiB, a system call for three events of a watch.
const READ_BYTES: usize = 64 << 10;

/// Connects to one API server.
#[derive(Clone)]
pub struct Client {
    access: Arc<Access>,
    tls: Arc<rustls::ClientConfig>,
}

/// One open connection.
pub struct Connection {
    sender: http1::SendRequest<Full<Bytes>>,
    access: Arc<Access>,
}

/// One open connection that carries many streams at once; clones share it.
#[derive(Clone)]
pub struct Multiplexed {
    sender: http2::SendRequest<Full<Bytes>>,
    access: Arc<Access>,
}

/// An answer: code and body.
#[derive(Debug)]
pub struct Answer {
    /// HTTP status code.
    pub code: u16,
    /// Body.
    pub body: Bytes,
}

impl Client {
    /// A client with the identity of a kubeconfig.
    pub fn new(access: Access) -> Result<Self> {
        let mut roots = rustls::RootCertStore::empty();
        for cert in CertificateDer::pem_slice_iter(access.ca_pem.as_bytes()) {
            roots.add(cert.context("malformed certificate authority")?)?;
        }
        let builder = rustls::ClientConfig::builder().with_root_certificates(roots);
        let tls = match &access.identity {
            Some(pair) => {
                let chain = CertificateDer::pem_slice_iter(pair.cert_pem.as_bytes())
                    .collect::<Result<Vec<_>, _>>()?;
                builder.with_client_auth_cert(
                    chain,
                    PrivateKeyDer::from_pem_slice(pair.key_pem.as_bytes())?,
                )?
            }
            None => builder.with_no_client_auth(),
        };
        Ok(Self {
            access: Arc::new(access),
            tls: Arc::new(tls),
        })
    }

    /// What it was made of.
    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Opens a connection (HTTP/1.1 over TLS).
    pub async fn connect(&self) -> Result<Connection> {
        Ok(Connection {
            sender: self.open().await?,
            access: self.access.clone(),
        })
    }

    async fn open<B>(&self) -> Result<http1::SendRequest<B>>
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let stream = self.handshake(self.tls.clone()).await?;
        let (sender, connection) = http1::handshake(stream).await?;
        spawn(TaskKind::Command, async move {
            // The sender sees the error of a broken connection.
            let _ = connection.await;
        });
        Ok(sender)
    }

    async fn handshake(
        &self,
        tls: Arc<rustls::ClientConfig>,
    ) -> Result<TokioIo<TlsStream<BufReader<TcpStream>>>> {
        let endpoint = self.access.endpoint();
        let host = endpoint.rsplit_once(':').map_or(endpoint, |(host, _)| host);
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned())?;
        let silent = || self.access.silence();
        // A replica that starts, or is paused, takes connections and says nothing.
        let connect = async {
            let tcp = TcpStream::connect(endpoint).await.with_context(silent)?;
            tcp.set_nodelay(true)?;
            let tcp = BufReader::with_capacity(READ_BYTES, tcp);
            anyhow::Ok(TlsConnector::from(tls).connect(name, tcp).await?)
        };
        let connected = tokio::time::timeout(HANDSHAKE_TIMEOUT, connect).await;
        Ok(TokioIo::new(connected.with_context(silent)??))
    }

    /// Opens an HTTP/2 connection, which carries many streams.
    pub async fn connect_many(&self) -> Result<Multiplexed> {
        let mut tls = (*self.tls).clone();
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let stream = self.handshake(Arc::new(tls)).await?;
        let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
        spawn(TaskKind::Command, async move {
            // The streams see the error of a broken connection.
            let _ = connection.await;
        });
        Ok(Multiplexed {
            sender,
            access: self.access.clone(),
        })
    }

    /// POSTs a stream of any length, on a connection of its own.
    pub async fn upload(&self, path: &str, content: Archive) -> Result<Answer> {
        let mut sender = self.open().await?;
        let body = StreamBody::new(content.map_ok(Frame::data));
        let mut request = request(&self.access, "POST", path.to_owned(), body)?;
        let headers = request.headers_mut();
        headers.insert("host", self.access.endpoint().parse()?);
        headers.insert(
            "content-type",
            HeaderValue::from_static("application/x-tar"),
        );
        whole(sender.send_request(request).await?).await
    }

    /// One GET on a connection of its own.
    pub async fn get(&self, path: &str) -> Result<Answer> {
        self.connect().await?.send("GET", path, Bytes::new()).await
    }
}

impl Connection {
    /// Sends one request and reads the whole answer.
    pub async fn send(&mut self, method: &str, path: &str, body: Bytes) -> Result<Answer> {
        self.send_with(method, path, &[], body).await
    }

    /// The same with other headers than those of JSON.
    pub async fn send_with(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(HeaderName, &'static str)],
        body: Bytes,
    ) -> Result<Answer> {
        whole(self.request(method, path, headers, body).await?).await
    }

    /// Shows all objects of a collection, page by page.
    pub async fn list(&mut self, path: &str, mut show: impl FnMut(&Value)) -> Result<()> {
        let mut next = String::new();
        loop {
            let page = format!("{path}?limit={PAGE_ITEMS}&continue={next}");
            let mut answer = self.send("GET", &page, Bytes::new()).await?.json()?;
            let items = answer["items"].take();
            let items = items.as_array().context("the server answered no list")?;
            items.iter().for_each(&mut show);
            next = match answer["metadata"]["continue"].as_str() {
                Some(next) if !next.is_empty() => next.to_owned(),
                _ => return Ok(()),
            };
        }
    }

    /// Opens a stream of lines with GET.
    pub async fn stream(&mut self, path: &str) -> Result<Lines> {
        let answer = self.request("GET", path, &[], Bytes::new()).await?;
        Lines::of(path, answer)
    }

    /// Opens the body of an answer to GET, of whatever length.
    pub async fn body(&mut self, path: &str) -> Result<hyper::body::Incoming> {
        let answer = self.request("GET", path, &[], Bytes::new()).await?;
        succeeded(path, answer)
    }

    async fn request(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(HeaderName, &'static str)],
        body: Bytes,
    ) -> Result<http::Response<hyper::body::Incoming>> {
        let mut request = request(&self.access, method, path.to_owned(), Full::new(body))?;
        for (name, value) in headers {
            let value = HeaderValue::from_static(value);
            request.headers_mut().insert(name, value);
        }
        let host = self.access.endpoint().parse()?;
        request.headers_mut().insert("host", host);
        self.sender.ready().await?;
        Ok(self.sender.send_request(request).await?)
    }
}

impl Multiplexed {
    /// Sends one request and reads the whole answer.
    pub async fn send(&mut self, method: &str, path: &str, body: Bytes) -> Result<Answer> {
        whole(self.request(method, path, body).await?).await
    }

    /// Opens the body of an answer to GET.
    pub async fn body(&mut self, path: &str) -> Result<hyper::body::Incoming> {
        succeeded(path, self.request("GET", path, Bytes::new()).await?)
    }

    async fn request(
        &mut self,
        method: &str,
        path: &str,
        body: Bytes,
    ) -> Result<http::Response<hyper::body::Incoming>> {
        let url = format!("https://{}{path}", self.access.endpoint());
        let request = request(&self.access, method, url, Full::new(body))?;
        self.sender.ready().await?;
        Ok(self.sender.send_request(request).await?)
    }
}

async fn whole(answer: http::Response<hyper::body::Incoming>) -> Result<Answer> {
    let code = answer.status().as_u16();
    let body = http_body_util::Limited::new(answer.into_body(), ANSWER_BYTES)
        .collect()
        .await
        .map_err(|error| anyhow::anyhow!("{error}"))?
        .to_bytes();
    Ok(Answer { code, body })
}

fn request<B>(access: &Access, method: &str, uri: String, body: B) -> Result<http::Request<B>> {
    // The only patches that this client sends are merge patches.
    let content_type = match method {
        "PATCH" => "application/merge-patch+json",
        _ => "application/json",
    };
    let mut request = http::Request::builder()
        .method(method)
        .uri(uri)
        .header("user-agent", "kontiki")
        .header("accept", "application/json")
        .header("content-type", content_type);
    if let Some(token) = &access.token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    Ok(request.body(body)?)
}

fn succeeded(
    path: &str,
    answer: http::Response<hyper::body::Incoming>,
) -> Result<hyper::body::Incoming> {
    if !answer.status().is_success() {
        bail!("{path} is refused with {}", answer.status().as_u16());
    }
    Ok(answer.into_body())
}

/// The lines of a streamed answer: watches and followed logs.
pub struct Lines {
    body: hyper::body::Incoming,
    buffer: BytesMut,
}

impl Lines {
    fn of(path: &str, answer: http::Response<hyper::body::Incoming>) -> Result<Self> {
        Ok(Self {
            body: succeeded(path, answer)?,
            buffer: BytesMut::new(),
        })
    }

    /// The next line without its end; none when the stream is over.
    pub async fn next_line(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let mut line = self.buffer.split_to(end + 1);
                line.truncate(end);
                return Ok(Some(line.freeze()));
            }
            if self.buffer.len() > ANSWER_BYTES {
                bail!("a line of the stream has no end");
            }
            match self.body.frame().await {
                Some(frame) => {
                    if let Ok(data) = frame?.into_data() {
                        self.buffer.extend_from_slice(&data);
                    }
                }
                None => return Ok(None),
            }
        }
    }
}

impl Answer {
    /// The body as JSON, or the server's own words as an error.
    pub fn json(&self) -> Result<Value> {
        self.check()?;
        Ok(serde_json::from_slice(&self.body).unwrap_or_default())
    }

    /// The server's own words, if it refused.
    pub fn check(&self) -> Result<()> {
        if self.code < 300 {
            return Ok(());
        }
        let value: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        let message = value["message"].as_str().unwrap_or("no message");
        bail!("{message} ({})", self.code)
    }
}
