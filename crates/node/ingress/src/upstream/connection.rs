//! A connection to a pod, and how the kernel finds out that the pod's machine has died.
//!
//! A connection carries one request at a time, even with HTTP/2, as in nginx. So clients share
//! neither a flow-control window nor the pod's limit of streams.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use http_body::Frame;
use rustls::pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::Sleep;
use tokio_rustls::client::TlsStream;

use super::Outgoing;
use crate::body::RequestBody;
use crate::error::{Cause, Error};
use crate::tls::BackendConnector;

/// With `Detection::Fast`, how long sent data may go unacknowledged. Linux sends it four times.
pub const ACK_TIMEOUT: Duration = Duration::from_secs(2);
/// With `Detection::Patient`, a silent pod is given up after 20 s.
pub const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(10))
    .with_interval(Duration::from_secs(2))
    .with_retries(5);

/// The protocols that a pod speaks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Transport {
    pub is_http2: bool,
    pub is_tls: bool,
    /// The name to ask for in the TLS handshake, if any.
    pub server_name: Option<ServerName<'static>>,
    /// The TLS settings of a BackendTLSPolicy. They replace `server_name`.
    pub verified: Option<BackendConnector>,
}

/// The stream to a pod, with or without TLS.
pub trait PodIo: AsyncRead + AsyncWrite + Send + Unpin {
    fn tcp(&self) -> &TcpStream;
}

impl PodIo for TcpStream {
    fn tcp(&self) -> &TcpStream {
        self
    }
}

impl PodIo for TlsStream<TcpStream> {
    fn tcp(&self) -> &TcpStream {
        self.get_ref().0
    }
}

/// The client side of a version of HTTP.
pub trait Codec: Send {
    fn socket(&self) -> SockRef<'_>;

    /// Whether an idle connection can take a request.
    fn is_open(&mut self) -> bool;

    fn start(&mut self, request: &Outgoing<'_>, body: &RequestBody) -> Result<(), Error>;

    /// Sends the request. It also ends without an error if the pod stops accepting the body,
    /// because the pod may have responded already.
    fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        body: &mut RequestBody,
    ) -> Poll<Result<(), Error>>;

    /// Whether sending waits for the pod, as opposed to the client.
    fn is_blocked(&self) -> bool;

    /// Receives the response's head, and skips interim responses.
    fn poll_head(&mut self, cx: &mut Context<'_>) -> Poll<Result<Response<()>, Error>>;

    fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>>;

    /// Whether the whole response has been returned.
    fn is_end_stream(&self) -> bool;

    /// Whether anything has moved in either direction since the last call.
    fn take_progress(&mut self) -> bool;

    /// Ends a request after its response, and returns whether another one may follow.
    fn finish(&mut self) -> bool;

    /// After a switch of protocols, returns the stream and the bytes that followed the head.
    fn into_upgraded(self: Box<Self>) -> Option<(Box<dyn PodIo>, Bytes)>;
}

/// How the kernel detects a dead peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detection {
    /// By `TCP_USER_TIMEOUT`, which suits only the start of a small request. It would also end a
    /// connection whose live peer has a zero window, or that loses one keep-alive probe.
    Fast,
    /// By keep-alive probes.
    Patient,
}

pub struct Connection {
    pub transport: Transport,
    pub codec: Box<dyn Codec>,
    /// Serves all requests on this connection, so that most of them register no timer.
    pub timer: Pin<Box<Sleep>>,
    detection: Option<Detection>,
}

impl Connection {
    pub fn new(transport: Transport, codec: Box<dyn Codec>) -> Box<Self> {
        let timer = Box::pin(tokio::time::sleep(ACK_TIMEOUT));
        Box::new(Self { transport, codec, timer, detection: None })
    }

    pub fn set_detection(&mut self, detection: Detection) {
        if self.detection.replace(detection) == Some(detection) {
            return;
        }
        let socket = self.codec.socket();
        let (user_timeout, keepalive) = match detection {
            Detection::Fast => (Some(ACK_TIMEOUT), socket.set_keepalive(false)),
            Detection::Patient => (None, socket.set_tcp_keepalive(&KEEPALIVE)),
        };
        if let Err(error) = keepalive.and(socket.set_tcp_user_timeout(user_timeout)) {
            tracing::debug!(%error, "failed to set the time-outs of a connection to a pod");
        }
    }
}

/// The cause for an error of an established connection.
pub fn io_cause(error: &io::Error) -> Cause {
    match error.kind() {
        io::ErrorKind::TimedOut
        | io::ErrorKind::HostUnreachable
        | io::ErrorKind::NetworkUnreachable => Cause::Unreachable,
        io::ErrorKind::InvalidData => Cause::InvalidResponse,
        _ => Cause::Reset,
    }
}
