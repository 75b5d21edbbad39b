//! Carries many TCP connections over one byte stream, such as the standard streams of a command in
//! a container.
//!
//! The protocol is HTTP/2: `CONNECT` connects to a port at the other end's 127.0.0.1, and `POST`
//! waits for a change of the ports there.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::upgrade::Upgraded;
use hyper_util::rt::{TokioExecutor, TokioIo};
use kontiki_base::task::{TaskKind, spawn};
use tokio::io::{AsyncRead, AsyncWrite, copy_bidirectional_with_sizes};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;

use super::listeners::{self, Ports};
use crate::settings::loopback;

/// The maximum number of connections in a tunnel; further ones wait.
const CONNECTIONS: u32 = 4096;
/// The maximum number of connections to one port, and its listen backlog.
const CONNECTIONS_PER_PORT: u32 = 1024;
/// The flow-control window of one connection. The tunnel's window is the sum of all of them, so
/// that a stalled connection blocks no other.
const WINDOW_BYTES: u32 = 256 * 1024;
const BUFFER_BYTES: usize = 32 * 1024;
/// Enough for a list of all ports.
const MAX_LIST_BYTES: usize = 512 * 1024;
/// Pause after an accept error such as running out of file descriptors, so that the loop does not
/// spin.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

pub(super) trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// Serves the other end until it closes the stream. It may only connect to the ports that `is_open`
/// accepts.
pub(super) async fn serve(io: impl Io, is_open: impl Fn(u16) -> bool + Send) -> Result<()> {
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let port = request.uri().port_u16().filter(|port| is_open(*port));
        async move {
            let answer = match port {
                Some(port) if request.method() == Method::CONNECT => connect(request, port).await,
                _ if request.method() == Method::POST => list(request).await,
                _ => None,
            };
            let status = answer.as_ref().map_or(StatusCode::BAD_GATEWAY, |_| StatusCode::OK);
            Response::builder().status(status).body(Full::new(answer.unwrap_or_default()))
        }
    });
    let connection = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
        .max_concurrent_streams(CONNECTIONS)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(CONNECTIONS * WINDOW_BYTES)
        // Clients that hang up reset their streams. Many resets must not count as an attack, which
        // would close the whole tunnel.
        .max_pending_accept_reset_streams(CONNECTIONS as usize)
        .max_local_error_reset_streams(None)
        .serve_connection(TokioIo::new(io), service);
    connection.await.context("the tunnel broke")
}

async fn connect(request: Request<Incoming>, port: u16) -> Option<Bytes> {
    let stream = TcpStream::connect(loopback(port)).await.ok()?;
    spawn(TaskKind::Connection, async move {
        if let Ok(upgraded) = hyper::upgrade::on(request).await {
            splice(stream, TokioIo::new(upgraded)).await;
        }
    });
    Some(Bytes::new())
}

async fn list(request: Request<Incoming>) -> Option<Bytes> {
    let known = read_ports(request.into_body()).await?;
    let ports = listeners::wait_for_change(&known).await;
    serde_json::to_vec(&ports).ok().map(Bytes::from)
}

async fn read_ports(body: Incoming) -> Option<Ports> {
    let body = Limited::new(body, MAX_LIST_BYTES).collect().await.ok()?;
    serde_json::from_slice(&body.to_bytes()).ok()
}

/// The end of a tunnel that opens connections.
#[derive(Clone)]
pub(super) struct Tunnel(SendRequest<Full<Bytes>>);

impl Tunnel {
    /// Also returns a future that carries the connections, and completes when the stream ends.
    pub async fn open<T: Io>(io: T) -> Result<(Self, impl Future<Output = Result<()>> + use<T>)> {
        let mut builder = Builder::new(TokioExecutor::new());
        builder
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(CONNECTIONS * WINDOW_BYTES);
        let (sender, connection) = builder.handshake(TokioIo::new(io)).await?;
        let closed = async { connection.await.context("the tunnel broke") };
        Ok((Self(sender), closed))
    }

    /// The ports at the other end, once they differ from `known` or some seconds have passed.
    pub async fn ports(&self, known: &Ports) -> Result<Ports> {
        let body = Full::from(serde_json::to_vec(known)?);
        let request = Request::post("http://localhost/ports").body(body)?;
        let response = self.0.clone().send_request(request).await?;
        let ports = read_ports(response.into_body()).await;
        ports.context("the other end of the tunnel did not list its ports")
    }

    async fn connect(mut self, port: u16) -> Result<TokioIo<Upgraded>> {
        let request = Request::connect(loopback(port).to_string()).body(Full::default())?;
        let response = self.0.send_request(request).await?;
        ensure!(response.status().is_success(), "port {port} is closed");
        Ok(TokioIo::new(hyper::upgrade::on(response).await?))
    }

    /// Passes a listener's connections to a port at the other end, until the handle is dropped.
    /// Established ones then stay open.
    pub fn forward(&self, listener: TcpListener, port: u16) -> AbortOnDropHandle<()> {
        let tunnel = self.clone();
        let accepting = accept(listener, move || tunnel.clone().connect(port));
        AbortOnDropHandle::new(spawn(TaskKind::Listener, accepting))
    }
}

pub(super) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(CONNECTIONS_PER_PORT)
}

/// Joins each connection of a listener with one that `dial` opens.
async fn accept<F, T>(listener: TcpListener, dial: impl Fn() -> F)
where
    F: Future<Output = Result<T>> + Send + 'static,
    T: Io,
{
    let slots = Arc::new(Semaphore::new(CONNECTIONS_PER_PORT as usize));
    while let Ok(slot) = Arc::clone(&slots).acquire_owned().await {
        let Ok((client, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let dialing = dial();
        spawn(TaskKind::Connection, async move {
            let _slot = slot;
            if let Ok(other) = dialing.await {
                splice(client, other).await;
            }
        });
    }
}

/// Copies data in both directions. Errors are ignored, because each side sees its connection close.
async fn splice(mut stream: TcpStream, mut other: impl Io) {
    let _ = stream.set_nodelay(true);
    let _ =
        copy_bidirectional_with_sizes(&mut stream, &mut other, BUFFER_BYTES, BUFFER_BYTES).await;
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn connections_pass_whole_and_a_stalled_one_holds_up_no_other() {
        let [server, hidden, front] = [0; 3].map(|any| listen(loopback(any)).unwrap());
        let [port, hidden_port, front_port] =
            [&server, &hidden, &front].map(|it| it.local_addr().unwrap().port());
        let (near, far) = tokio::io::duplex(BUFFER_BYTES);
        spawn(TaskKind::Connection, serve(far, move |it| it == port));
        let (tunnel, closed) = Tunnel::open(near).await.unwrap();
        spawn(TaskKind::Connection, closed);
        assert!(tunnel.clone().connect(hidden_port).await.is_err());
        while !tunnel.ports(&Ports::new()).await.unwrap().contains(&port) {}
        let _forwarder = tunnel.forward(front, port);

        let _stalled = TcpStream::connect(loopback(front_port)).await.unwrap();
        let (mut flood, _) = server.accept().await.unwrap();
        spawn(TaskKind::Connection, async move {
            tokio::io::copy(&mut tokio::io::repeat(0), &mut flood).await
        });
        let mut client = TcpStream::connect(loopback(front_port)).await.unwrap();
        let (mut served, _) = server.accept().await.unwrap();
        let data: Vec<u8> = (0..=u8::MAX).cycle().take(4 * WINDOW_BYTES as usize).collect();
        // The server only answers after the client has closed its side.
        let echo = async move {
            let mut request = Vec::new();
            served.read_to_end(&mut request).await.unwrap();
            served.write_all(&request).await.unwrap();
        };
        let mut answer = Vec::new();
        let ask = async {
            client.write_all(&data).await.unwrap();
            client.shutdown().await.unwrap();
            client.read_to_end(&mut answer).await.unwrap();
        };
        tokio::join!(echo, ask);
        assert!(answer == data, "{} of {} bytes", answer.len(), data.len());
    }
}
