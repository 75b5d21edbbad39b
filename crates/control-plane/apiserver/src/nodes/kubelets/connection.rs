//! Connections to a kubelet's port. Each serves one request, and redirects are not followed.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use http::header::HOST;
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Empty};
use hyper_util::rt::TokioIo;
use kontiki_base::limits::{OUTBOUND_CONNECT_TIMEOUT, TUNNEL_CHUNK_BYTES, TUNNEL_CHUNKS};
use kontiki_base::status::{Reason, Status};
use kontiki_base::task::{TaskKind, spawn};
use kontiki_base::tunnel::{Frame, Tunnel};
use kontiki_outbound::with_cause;
use kontiki_streaming::client::{self, Upgraded};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_util::io::ReaderStream;
use tokio_util::task::AbortOnDropHandle;

use super::unavailable;
use crate::extensions::outbound::{Address, Dialer as _, Direct, Io, http1_builder, read_body};
use crate::nodes::tunnel::LogStream;

/// How long a kubelet may take to begin its response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of the explanation in a refusal.
const MAX_MESSAGE_BYTES: usize = 16 * 1024;

/// A kubelet whose address has been checked.
pub(super) struct Kubelet {
    pub(super) address: SocketAddr,
    pub(super) tls: Arc<ClientConfig>,
}

impl Kubelet {
    pub(super) async fn connect(&self) -> Result<Box<dyn Io>, Status> {
        let address = self.address;
        let stream = dial(address).await?;
        let name = ServerName::IpAddress(address.ip().into());
        let opening = TlsConnector::from(Arc::clone(&self.tls)).connect(name, stream);
        match timeout(OUTBOUND_CONNECT_TIMEOUT, opening).await {
            Ok(Ok(stream)) => Ok(Box::new(stream)),
            Ok(Err(error)) => Err(unavailable(format!("kubelet {address}: tls: {error}"))),
            Err(_) => Err(unavailable(format!("kubelet {address}: tls: i/o timeout"))),
        }
    }

    pub(super) async fn upgrade(&self, path: &str, protocol: &str) -> Result<Upgraded, Status> {
        let io = self.connect().await?;
        let host = self.address.to_string();
        client::upgrade(io, &host, path, protocol).await
    }

    /// Streams the body of a successful response.
    pub(super) async fn get(&self, path: &str) -> Result<LogStream, Status> {
        let address = self.address;
        let failed = move |error: hyper::Error| {
            unavailable(format!("kubelet {address}: {}", with_cause(&error)))
        };
        let request = Request::get(path)
            .header(HOST, address.to_string())
            .body(Empty::<Bytes>::new())
            .map_err(|error| Status::bad_request(error.to_string()))?;
        let io = TokioIo::new(self.connect().await?);
        let builder = http1_builder();
        let (mut sender, connection) = builder.handshake(io).await.map_err(failed)?;
        // The request and its body report the errors of the connection.
        let connection = AbortOnDropHandle::new(spawn(TaskKind::Connection, connection));
        let responding = async {
            let response = sender.send_request(request).await.map_err(failed)?;
            let code = response.status();
            if code == StatusCode::OK {
                return Ok(response.into_body());
            }
            // The code alone explains a refusal whose body cannot be read.
            let text = read_body(response.into_body(), MAX_MESSAGE_BYTES).await.unwrap_or_default();
            Err(refusal(address, code, String::from_utf8_lossy(&text).trim()))
        };
        let body = timeout(RESPONSE_TIMEOUT, responding)
            .await
            .map_err(|_| unavailable(format!("kubelet {address} did not respond in time")))??;
        let chunks = body.into_data_stream().map(move |chunk| {
            let _held = &connection;
            chunk.map_err(failed)
        });
        Ok(chunks.boxed())
    }
}

/// A 401 or 403 is about the replica's certificate, so it must not look like one about the client.
fn refusal(address: SocketAddr, code: StatusCode, text: &str) -> Status {
    match code {
        StatusCode::BAD_REQUEST => Status::bad_request(text),
        StatusCode::NOT_FOUND => Status::new(Reason::NotFound, text),
        _ => Status::internal(format!("kubelet {address} responded with {code}: {text}")),
    }
}

pub(super) async fn dial(to: SocketAddr) -> Result<Box<dyn Io>, Status> {
    let address = Address { ip: to.ip(), port: to.port(), node: None, pod_uid: None };
    match timeout(OUTBOUND_CONNECT_TIMEOUT, Direct.dial(&address)).await {
        Ok(dialed) => dialed.map_err(|error| unavailable(format!("dial tcp {to}: {error}"))),
        Err(_) => Err(unavailable(format!("dial tcp {to}: i/o timeout"))),
    }
}

/// Carries a connection on channel 0. Dropping the tunnel's `from_node` closes it.
pub(super) fn into_tunnel(io: Box<dyn Io>) -> Tunnel {
    let (read, mut write) = tokio::io::split(io);
    let (to_node, mut input) = mpsc::channel::<Frame>(TUNNEL_CHUNKS);
    // The reading side reports a broken connection.
    let writing = AbortOnDropHandle::new(spawn(TaskKind::Request, async move {
        while let Some(frame) = input.recv().await {
            write.write_all(&frame.data).await?;
            write.flush().await?;
            if frame.is_end {
                break;
            }
        }
        write.shutdown().await
    }));
    let from_node = ReaderStream::with_capacity(read, TUNNEL_CHUNK_BYTES).map(move |chunk| {
        let _held = &writing;
        chunk.map(|data| Frame::data(0, data)).map_err(unavailable)
    });
    Tunnel { to_node, from_node: from_node.boxed() }
}
