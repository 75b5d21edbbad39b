//! A bare HTTPS client whose caller controls each connection, for benchmarks, tests and streamed
//! uploads. Commands use [`ApiClient`](crate::api::ApiClient).

use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Bytes, BytesMut};
use futures::{Stream, TryStreamExt as _};
use http::header::{HeaderName, HeaderValue};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Body, Frame, Incoming};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kontiki_base::limits::HANDSHAKE_TIMEOUT;
use kontiki_base::task::{TaskKind, spawn};
use serde_json::Value;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;

use crate::config::ClientConfig;
use crate::typed::Decode;
use crate::{error, transport};

/// Size limit of a buffered response, and of one line of a stream.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// A connection whose TLS handshake is complete.
pub type TlsConnection = TlsStream<BufReader<TcpStream>>;

/// Connects to one API server.
#[derive(Clone)]
pub struct Client {
    config: Arc<ClientConfig>,
    tls: Arc<rustls::ClientConfig>,
}

/// An HTTP/1.1 connection.
pub struct Connection {
    sender: http1::SendRequest<Full<Bytes>>,
    config: Arc<ClientConfig>,
}

/// An HTTP/2 connection. Clones share it.
#[derive(Clone)]
pub struct Http2Connection {
    sender: http2::SendRequest<Full<Bytes>>,
    config: Arc<ClientConfig>,
}

/// A response with its whole body.
#[derive(Debug)]
pub struct Response {
    pub code: u16,
    pub body: Bytes,
    /// The texts of the `Warning` headers.
    pub warnings: Vec<String>,
}

impl Client {
    pub fn new(config: ClientConfig) -> Result<Self> {
        let tls = config.tls_config()?;
        Ok(Self { config: Arc::new(config), tls: Arc::new(tls) })
    }

    pub fn config(&self) -> &ClientConfig {
        &self.config
    }

    /// Opens an HTTP/1.1 connection.
    pub async fn connect(&self) -> Result<Connection> {
        Ok(Connection { sender: self.open().await?, config: self.config.clone() })
    }

    async fn open<B>(&self) -> Result<http1::SendRequest<B>>
    where
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let stream = TokioIo::new(self.connect_tls().await?);
        let (sender, connection) = http1::handshake(stream).await?;
        spawn(TaskKind::Command, async move {
            // The sender sees the error of a broken connection.
            let _ = connection.await;
        });
        Ok(sender)
    }

    /// Opens a connection and completes its TLS handshake.
    pub async fn connect_tls(&self) -> Result<TlsConnection> {
        self.handshake(self.tls.clone()).await
    }

    async fn handshake(&self, tls: Arc<rustls::ClientConfig>) -> Result<TlsConnection> {
        let hint = || self.config.unreachable_hint();
        // A replica that is starting or paused accepts connections but does not respond.
        let connect = async {
            let tcp = transport::connect_tcp(&self.config).await;
            transport::connect_tls(&self.config, tls, tcp.with_context(hint)?).await
        };
        tokio::time::timeout(HANDSHAKE_TIMEOUT, connect).await.with_context(hint)?
    }

    /// Opens an HTTP/2 connection.
    pub async fn connect_http2(&self) -> Result<Http2Connection> {
        let mut tls = (*self.tls).clone();
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let stream = TokioIo::new(self.handshake(Arc::new(tls)).await?);
        let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
        spawn(TaskKind::Command, async move {
            // The streams see the error of a broken connection.
            let _ = connection.await;
        });
        Ok(Http2Connection { sender, config: self.config.clone() })
    }

    /// Sends a tar archive of any length, on a new connection.
    pub async fn upload(
        &self,
        method: &str,
        path: &str,
        content: impl Stream<Item = std::io::Result<Bytes>> + Send + 'static,
    ) -> Result<Response> {
        let mut sender = self.open().await?;
        let body = StreamBody::new(content.map_ok(Frame::data));
        let uri = format!("{}{path}", self.config.base_path());
        let mut request = request(&self.config, method, uri, body)?;
        let headers = request.headers_mut();
        headers.insert("host", self.config.endpoint().parse()?);
        headers.insert("content-type", "application/x-tar".parse()?);
        let request = self.config.authorize(request).await?;
        read_response(sender.send_request(request).await?).await
    }

    /// Sends one GET on a new connection.
    pub async fn get(&self, path: &str) -> Result<Response> {
        self.connect().await?.send("GET", path, Bytes::new()).await
    }
}

impl Connection {
    /// Sends a JSON request and reads the whole response.
    pub async fn send(&mut self, method: &str, path: &str, body: Bytes) -> Result<Response> {
        self.send_with(method, path, &[], body).await
    }

    /// POSTs an object. One that already exists counts as success.
    pub async fn create(&mut self, path: &str, body: Bytes) -> Result<()> {
        self.send("POST", path, body).await?.check_created()
    }

    /// Like `send`, with headers that override the defaults.
    pub async fn send_with(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(HeaderName, &'static str)],
        body: Bytes,
    ) -> Result<Response> {
        read_response(self.request(method, path, headers, body).await?).await
    }

    /// Sends a GET, and streams the response line by line.
    pub async fn stream(&mut self, path: &str) -> Result<Lines> {
        Ok(Lines { body: self.body(path).await?, buffer: BytesMut::new() })
    }

    /// Sends a GET, and streams the response body.
    pub async fn body(&mut self, path: &str) -> Result<Incoming> {
        let response = self.request("GET", path, &[], Bytes::new()).await?;
        success_body(path, response)
    }

    /// Like `send_with`, but returns the response before its body is read.
    pub async fn request(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(HeaderName, &'static str)],
        body: Bytes,
    ) -> Result<http::Response<Incoming>> {
        let uri = format!("{}{path}", self.config.base_path());
        let mut request = request(&self.config, method, uri, Full::new(body))?;
        for (name, value) in headers {
            request.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        let host = self.config.endpoint().parse()?;
        request.headers_mut().insert("host", host);
        self.sender.ready().await?;
        Ok(self.sender.send_request(request).await?)
    }
}

impl Http2Connection {
    /// Sends a JSON request and reads the whole response.
    pub async fn send(&mut self, method: &str, path: &str, body: Bytes) -> Result<Response> {
        read_response(self.request(method, path, &[], body).await?).await
    }

    /// Sends a GET, and streams the response body.
    pub async fn body(&mut self, path: &str) -> Result<Incoming> {
        success_body(path, self.request("GET", path, &[], Bytes::new()).await?)
    }

    /// Sends a request with headers that override the defaults, and returns the response before its
    /// body is read.
    pub async fn request(
        &mut self,
        method: &str,
        path: &str,
        headers: &[(HeaderName, &'static str)],
        body: Bytes,
    ) -> Result<http::Response<Incoming>> {
        let endpoint = self.config.endpoint();
        let base_path = self.config.base_path();
        let url = format!("https://{endpoint}{base_path}{path}");
        let mut request = request(&self.config, method, url, Full::new(body))?;
        for (name, value) in headers {
            request.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        self.sender.ready().await?;
        Ok(self.sender.send_request(request).await?)
    }
}

pub(crate) async fn read_response<B>(response: http::Response<B>) -> Result<Response>
where
    B: Body<Error: Into<Box<dyn std::error::Error + Send + Sync>>>,
{
    let code = response.status().as_u16();
    let warnings = warnings(response.headers());
    let body = http_body_util::Limited::new(response.into_body(), MAX_RESPONSE_BYTES)
        .collect()
        .await
        .map_err(|error| anyhow::anyhow!("{error}"))?
        .to_bytes();
    Ok(Response { code, body, warnings })
}

/// The texts of headers like `Warning: 299 - "text"`, which is how the API server warns.
pub fn warnings(headers: &http::HeaderMap) -> Vec<String> {
    let values = headers.get_all(http::header::WARNING).iter();
    let quoted = values.filter_map(|it| it.as_bytes().strip_prefix(b"299 - "));
    quoted.filter_map(|it| serde_json::from_slice(it).ok()).collect()
}

pub(crate) fn request<B>(
    config: &ClientConfig,
    method: &str,
    uri: String,
    body: B,
) -> Result<http::Request<B>> {
    // Callers that send other kinds of patches override the header.
    let content_type = match method {
        "PATCH" => "application/merge-patch+json",
        _ => "application/json",
    };
    let mut request = http::Request::builder()
        .method(method)
        .uri(uri)
        .header("user-agent", "kontiki")
        .header("accept", "application/json")
        .header("content-type", content_type)
        .body(body)?;
    request.headers_mut().extend(config.auth_headers()?);
    Ok(request)
}

fn success_body(path: &str, response: http::Response<Incoming>) -> Result<Incoming> {
    let code = response.status().as_u16();
    ensure!(response.status().is_success(), "GET {path} failed with status {code}");
    Ok(response.into_body())
}

/// The lines of a streamed response, such as a watch or a followed log.
pub struct Lines {
    body: Incoming,
    buffer: BytesMut,
}

impl Lines {
    /// The next line without its newline; `None` at the end of the stream.
    pub async fn next_line(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(end) = self.buffer.iter().position(|byte| *byte == b'\n') {
                let mut line = self.buffer.split_to(end + 1);
                line.truncate(end);
                return Ok(Some(line.freeze()));
            }
            if self.buffer.len() > MAX_RESPONSE_BYTES {
                bail!("a line of the stream is longer than {MAX_RESPONSE_BYTES} bytes");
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

impl Response {
    /// The body as JSON, or the error of [`check`](Self::check).
    pub fn json(&self) -> Result<Value> {
        self.check()?;
        if self.body.is_empty() {
            return Ok(Value::Null);
        }
        serde_json::from_slice(&self.body).context("the server's response is not JSON")
    }

    /// Like [`json`](Self::json) for an object of a built-in kind.
    pub fn decode<T: Decode>(&self) -> Result<T> {
        T::decode(&self.json()?)
    }

    /// Like [`check`](Self::check) for a create, but an object that already exists counts as
    /// success.
    pub fn check_created(&self) -> Result<()> {
        match self.code {
            409 => Ok(()),
            _ => self.check(),
        }
    }

    /// Fails with the server's message unless the status is a success.
    pub fn check(&self) -> Result<()> {
        if self.code < 300 {
            return Ok(());
        }
        let value: Value = serde_json::from_slice(&self.body).unwrap_or_default();
        let message = value["message"].as_str().unwrap_or("no message");
        let message = format!("{message} ({})", self.code);
        Err(error::from_code(self.code, message))
    }
}
